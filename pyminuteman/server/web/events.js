// The list of events. It reads the brief list, which has one event for a host's death instead of one for each of its backends.
// Each request asks for the events after the last known number, so none is missed or shown twice. A note says so if the daemon has dropped
// some by then, or has restarted: its `life` changes then, and its numbers begin again.

import { EVENTS, MEANT, h, keyed, mark, set, setText, takeOver, tools } from "./dom.js";
import { plural, when } from "./format.js";

const KEPT_MOST = 1000;
const DROPPED_AT_ONCE = 100;
const SHOWN_MOST = 200;
const FRESH_MS = 2000;

const GROUPS = [
  ["", "All but kernel writes"],
  ["members", "Members"],
  ["vips", "VIPs"],
  ["sources", "Sources"],
  ["kernel", "Kernel"],
];

export class Events {
  // `arrived` is called with the kinds that came; `missed` when anything may have happened; `restarted` when another daemon answers.
  constructor({ arrived, missed, restarted }) {
    this.restarted = restarted;
    this.arrived = arrived;
    this.missed = missed;
    this.known = new Map();
    this.series = 0; // a restarted daemon counts anew
    this.list = h("ol", { class: "events", tabindex: 0, "aria-label": "Events, the newest first" });
    this.none = h("p", { class: "empty" }, "None yet.");
    this.filter = h("select", { "aria-label": "Filter events" }, ...GROUPS.map(([value, title]) => h("option", { value }, title)));
    this.filter.addEventListener("change", () => this.show());
    this.fresh = false; // what is there when the page is opened is not news
    const there = document.querySelector("[data-newest]").dataset;
    this.life = there.life; // of the daemon that the numbers are of
    this.newest = Number(there.newest); // the highest number seen
  }

  get url() {
    const since = this.fresh ? this.newest : Math.max(0, this.newest - SHOWN_MOST);
    return `v1/events?brief=true&format=json&since=${since}&life=${this.life}`;
  }

  update({ life, oldest, events }) {
    if (life !== this.life) {
      this.life = life; // and these are all events that it has
      this.series += 1;
      this.newest = 0;
      this.note("The daemon has restarted.", 0, events[0]).isRestart = true;
      this.restarted();
    } else if (oldest > this.newest + 1) {
      this.note(`${plural(oldest - this.newest - 1, "event")} dropped before this page could fetch them.`, this.newest, events[0]);
      this.missed();
    } else if (this.fresh && events.length === 0) return;
    if (!this.fresh) tools("events").append(this.filter);
    takeOver("events", this.none, this.list);
    this.take(events);
    this.fresh = true;
  }

  // Stands between two events, with the time of the later one.
  note(text, id, later) {
    const key = `${this.series}/${id}/note`;
    const time = later?.time ?? new Date().toISOString();
    const note = { key, id: id + 0.5, series: this.series, time, kind: "note", text, fresh: true };
    this.known.set(key, note);
    return note;
  }

  take(events) {
    const kinds = new Set();
    for (const event of events) {
      if (!Number.isInteger(event.id)) continue;
      const key = `${this.series}/${event.id}`;
      if (this.known.has(key)) continue;
      this.known.set(key, { ...event, key, series: this.series, fresh: this.fresh });
      if (event.id > this.newest) kinds.add(event.kind);
      this.newest = Math.max(this.newest, event.id);
    }
    if (this.known.size > KEPT_MOST) {
      const oldest = [...this.known.values()].sort(older).slice(0, this.known.size - KEPT_MOST + DROPPED_AT_ONCE);
      for (const event of oldest) this.known.delete(event.key);
    }
    this.show();
    if (kinds.size) this.arrived(kinds);
  }

  show() {
    const group = this.filter.value;
    const chosen = [...this.known.values()].filter((event) => isInGroup(event, group));
    const latest = chosen.sort(older).slice(-SHOWN_MOST).reverse();
    keyed(
      this.list,
      latest,
      (event) => event.key,
      (event) => this.make(event),
    );
    this.list.hidden = latest.length === 0;
    this.none.hidden = latest.length > 0;
    setText(this.none, group ? "No events of this kind." : "None yet.");
  }

  make(event) {
    const time = h("time", { datetime: event.time, title: event.time }, when(event.time));
    const made = h(
      "li",
      { title: event.kind, class: event.fresh ? "fresh" : null },
      time,
      mark(markOf(event), event.text),
    );
    if (event.fresh) setTimeout(() => set(made, "class", null), FRESH_MS);
    event.fresh = false;
    return made;
  }
}

function isInGroup({ kind }, group) {
  if (kind === "note") return true;
  if (group === "") return kind !== "sync"; // one follows nearly every other event, and says less
  return EVENTS[kind]?.[1] === group;
}

// A backend that is out on purpose has not failed.
function markOf({ kind, data }) {
  const usual = EVENTS[kind]?.[0] ?? "note";
  if (kind !== "backend_out") return usual;
  if (data?.has_other_role) return "idle";
  return MEANT[data?.reason] ?? usual;
}

// One daemon's events go by time: what takes longer to find out is told later, with the time when it happened. Its start comes before them all.
const older = (one, other) =>
  one.series - other.series ||
  Boolean(other.isRestart) - Boolean(one.isRestart) ||
  (one.time < other.time ? -1 : one.time > other.time ? 1 : one.id - other.id);
