// The VIPs with their backends: a line each, that opens to a table. Lines in trouble come first, and so do failed backends;
// a table is made when it is opened, and curves are drawn where they are seen, so that thousands of backends cost what is on the screen.

import { COLUMNS, TROUBLES, VIP_WORDS, h, keyed, mark, set, setMark, setNote, setText, takeOver, tools } from "./dom.js";
import { wordTests } from "./filter.js";
import { age, bytes, count, folded, natural, plural, signed } from "./format.js";
import { fragment } from "./links.js";
import { draw, sparkline } from "./sparkline.js";
import { Curves, Meter, addressOf, sumOf } from "./statistics.js";
import { RowLimit, rows, table } from "./tables.js";

const OPEN_MOST = 15; // backends in all, up to which every table stands open (as page.py has it)
const FOUND_MOST = 60; // and of those that a filter has found
const LINES_FIRST = 200;
const NAMED_MOST = 100; // open lines that a request names; of more, the statistics of all backends are asked for
const NAMESAKES_MOST = 10;
const CURRENT_MS = 5000; // an open line that is older shows its age
const roomy = matchMedia("(min-width: 40.01rem)"); // elsewhere a closed line says enough, and a table pushes all else away
const NOT_IN = ["failed", "drained", "idle"]; // the worst first
const STATES = { VIPs: [...TROUBLES, "up"], Backends: ["in", ...NOT_IN] };
const STATE_WORDS = Object.values(STATES).flat();
const BACKEND = [...COLUMNS.backends, ...COLUMNS.live];

// The words of the commands. page.py has these functions too.
const vipWord = (vip) => (vip.outage === "failed_open" ? "down" : (VIP_WORDS[vip.state] ?? vip.state));

function backendWord(backend) {
  if (backend.state !== "in" && backend.drain) return "drained";
  if (backend.failing) return "failed";
  return backend.state === "in" ? "in" : "idle";
}

const backendRank = (backend) => [...NOT_IN, "in"].indexOf(backendWord(backend));

const failedFirst = (one, other) =>
  (backendWord(other) === "failed") - (backendWord(one) === "failed") || natural(addressOf(one), addressOf(other));

function rank(vip) {
  const at = TROUBLES.indexOf(vipWord(vip));
  return at < 0 ? TROUBLES.length : at;
}

// Of the empty VIPs, those with clients come first.
const troubleFirst = (one, other) =>
  rank(one) - rank(other) ||
  isRefusing(other) - isRefusing(one) ||
  natural(one.name || one.vip, other.name || other.vip) ||
  natural(one.vip, other.vip);

const isRefusing = (vip) => vip.state === "empty" && vip.refused > 0;
const size = ({ counts }) => counts.in + counts.held + counts.out;
const working = (vip) => (vip.outage === "failed_open" ? 0 : vip.counts.in);

function counted(vips) {
  const total = vips.reduce((sum, vip) => sum + size(vip), 0);
  if (total === 0) return "no backends";
  const good = vips.reduce((sum, vip) => sum + working(vip), 0);
  const verb = vips.some((vip) => vip.outage === "failed_open") ? "working" : "in use"; // failed backends are in use then
  return `${good} of ${plural(total, "backend")} ${verb}`;
}

function outageNote({ outage, refused }) {
  if (!outage) return "";
  if (outage === "failed_open") return "no backend works, so clients still go to those that have failed";
  return `no backend is in use, so clients are refused${refused ? ` (${plural(refused, "connection")} so far on this host)` : ""}`;
}

// A failed backend that is kept in use has no reason of its own.
const withReason = (backend, vip) => (backend.failing && !backend.reason ? { ...backend, reason: vip.failed_open[0] } : backend);

// Where clients reach a VIP without DNS.
function places(vip) {
  const own = vip.name ? vip.addresses.map((address) => addressOf({ address, port: vip.port })) : []; // otherwise the title has it
  return [...own, ...vip.host_ports].map((place) => `${vip.protocol}://${place}`).join(", ") || vip.vip;
}

// What the title does not say of that.
function furtherPlaces(vip) {
  const ports = vip.settings?.more_ports ?? [];
  const parts = [vip.name || vip.host_ports.length ? places(vip) : "", ports.length ? `also at port ${ports.join(", ")}` : ""];
  return parts.filter(Boolean).join(", ");
}

