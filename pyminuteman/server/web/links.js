// Links to one VIP or one node, for whoever is told of it: #vip=tcp://198.18.0.1:80, #node=web1. Who comes by one finds it open and in view.

import { part, setText } from "./dom.js";

export const fragment = (kind, name) => `#${kind}=${encodeURI(name).replaceAll("#", "%23")}`;

export class Links {
  // `shown` has, by kind, what finds the element of a name and brings it out: null when there is none, undefined while that is not known.
  constructor(shown) {
    this.shown = shown;
    this.notice = part("missing");
    this.marked = null;
    this.isFirst = true;
    addEventListener("hashchange", () => this.follow());
    addEventListener("click", ({ target }) => {
      const again = location.hash && target.closest("a")?.getAttribute("href") === location.hash; // which is no change
      if (again) this.follow();
    });
    this.follow();
  }

  follow() {
    const [, kind, name] = /^#(vip|node)=(.+)$/.exec(location.hash) ?? [];
    try {
      this.wanted = kind ? [kind, decodeURIComponent(name)] : null;
    } catch {
      this.wanted = [kind, name]; // no encoding: a percent sign in the name
    }
    history.scrollRestoration = this.wanted ? "manual" : "auto"; // after a reload, the old position is that of another row
    this.arrived = false;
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
    if (!found || this.arrived) return;
    this.arrived = isComplete;
    found.scrollIntoView({ block: found.matches("tr") ? "center" : "start" });
  }
}
