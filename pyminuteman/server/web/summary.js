// The first line: whether anything is wrong, since when, and whom it affects. Without a connection nobody knows.

import { h, part, shape } from "./dom.js";
import { when } from "./format.js";
import { fragment } from "./links.js";

// Beside a node that is not well, VIPs have no time: as a rule it is the node's.
const finding = ({ state, text, since, node, vip }, _, all) => {
  const name = node ?? vip;
  const time = since && (node || !all.some((one) => one.node)) && h("span", { class: "since" }, " since ", h("time", { datetime: since, title: since }, when(since)));
  return h("li", { class: `is-${state}` }, name ? h("a", { href: fragment(node ? "node" : "vip", name) }, text) : text, time || null);
};

export class Summary {
  constructor() {
    this.place = part("summary");
    this.title = document.title.replace(/^! /, "");
    this.lost = false;
    this.known = null;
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
    const all = JSON.stringify([this.lost, this.known]);
    if (!this.known || all === this.all) return; // a link that has the focus keeps it
    this.all = all;
    const { verdict, text, findings, brief = findings, drained } = this.known; // an open page can outlast a downgrade
    const now = this.lost ? "unknown" : verdict;
    this.place.className = `summary is-${now}`;
    this.place.replaceChildren(
      shape(now),
      brief.length
        ? h("ul", { class: "findings", "aria-label": "What is wrong" }, ...brief.map(finding))
        : h("p", { class: "findings" }, this.lost ? `The current state is unknown. Last known: ${text}` : text),
      ...(drained.length ? [h("ul", { class: "drained", "aria-label": "Drained" }, ...drained.map(finding))] : []),
    );
    document.title = (now === "good" ? "" : "! ") + this.title;
  }
}
