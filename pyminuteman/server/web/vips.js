// The VIPs with their backends: a line each, that opens to a table. Lines and rows are in an order that does not change while one looks;
// a table is made when it is opened, and curves are drawn where they are seen, so that thousands of backends cost what is on the screen.

import { COLUMNS, backendWord, h, keyed, mark, set, setMark, setNote, setText, takeOver, tools } from "./dom.js";
import { bytes, count, natural, plural } from "./format.js";
import { fragment } from "./links.js";
import { ROWS_FIRST, worstFirst } from "./members.js";
import { draw, sparkline } from "./sparkline.js";
import { Curves, addressOf, byVIP, sumOf } from "./statistics.js";
import { rows, table } from "./tables.js";

const OPEN_MOST = 15; // backends in all, up to which every table stands open (as page.py has it)
const FOUND_MOST = 60; // and of those that a filter has found
const LINES_FIRST = 200;
const NAMED_MOST = 100; // open lines that a request names; of more, the statistics of all backends are asked for
const roomy = matchMedia("(min-width: 40.01rem)"); // elsewhere a closed line says enough, and a table pushes all else away
const STATES = ["in", "held", "out"];
const TROUBLED = ["out", "degraded"];
const BACKEND = [...COLUMNS.backends, ...COLUMNS.live];

function counted(numbers) {
  const total = numbers.in + numbers.held + numbers.out;
  return total ? `${numbers.in} of ${plural(total, "backend")} in use` : "no backends";
}

// Where clients reach a VIP without DNS.
function places(vip) {
  const own = vip.name ? vip.addresses.map((address) => addressOf({ address, port: vip.port })) : []; // otherwise the title has it
  return [...own, ...(vip.host_ports ?? [])].map((place) => `${vip.protocol}://${place}`).join(", ") || vip.vip;
}

const titleOf = (backend) => (backend.name ? `${addressOf(backend)} (${backend.name})` : addressOf(backend));

export const reason = (backend) => {
  const parts = [backend.drain && backend.cause === "drained" ? "" : backend.reason];
  if (backend.detail !== backend.agent) parts.push(backend.detail); // the node is named beside it
  if (backend.drain) parts.push(`drained by ${backend.drain.by}${backend.drain.reason ? `: ${backend.drain.reason}` : ""}`);
  if (backend.last_check && !parts.includes(backend.last_check.reason)) parts.push(backend.last_check.reason);
  return parts.filter(Boolean).join("; ");
};

// Connections and traffic: now, and the last quarter of an hour.
class Traffic {
  constructor() {
    this.rates = [h("span", { class: "rate" }), h("span", { class: "rate" })];
    this.pictures = [sparkline(), sparkline()];
    this.cells = this.rates.map((rate, at) => h("span", { class: "live" }, rate, this.pictures[at]));
  }

  tell(rates) {
    setText(this.rates[0], rates ? `${count(rates.connections)} conn/s` : "-");
    setText(this.rates[1], rates ? `${bytes(rates.in_bytes + rates.out_bytes)}/s` : "-");
    if (rates) set(this.rates[1], "title", `in ${bytes(rates.in_bytes)}/s, out ${bytes(rates.out_bytes)}/s`);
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
    this.most = ROWS_FIRST;
    this.mark = mark("in", "");
    this.name = h("span", { class: "name" });
    this.address = h("span", { class: "address" });
    this.counts = h("span", { class: "counts" });
    this.traffic = new Traffic();
    this.why = h("span", { class: "why" });
    this.more = h("button", { type: "button", class: "quiet" });
    this.more.addEventListener("click", () => {
      this.most = Infinity;
      this.show();
    });
    const summary = h(
      "summary",
      {},
      this.mark,
      h("span", { class: "who" }, this.name, h("a", { class: "link", href: fragment("vip", vip.vip), title: "Link to this VIP" }, "#")),
      this.address,
      this.counts,
      ...this.traffic.cells,
      this.why,
    );
    this.dnsName = h("code", {});
    this.dns = h("p", { class: "dns" }, "DNS name: ", this.dnsName);
    this.inside = h("div", {}, this.dns);
    this.element = h("details", { class: "vip" }, summary, this.inside);
    this.element.addEventListener("toggle", () => this.show());
    const now = (row) => this.statistics?.get(addressOf(row));
    this.cells = {
      address: titleOf,
      reason,
      connections: (row) => now(row)?.active ?? row.connections?.active ?? "-",
      rate: (row) => (now(row) ? count(now(row).rates.connections) : "-"),
      failed: ({ outcomes }) => (outcomes ? `${count(outcomes.failed)} of ${count(outcomes.opened + outcomes.failed)}` : "-"),
      latency: ({ outcomes }) => (typeof outcomes?.latency_ms === "number" ? `${count(outcomes.latency_ms)} ms` : "-"),
    };
  }

