// All VIPs with their backends, as this page keeps them: after an event it asks for what has changed since, and puts that in its place. What is
// counted all the time is no change, so the request names the VIPs that somebody watches. The counts of the others come when all are asked
// for again. Each of the two costs the daemon a hundredth of a processor at most. A VIP has the time when it was asked for, as `readAt`.

const AGAIN_MS = 25000;
const SHARE = 100;
const APART_MS = 1000;
const MS_PER_BACKEND = 4; // a hundred times what the daemon needs for one
const NAMED_MOST = 40; // more than fit on a screen

export class Backends {
  constructor() {
    this.askedAt = -Infinity; // for all
    this.took = 0;
    this.whole = true;
  }

  // Which of the watched VIPs to ask for now. With very many backends that is less often, and their lines show their age.
  due(watched) {
    const pause = Math.max(APART_MS, MS_PER_BACKEND * watched.reduce((sum, vip) => sum + vip.backends.length, 0));
    return watched.filter((vip) => Math.abs(Date.now() - vip.readAt) >= pause).slice(0, NAMED_MOST);
  }

  url(known, watched) {
    const now = performance.now();
    this.readAt = Date.now();
    this.whole = !known?.at || now - this.askedAt >= Math.max(AGAIN_MS, SHARE * this.took);
    const named = this.due(watched).map((vip) => `&of=${encodeURIComponent(vip.vip)}`);
    if (!this.whole) return `v1/backends?since=${encodeURIComponent(known.at)}${named.join("")}`;
    this.askedAt = now;
    return "v1/backends";
  }

  merge(known, said) {
    if (this.whole) this.took = performance.now() - this.askedAt;
    for (const vip of said.vips) vip.readAt = this.readAt;
    if (said.since === null) return said; // the daemon does not know any more, and told of all
    const vips = new Map(known.vips.map((vip) => [vip.vip, vip]));
    for (const key of said.gone) vips.delete(key);
    for (const vip of said.vips) vips.set(vip.vip, vip);
    return { ...said, vips: [...vips.values()] };
  }
}
