// All VIPs with their backends, as this page keeps them: after an event it asks for what has changed since, and puts that in its place. What is
// counted all the time is no change; it comes when all are asked for again, which costs the daemon a hundredth of a processor at most.

const AGAIN_MS = 25000;
const SHARE = 100;

export class Backends {
  constructor() {
    this.askedAt = -Infinity; // for all
    this.took = 0;
    this.whole = true;
  }

  url(known) {
    const now = performance.now();
    this.whole = !known?.at || now - this.askedAt >= Math.max(AGAIN_MS, SHARE * this.took);
    if (!this.whole) return `v1/backends?since=${encodeURIComponent(known.at)}`;
    this.askedAt = now;
    return "v1/backends";
  }

  merge(known, said) {
    if (this.whole) this.took = performance.now() - this.askedAt;
    if (said.since === null) return said; // the daemon does not know any more, and told of all
    const vips = new Map(known.vips.map((vip) => [vip.vip, vip]));
    for (const key of said.gone) vips.delete(key);
    for (const vip of said.vips) vips.set(vip.vip, vip);
    return { ...said, vips: [...vips.values()] };
  }
}
