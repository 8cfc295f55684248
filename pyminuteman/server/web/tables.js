// Tables, as page.json describes them: the same columns as in the page that the server rendered, and some that only scripts can fill.

import { h, keyed, mark, set, setText } from "./dom.js";
import { plural, signed, sinceWord, when } from "./format.js";
import { fragment } from "./links.js";

const ROWS_FIRST = 50;
const ROWS_MORE = 200; // thousands at once would stall the page

const time = (moment) => h("time", { datetime: moment, title: moment }, when(moment));
const node = (name) => (name ? h("a", { href: fragment("node", name) }, name) : "");

// What a column has as its "as": from the value, and the row that it is of.
const FORMS = {
  mark: (word) => mark(word),
  time: (moment) => (moment ? time(moment) : "-"),
  since: (moment, row) =>
    row.since_at_least ? h("span", {}, h("span", { class: "at-least" }, sinceWord(row)), " ", time(moment)) : FORMS.time(moment),
  node,
  holder: (name) => (name ? node(name) : mark("failed", "no holder")),
  member: (name, row) =>
    h("span", {}, h("span", { class: "name", title: row.id }, node(name)), row.me ? h("span", { class: "tag" }, "this node") : null),
  weight: (weight, row) => {
    const slowly = row.slow_start_percent ? ` (slow start, ${row.slow_start_percent} %)` : "";
    if (row.effective_weight === weight) return `${weight}${slowly}`;
    const usual = row.effective_weight < weight ? `of ${weight}` : `(source: ${weight})`;
    return h("span", {}, h("strong", {}, row.effective_weight), ` ${usual}${slowly}`);
  },
  check: (check, row) => {
    if (!check && !row.checked) return "not checked";
    if (!check && row.failing) return "-"; // the node that checks it may be the one that has died
    if (!check) return row.health ? "not yet" : "by another node"; // nodes tell each other only of failures
    return h("span", {}, mark(check.passed ? "passed" : "failed"), " ", check.at ? time(check.at) : `on ${check.node}`);
  },
  drain: (drain, row) => (drain ? mark("drained", `by ${signed(drain)}`) : row.drained ? mark("drained") : null),
};

// A table with a caption for those who hear it, in a frame that scrolls, and is a stop for Tab, where the table is too wide for it.
// Returns [frame, body].
export function table(caption, columns) {
  const body = h("tbody");
  const head = h("tr", {}, ...columns.map((column) => h("th", { scope: "col", class: column.class }, column.title)));
  const made = h("table", {}, h("caption", {}, caption), h("thead", {}, head), body);
  const frame = h("div", { class: "scroll" }, made);
  new ResizeObserver(() => {
    const scrolls = frame.scrollWidth > frame.clientWidth;
    set(frame, "tabindex", scrolls ? 0 : null);
    set(frame, "role", scrolls ? "region" : null);
    set(frame, "aria-label", scrolls ? `Table: ${caption}` : null);
  }).observe(frame);
  return [frame, body];
}

// How many rows a long table shows, with the buttons that change that. `changed` shows the table again.
export class RowLimit {
  constructor(noun, changed) {
    this.noun = noun;
    this.reset();
    this.more = h("button", { type: "button", class: "quiet" });
    this.fewer = h("button", { type: "button", class: "quiet" }, "Show fewer");
    this.buttons = [this.more, this.fewer];
    this.more.addEventListener("click", () => {
      this.most += ROWS_MORE;
      changed();
    });
    this.fewer.addEventListener("click", () => {
      this.reset();
      changed();
      this.more.focus(); // which also brings the shorter table back into view
    });
  }

  reset() {
    this.most = ROWS_FIRST;
  }

  // The items that fit, in their order. Those with the lowest `rank` get the room.
  choose(items, rank) {
    const left = items.length - this.most;
    const all = plural(items.length, this.noun);
    this.more.hidden = left <= 0;
    this.fewer.hidden = Math.min(this.most, items.length) <= ROWS_FIRST;
    setText(this.more, left > ROWS_MORE ? `Show ${ROWS_MORE} more of ${all}` : `Show all ${all}`);
    if (left <= 0) return items;
    const chosen = new Set(items.toSorted((one, other) => rank(one) - rank(other)).slice(0, this.most));
    return items.filter((item) => chosen.has(item));
  }
}

// Like keyed, for rows of a table. `own` has the columns that say more than the field of that name, or say it otherwise. A cell is written again
// only when its text, or the text of its element, is another.
export function rows(body, columns, items, keyOf, own = {}) {
  const make = () =>
    h("tr", {}, ...columns.map((column, at) => h(at ? "td" : "th", { scope: at ? null : "row", class: column.class, "data-title": at ? column.title : null })));
  keyed(body, items, keyOf, make, (row, item) => {
    columns.forEach((column, at) => {
      const value = own[column.key] ? own[column.key](item) : item[column.key];
      const cell = column.as ? FORMS[column.as](value, item) : value;
      const place = row.children[at];
      if (cell instanceof Node) {
        if (place.firstChild === cell) return;
        if (place.firstElementChild?.isEqualNode(cell)) return;
        place.replaceChildren(cell);
      } else setText(place, cell);
    });
  });
}
