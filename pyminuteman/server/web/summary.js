// The first line: whether anything is wrong, since when, and whom it affects. Without a connection nobody knows.

import { TROUBLES, VIP_WORDS, h, part, shape } from "./dom.js";
import { when } from "./format.js";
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

// Beside a node that is not well, VIPs have no time: as a rule it is the node's.
const items = (findings, firsts) =>
  findings.map((finding) => {
    const { state, text, since, node } = finding;
    const href = target(finding, firsts);
    const hasTime = since && (node || !findings.some((other) => other.node));
    const time = hasTime ? h("span", { class: "since" }, " since ", h("time", { datetime: since, title: since }, when(since))) : null;
    return h("li", { class: `is-${state}` }, href ? h("a", { href }, text) : text, time);
  });

export class Summary {
  constructor() {
    this.place = part("summary");
    this.title = document.title.replace(/^! /, "");
    this.lost = false;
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

  // Whether the connection is; what is known stays, and is not said to be so now.
  setLost(lost) {
    if (lost === this.lost) return;
    this.lost = lost;
    this.show();
  }

  show() {
    const all = JSON.stringify([this.lost, this.known, this.firsts]);
    if (!this.known || all === this.all) return; // a link that has the focus keeps it
    this.all = all;
    const { verdict, text, findings, brief = findings, drained } = this.known; // an open page can outlast a downgrade
    const now = this.lost ? "unknown" : verdict;
    this.place.className = `summary is-${now}`;
    this.place.replaceChildren(
      shape(now),
      brief.length
        ? h("ul", { class: "findings", "aria-label": "What is wrong" }, ...items(brief, this.firsts))
        : h("p", { class: "findings" }, this.lost ? `The current state is unknown. Last known: ${text}` : text),
      ...(drained.length ? [h("ul", { class: "drained", "aria-label": "Drained" }, ...items(drained, this.firsts))] : []),
    );
    document.title = (now === "good" ? "" : "! ") + this.title;
  }
}
