// Links to one VIP or one node, for whoever is told of it: #vip=tcp://198.18.0.1:80, #node=web1. Who comes by one finds it open and in view.

import { part, setText } from "./dom.js";

export const fragment = (kind, name) => `#${kind}=${encodeURI(name).replaceAll("#", "%23")}`;

// People type titles such as "100% up", where the percent sign encodes nothing.
const decoded = (text) =>
  text.replace(/(%[0-9a-f]{2})+/gi, (run) => {
    try {
      return decodeURIComponent(run);
    } catch {
      return run;
    }
  });

export class Links {
  // `shown` has, by kind, what finds the element of a name and brings it out: null when there is none, undefined while that is not known.
  constructor(shown) {
    this.shown = shown;
    this.notice = part("missing");
    this.marked = null;
    this.isFirst = true;
    addEventListener("hashchange", () => this.follow());
    // Whoever uses a filter has moved on, and an answer that is still due must not take them back.
    for (const kind of ["input", "change"]) addEventListener(kind, () => (this.arrived = true), { capture: true });
    addEventListener("click", ({ target }) => {
      const again = location.hash && target.closest("a")?.getAttribute("href") === location.hash; // which is no change
      if (again) this.follow();
    });
    this.follow();
  }

  follow() {
    const [, kind, name] = /^#(vip|node)=(.+)$/.exec(location.hash) ?? [];
    this.wanted = kind ? [kind, decoded(name)] : null;
    history.scrollRestoration = this.wanted ? "manual" : "auto"; // after a reload, the old position is that of another row
    this.arrived = this.hasShownNotice = false;
    this.look(!this.isFirst);
    this.isFirst = false;
  }

  // There are other data: it may have come, or gone. Until the page is complete, what comes above it pushes it out of view again.
  look(isComplete) {
    const found = this.wanted ? this.shown[this.wanted[0]](this.wanted[1], !this.arrived) : undefined;
    this.notice.hidden = found !== null;
    if (found === null) setText(this.notice, `There is no ${this.wanted.join(" ")}. It may have been removed.`.replace(" vip ", " VIP "));
    if (found !== this.marked) {
      this.marked?.classList.remove("target");
      found?.classList.add("target");
      this.marked = found;
    }
    if (this.arrived) return;
    if (found === null && !this.hasShownNotice) {
      this.hasShownNotice = true;
      this.notice.scrollIntoView({ block: "center" });
    }
    if (!found) return;
    this.arrived = isComplete;
    found.scrollIntoView({ block: found.matches("tr") ? "center" : "start" });
  }
}
