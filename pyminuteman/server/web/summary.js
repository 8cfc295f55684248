// The first line: whether anything is wrong, since when, and whom it affects. Without a connection nobody knows.

import { TROUBLES, VIP_WORDS, h, part, shape } from "./dom.js";
import { sinceWord, when } from "./format.js";
import { fragment } from "./links.js";

const OF_NODES = ["down", "suspect", "unheard"];

// Where a finding leads. A count of VIPs leads to the first of them. page.py does the same.
function target({ state, node, vip }, firsts) {
  if (node) return fragment("node", node);
  if (vip) return fragment("vip", vip);
  if (OF_NODES.includes(state)) return "#members";
  const word = VIP_WORDS[state] ?? state;
  if (!TROUBLES.includes(word)) return null;
  return firsts[word] ? fragment("vip", firsts[word]) : "#vips";
}

const items = (findings, firsts) =>
  findings.map((finding) => {
    const { state, text, since } = finding;
    const href = target(finding, firsts);
    const moment = since && h("time", { datetime: since, title: since }, when(since));
    const time = since ? h("span", { class: "since" }, ` ${sinceWord(finding)} `, moment) : null;
    return h("li", { class: `is-${state}` }, href ? h("a", { href }, text) : text, time);
  });

export class Summary {
  constructor() {
    this.place = part("summary");
    this.title = document.title.replace(/^! /, "");
    this.rendered = { verdict: this.place.dataset.verdict, lines: [...this.place.children].slice(1) }; // until the API answers
    this.unknown = "";
    this.known = null;
    this.firsts = {};
  }

  // The first VIP in each kind of trouble.
  setFirsts(firsts) {
    this.firsts = firsts;
    this.show();
  }

  update(summary) {
    this.known = summary;
    this.show();
  }

  // Why the present state is unknown, or nothing. What is known stays, and is not said to be so now.
  setUnknown(why) {
    if (why === this.unknown) return;
    this.unknown = why;
    this.show();
  }

  lines() {
    if (!this.known) return this.rendered.lines;
    const { text, findings, brief = findings, drained } = this.known; // an open page can outlast a downgrade
    return [
      brief.length
        ? h("ul", { class: "findings", "aria-label": "What is wrong" }, ...items(brief, this.firsts))
        : h("p", { class: "findings" }, text),
      ...(drained.length ? [h("ul", { class: "drained", "aria-label": "Drained" }, ...items(drained, this.firsts))] : []),
    ];
  }

  show() {
    const all = JSON.stringify([this.unknown, this.known, this.firsts]);
    if (all === this.all) return; // a link that has the focus keeps it
    this.all = all;
    const now = this.unknown ? "unknown" : (this.known ?? this.rendered).verdict;
    const warning = this.unknown ? [h("p", { class: "lost" }, h("strong", {}, this.unknown), " Last known:")] : [];
    this.place.className = `summary is-${now}`;
    this.place.replaceChildren(shape(now), ...warning, ...this.lines());
    document.title = (now === "good" ? "" : "! ") + this.title;
  }
}