  update(vip, wanted, state) {
    const asked = `${state} ${wanted}`;
    if (this.rows && vip === this.vip && asked === this.asked) return; // of many, one has changed
    this.vip = vip;
    this.asked = asked;
    const matches = (text) => text.toLowerCase().includes(wanted);
    // Only from its beginning, or a piece of the zone would match every named VIP.
    const whole = !wanted || matches(vip.name) || vip.dns_name?.startsWith(wanted) || matches(vip.vip) || matches(places(vip));
    this.rows = vip.backends.filter(
      (row) => (state === "" || row.state === state) && (whole || matches(titleOf(row)) || matches(row.node) || matches(reason(row))),
    );
    this.rows.sort((one, other) => natural(addressOf(one), addressOf(other)));
    setMark(this.mark, vip.state);
    setText(this.name, vip.name || vip.vip);
    set(this.name, "title", vip.name || vip.vip);
    setText(this.address, vip.name || vip.host_ports?.length ? places(vip) : "");
    setText(this.dnsName, vip.dns_name ?? "");
    this.dns.hidden = !vip.dns_name;
    setText(this.counts, counted(vip.counts));
    const troubled = vip.backends.filter((row) => row.state !== "in");
    const rank = (row) => STATES.indexOf(row.state);
    const first = troubled.sort((one, other) => rank(other) - rank(one) || natural(addressOf(one), addressOf(other)))[0];
    const said = vip.failed_open.length
      ? `no backend works, so failing ones stay in use: ${vip.failed_open.join(", ")}`
      : first
        ? `${titleOf(first)} ${backendWord(first.state)}: ${reason(first)}`
        : "";
    set(this.why, "class", vip.failed_open.length ? "why always" : "why"); // else the open table says it
    setText(this.why, troubled.length > 1 && !vip.failed_open.length ? `${said}, and ${troubled.length - 1} more` : said);
    this.show();
  }

  get matching() {
    return this.rows.length > 0;
  }

  show() {
    if (!this.element.open) return;
    if (!this.body) {
      const [frame, body] = table(`Backends of ${this.vip.name || this.vip.vip}`, BACKEND);
      this.body = body;
      this.inside.append(frame, this.more);
    }
    const shown = worstFirst(this.rows, (row) => row.state === "in", this.most);
    rows(this.body, BACKEND, shown, addressOf, this.cells);
    this.more.hidden = shown.length === this.rows.length;
    setText(this.more, `Show all ${plural(this.rows.length, "backend")}`);
  }

  // `service` is what the kernel counts, or undefined where it has none.
  live(service) {
    this.statistics = service?.backends;
    this.traffic.tell(service?.rates);
    if (this.element.open) this.show();
  }
}