// What a link may call a VIP by, the most exact first.
const CALLED = [
  (vip) => [vip.vip, vip.name],
  (vip) => [vip.vip, ...places(vip).split(", ")].flatMap((place) => [place, place.replace(/^\w+:\/\//, "")]),
  (vip) => [vip.dns_name ?? "", `${vip.name}:${vip.port}`, vip.title],
  (vip) => vip.addresses,
];

// All VIPs that have the name in the most exact sense in which any has it.
function called(vips, name) {
  for (const spelling of [(text) => text, folded]) {
    const wanted = spelling(name);
    for (const namesOf of CALLED) {
      const found = vips.filter((vip) => namesOf(vip).some((text) => text && spelling(text) === wanted));
      if (found.length) return found;
    }
  }
  return [];
}

function titleOf(backend) {
  const name = backend.name || backend.container;
  return name ? `${addressOf(backend)} (${name})` : addressOf(backend);
}

const reason = (backend) => {
  const parts = [backend.drain && backend.cause === "drained" ? "" : backend.reason];
  if (backend.detail !== backend.agent) parts.push(backend.detail); // the node is named beside it
  if (backend.drain) parts.push(`drained by ${signed(backend.drain)}`);
  if (backend.weight_set) parts.push(`weight ${backend.weight_set.weight} set by ${signed(backend.weight_set)}`);
  if (backend.last_check && !parts.join().includes(backend.last_check.reason)) parts.push(backend.last_check.reason);
  return parts.filter(Boolean).join("; ");
};

// For a closed line. The reason of a drain begins with the state's own word.
function whyNotIn(backend) {
  const [word, why] = [backendWord(backend), reason(backend)];
  return `${titleOf(backend)} ${why.startsWith(`${word} `) ? why : [word, why].filter(Boolean).join(": ")}`;
}

// Connections and traffic: now, and the last quarter of an hour.
class Traffic {
  constructor() {
    this.rates = [h("span", { class: "rate" }), h("span", { class: "rate" })];
    this.pictures = [sparkline(), sparkline()];
    this.cells = this.rates.map((rate, at) => h("span", { class: "live" }, rate, this.pictures[at]));
  }

  tell(rates) {
    const volume = rates?.in_bytes + rates?.out_bytes;
    setText(this.rates[0], Number.isFinite(rates?.connections) ? `${count(rates.connections)} conn/s` : "-");
    setText(this.rates[1], Number.isFinite(volume) ? `${bytes(volume)}/s` : "-");
    set(this.rates[1], "title", Number.isFinite(volume) ? `in ${bytes(rates.in_bytes)}/s, out ${bytes(rates.out_bytes)}/s` : null);
  }

  draw(curves) {
    draw(this.pictures[0], curves.connections);
    draw(this.pictures[1], curves.bytes);
  }
}

// A VIP's line, its table and its pictures.
class Line {
  constructor(vip) {
    this.vip = vip;
    this.limit = new RowLimit("backend", () => this.show());
    this.isOpen = false; // as far as this script knows, so a difference is the user's doing
    this.staysOpen = false; // without a filter
    this.chosenAt = 0; // when the user opened it; 0 if somebody else did, or it is closed
    this.mark = mark("up", "");
    this.name = h("span", { class: "name" });
    this.title = h("span", { class: "title" });
    this.address = h("span", { class: "address" });
    this.counts = h("span", { class: "counts" });
    this.traffic = new Traffic();
    this.outage = h("span", { class: "outage" });
    this.why = h("span", { class: "why" });
    this.age = h("span", { class: "age" });
    const link = h("a", { class: "link", href: fragment("vip", vip.vip), title: "Link to this VIP" }, "#");
    const summary = h(
      "summary",
      {},
      this.mark,
      h("span", { class: "who" }, this.name, " ", this.title, link),
      this.address,
      this.counts,
      ...this.traffic.cells,
      this.outage,
      this.why,
      this.age,
    );
    this.dnsName = h("code", {});
    this.dns = h("p", { class: "dns" }, "DNS name: ", this.dnsName);
    this.namesakes = h("p", { class: "namesakes", hidden: true });
    this.inside = h("div", {}, this.namesakes, this.dns);
    this.element = h("details", { class: "vip" }, summary, this.inside);
    this.element.addEventListener("toggle", () => {
      if (this.element.open !== this.isOpen) this.choose(this.element.open);
    });
    const now = (row) => this.statistics?.get(addressOf(row));
    this.cells = {
      address: titleOf,
      state: backendWord,
      reason,
      connections: (row) => now(row)?.active ?? row.connections?.active ?? "-",
      rate: (row) => (now(row) ? count(now(row).rates.connections) : "-"),
      failed: ({ outcomes }) => (outcomes ? `${count(outcomes.failed)} of ${count(outcomes.opened + outcomes.failed)}` : "-"),
      latency: ({ outcomes }) => (typeof outcomes?.latency_ms === "number" ? `${count(outcomes.latency_ms)} ms` : "-"),
    };
  }

  update(vip, tests, state) {
    const asked = [state, ...tests.map((test) => test.word)].join(" ");
    if (this.rows && vip === this.vip && asked === this.asked) return; // of many, one has changed
    this.vip = vip;
    this.asked = asked;
    // A DNS name counts only from its beginning, or a piece of the zone would match every named VIP.
    const hasDNSName = (word) => !STATE_WORDS.includes(word) && vip.dns_name?.startsWith(word);
    const isOfVIP = (test) => hasDNSName(test.word) || test.isIn([vip.name, vip.title, vip.vip, places(vip)]) || vipWord(vip) === test.word;
    const ofBackends = tests.filter((test) => !isOfVIP(test)); // the words that a row must have
    const whole = ofBackends.length === 0;
    const hasState = state === "" || vipWord(vip) === state;
    const backends = vip.backends.map((row) => withReason(row, vip)).sort(failedFirst);
    const found = backends
      .filter((row) => hasState || backendWord(row) === state)
      .filter((row) => ofBackends.every((test) => backendWord(row) === test.word || test.isIn([titleOf(row), row.node, reason(row)])));
    this.matching = found.length > 0 || (whole && hasState); // an empty VIP has no row that could match
    this.rows = this.matching ? found : backends; // one that the user has opened stays when it stops matching
    setMark(this.mark, vipWord(vip));
    set(this.element, "data-state", vipWord(vip));
    setText(this.name, vip.name || vip.vip);
    setText(this.title, vip.title);
    setText(this.address, furtherPlaces(vip));
    setText(this.dnsName, vip.dns_name ?? "");
    this.dns.hidden = !vip.dns_name;
    setText(this.counts, counted([vip]));
    setText(this.outage, outageNote(vip));
    const [first, ...others] = NOT_IN.flatMap((word) => backends.filter((row) => backendWord(row) === word));
    const more = others.length ? `, and ${others.length} more` : "";
    setText(this.why, first ? `${whyNotIn(first)}${more}` : "");
    this.show();
  }

  setOpen(open) {
    if (open === this.isOpen && open === this.element.open) return;
    this.element.open = this.isOpen = open;
    if (!open) {
      this.chosenAt = 0;
      this.limit.reset();
    }
    this.show();
  }

  // The user opens or closes it.
  choose(open) {
    this.setOpen(open);
    this.staysOpen = open;
    this.chosenAt = open ? performance.now() : 0;
  }

  // The other VIPs that a link to this one could have meant.
  tellNamesakes(name, others) {
    const links = others.slice(0, NAMESAKES_MOST).flatMap(({ vip }) => [", ", h("a", { href: fragment("vip", vip) }, vip)]);
    const rest = others.length > NAMESAKES_MOST ? `, and ${others.length - NAMESAKES_MOST} more` : "";
    this.namesakes.replaceChildren(h("span", {}, `Also called ${name}: `, ...links.slice(1), rest));
    this.namesakes.hidden = others.length === 0;
  }

  showAge() {
    const ms = Date.now() - this.vip.readAt;
    setText(this.age, ms > CURRENT_MS ? `as of ${age(ms / 1000)} ago` : "");
  }

  // Whether somebody is looking at it, so that it must not vanish when others take its place.
  get inUse() {
    return this.element.isConnected && (this.element.open || this.element.contains(document.activeElement));
  }

  show() {
    if (!this.element.open) return;
    if (!this.body) {
      const [frame, body] = table(`Backends of ${this.vip.name || this.vip.vip}`, BACKEND);
      this.body = body;
      this.inside.append(frame, ...this.limit.buttons);
    }
    this.showAge();
    rows(this.body, BACKEND, this.limit.choose(this.rows, backendRank), addressOf, this.cells);
  }

  // `service` is what the kernel counts, or undefined where it has none.
  live(service) {
    this.statistics = service?.backends;
    this.traffic.tell(service?.rates);
    if (this.element.open) this.show();
  }
}

export class VIPs {
  // `opened` is called when the user has opened a line.
  constructor(opened) {
    this.data = null;
    this.lines = new Map();
    this.curves = new Curves();
    this.meter = new Meter();
    this.services = new Map();
    this.firsts = {};
    this.linesMost = LINES_FIRST;
    this.search = h("input", { type: "search", placeholder: "Filter VIPs and backends", "aria-label": "Filter VIPs and backends" });
    const option = (word) => h("option", { value: word }, word[0].toUpperCase() + word.slice(1));
    this.state = h(
      "select",
      { "aria-label": "Filter by state" },
      h("option", { value: "" }, "All states"),
      ...Object.entries(STATES).map(([label, words]) => h("optgroup", { label }, ...words.map(option))),
    );
    this.toggle = h("button", { type: "button", class: "quiet" }, "Open all");
    const filter = () => this.show({ isNewFilter: true });
    this.search.addEventListener("input", filter);
    this.state.addEventListener("change", filter);
    this.toggle.addEventListener("click", () => this.toggleAll());
    this.all = new Traffic();
    const label = h("span", {}, "Traffic through this host only, with charts of the last 15 minutes");
    this.top = h("div", { class: "top" }, label, ...this.all.cells);
    this.list = h("div", {});
    const toggled = () => {
      this.tellToggle();
      opened();
    };
    this.list.addEventListener("toggle", toggled, true); // it does not bubble
    this.none = h("p", { class: "empty" });
    this.more = h("button", { type: "button", class: "quiet" });
    this.more.addEventListener("click", () => {
      this.linesMost += LINES_FIRST;
      this.show();
    });
    this.refused = h("ul", { class: "plain" });
    this.refusedTitle = h("summary");
    this.refusedBox = h("details", { class: "refused" }, this.refusedTitle, this.refused);
    this.watcher = new IntersectionObserver((entries) => {
      for (const entry of entries) {
        const line = entry.target.line;
        line.seen = entry.isIntersecting;
        if (line.seen) line.traffic.draw(this.curves.of(line.vip.vip));
      }
    });
  }

  update(data) {
    const first = this.data === null;
    this.data = data;
    if (first) tools("vips").append(this.search, this.state, this.toggle);
    takeOver("vips", this.top, this.list, this.none, this.more, this.refusedBox);
    setNote("vips", counted(data.vips));
    this.ordered = [...data.vips].sort(troubleFirst);
    this.firsts = Object.fromEntries(TROUBLES.map((word) => [word, this.ordered.find((vip) => vipWord(vip) === word)?.vip]));
    this.firsts.down ??= this.firsts.empty; // the first line counts an empty VIP with clients as down
    const there = new Set(data.vips.map((vip) => vip.vip));
    for (const [key, line] of this.lines) {
      if (there.has(key)) continue;
      this.watcher.unobserve(line.element);
      this.lines.delete(key);
    }
    this.keepInView(() => this.show());
    if (first && roomy.matches && data.vips.reduce((sum, vip) => sum + size(vip), 0) <= OPEN_MOST) this.toggleAll();
    this.showRefused();
  }

  // Lines move when their states change. The view follows the one that the user has opened last, of those that are on the screen.
  keepInView(change) {
    const box = (line) => line.element.getBoundingClientRect();
    const chosen = [...this.lines.values()].filter((line) => line.chosenAt && box(line).bottom > 0 && box(line).top < innerHeight);
    const [line] = chosen.sort((one, other) => other.chosenAt - one.chosenAt);
    const [before, wasAtTop] = [line && box(line), scrollY === 0];
    change();
    if (!line) return;
    const after = box(line);
    if (wasAtTop && after.bottom <= innerHeight) return; // the first line stays in view too
    if (after.top !== before.top) scrollBy(0, after.top - before.top);
  }

  show({ isNewFilter = false } = {}) {
    const tests = wordTests(this.search.value, STATE_WORDS);
    const state = this.state.value;
    for (const vip of this.ordered) this.lineOf(vip).update(vip, tests, state);
    const stays = (line) => !isNewFilter && line.chosenAt && line.element.isConnected;
    const matching = this.ordered.map((vip) => this.lines.get(vip.vip)).filter((line) => line.matching || stays(line));
    if (isNewFilter) this.openFound(matching);
    const shown = matching.filter((line, at) => at < this.linesMost || line.inUse || line.staysOpen || line.vip.vip === this.linked);
    keyed(
      this.list,
      shown,
      (line) => line.vip.vip,
      (line) => line.element,
    );
    this.tellToggle();
    this.none.hidden = matching.length > 0;
    setText(this.none, this.filtered ? "No VIP or backend matches." : "None yet.");
    this.more.hidden = shown.length === matching.length;
    setText(this.more, `Show more of ${matching.length} VIPs`);
  }

  // Opens what was looked for, unless that is much, and closes what an earlier filter has opened.
  openFound(lines) {
    const found = new Set();
    let room = this.filtered ? FOUND_MOST : 0;
    for (const line of lines) {
      room -= Math.max(1, line.rows.length);
      if (room >= 0) found.add(line);
    }
    for (const line of this.lines.values()) line.setOpen(line.staysOpen || found.has(line));
  }

  // The line of a VIP, by what people call it or by its key; null when there is none, undefined before anything is known.
  line(name, bringOut) {
    if (!this.data) return undefined;
    if (this.sought?.name !== name || this.sought.data !== this.data) this.sought = { name, data: this.data, vips: called(this.ordered, name) };
    const [vip, ...others] = this.sought.vips; // every answer of the daemon leads here, and the search is slow among thousands
    if (!vip) return null;
    if (bringOut) {
      this.lines.get(this.linked)?.tellNamesakes(name, []);
      this.linked = vip.vip;
      this.search.value = this.state.value = "";
      this.show({ isNewFilter: true });
      this.lines.get(vip.vip).choose(true);
      this.lines.get(vip.vip).tellNamesakes(name, others);
    }
    return this.lines.get(vip.vip).element;
  }

  // The VIPs that are open and on the screen.
  get watched() {
    return [...this.lines.values()].filter((line) => line.seen && line.element.open).map((line) => line.vip);
  }

  showAges() {
    for (const line of this.lines.values()) if (line.isOpen) line.showAge();
  }

  // Of which VIPs the backends' statistics are wanted, for the request.
  get opened() {
    const open = [...this.lines.values()].filter((line) => line.element.open);
    if (this.data === null || open.length > NAMED_MOST) return "";
    return `?of=${open.map((line) => `&of=${encodeURIComponent(line.vip.vip)}`).join("")}`;
  }

  // How many backends that request is for.
  get backendsOpened() {
    const all = [...this.lines.values()];
    const open = all.filter((line) => line.element.open);
    return (open.length > NAMED_MOST ? all : open).reduce((sum, line) => sum + size(line.vip), 0);
  }

  get filtered() {
    return this.search.value.trim() !== "" || this.state.value !== "";
  }

  lineOf(vip) {
    const known = this.lines.get(vip.vip);
    if (known) return known;
    const line = new Line(vip);
    line.element.line = line;
    this.lines.set(vip.vip, line);
    this.watcher.observe(line.element);
    const service = this.services.get(vip.vip);
    if (service) line.live(service);
    return line;
  }

  toggleAll() {
    const open = this.someClosed;
    for (const { line } of this.list.children) {
      line.setOpen(open);
      if (!this.filtered) line.staysOpen = open;
    }
  }

  get someClosed() {
    return [...this.list.children].some((line) => !line.open);
  }

  tellToggle() {
    setText(this.toggle, this.someClosed ? "Open all" : "Close all");
  }

  showRefused() {
    const claims = this.data.refused.map(
      (row) => `${row.vip}, claimed by ${row.claimant.source} on ${row.node}: ${row.reason}${row.detail ? ` (${row.detail})` : ""}`,
    );
    const texts = [...new Set([...claims, ...this.data.conflicts])];
    this.refusedBox.hidden = texts.length === 0;
    setText(this.refusedTitle, `Claims that were refused or contradict each other: ${texts.length}`);
    keyed(
      this.refused,
      texts.slice(0, LINES_FIRST),
      (text) => text,
      (text) => h("li", {}, text),
    );
  }

  // What /v1/history says: the curves are there when the page is opened.
  past(data) {
    this.curves.begin(data);
    this.draw();
  }

  // What /v1/statistics says.
  live(data) {
    const moment = Date.parse(data.time);
    this.services = this.meter.byVIP(data.services, moment);
    this.curves.add(moment, this.services);
    for (const [key, line] of this.lines) line.live(this.services.get(key));
    this.all.tell(sumOf(this.services));
    this.draw();
  }

  draw() {
    for (const [key, line] of this.lines) if (line.seen) line.traffic.draw(this.curves.of(key));
    this.all.draw(this.curves.of(""));
  }
}