export class VIPs {
  constructor() {
    this.data = null;
    this.lines = new Map();
    this.curves = new Curves();
    this.services = new Map();
    this.linesMost = LINES_FIRST;
    this.search = h("input", { type: "search", placeholder: "Filter VIPs and backends", "aria-label": "Filter VIPs and backends" });
    const options = [
      ["", "All states"],
      ["in", "In use"],
      ["held", "Quiesced (weight 0)"],
      ["out", "Out"],
    ];
    this.state = h(
      "select",
      { "aria-label": "Filter backends by state" },
      ...options.map(([value, title]) => h("option", { value }, title)),
    );
    this.toggle = h("button", { type: "button", class: "quiet" }, "Open all");
    const filter = () => {
      this.opening = this.filtered; // what was looked for should be seen
      this.show();
    };
    this.search.addEventListener("input", filter);
    this.state.addEventListener("change", filter);
    this.toggle.addEventListener("click", () => this.toggleAll());
    this.all = new Traffic();
    this.top = h("div", { class: "top" }, h("span", {}, "Traffic of all VIPs now, with charts of the last 15 minutes"), ...this.all.cells);
    this.list = h("div", {});
    this.list.addEventListener("toggle", () => this.tellToggle(), true); // it does not bubble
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
    this.opening = first;
    const numbers = { in: 0, held: 0, out: 0 };
    for (const vip of data.vips) for (const state of STATES) numbers[state] += vip.counts[state];
    setNote("vips", counted(numbers));
    this.few = numbers.in + numbers.held + numbers.out <= OPEN_MOST;
    const there = new Set(data.vips.map((vip) => vip.vip));
    for (const [key, line] of this.lines) {
      if (there.has(key)) continue;
      this.watcher.unobserve(line.element);
      this.lines.delete(key);
    }
    this.show();
    this.showRefused();
  }

  show() {
    const wanted = this.search.value.trim().toLowerCase();
    const state = this.state.value;
    const ordered = [...this.data.vips].sort(
      (one, other) => natural(one.name || one.vip, other.name || other.vip) || natural(one.vip, other.vip),
    );
    for (const vip of ordered) this.lineOf(vip).update(vip, wanted, state);
    const matching = ordered.map((vip) => this.lines.get(vip.vip)).filter((line) => !this.filtered || line.matching);
    const calm = (line) => !TROUBLED.includes(line.vip.state) && line.vip.vip !== this.linked;
    const shown = worstFirst(matching, calm, this.linesMost);
    keyed(
      this.list,
      shown,
      (line) => line.vip.vip,
      (line) => line.element,
    );
    if (this.opening) this.open(shown);
    this.opening = false;
    this.tellToggle();
    this.none.hidden = matching.length > 0;
    setText(this.none, this.filtered ? "No VIP or backend matches." : "None yet.");
    this.more.hidden = shown.length === matching.length;
    setText(this.more, `Show more of ${matching.length} VIPs`);
  }

  // All, where they are few; and what was looked for, unless that is much.
  open(lines) {
    let room = this.filtered ? FOUND_MOST : this.few && roomy.matches ? OPEN_MOST : 0;
    for (const line of lines) {
      room -= line.rows.length;
      if (room < 0) return;
      line.element.open = true;
    }
  }

  // The line of a VIP, by what people call it or by its key; null when there is none, undefined before anything is known.
  line(name, bringOut) {
    if (!this.data) return undefined;
    const vip = this.data.vips.find((one) => one.vip === name || one.name === name);
    if (!vip) return null;
    if (bringOut) {
      this.linked = vip.vip;
      this.search.value = this.state.value = "";
      this.show();
      this.lines.get(vip.vip).element.open = true;
    }
    return this.lines.get(vip.vip).element;
  }

  // Of which VIPs the backends' statistics are wanted, for the request.
  get opened() {
    const open = [...this.lines.values()].filter((line) => line.element.open);
    if (this.data === null || open.length > NAMED_MOST) return "";
    return `?of=${open.map((line) => `&of=${encodeURIComponent(line.vip.vip)}`).join("")}`;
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
    for (const line of this.list.children) line.open = open;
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
    this.services = byVIP(data.services);
    this.curves.add(Date.parse(data.time), this.services);
    for (const [key, line] of this.lines) line.live(this.services.get(key));
    this.all.tell(sumOf(this.services));
    this.draw();
  }

  draw() {
    for (const [key, line] of this.lines) if (line.seen) line.traffic.draw(this.curves.of(key));
    this.all.draw(this.curves.of(""));
  }
}
