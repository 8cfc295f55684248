// Takes over the page that the server rendered, and keeps it up to date. Events say when to ask again; statistics are asked for every two
// seconds while somebody looks; all else is asked for every half a minute, for ages and links change without an event. The page is called live
// only while no answer is overdue, and the stream of events is keeping up.

import { Feeds } from "./api.js";
import { Backends } from "./backends.js";
import { mark, part, setMark, setText } from "./dom.js";
import { Events } from "./events.js";
import { clock } from "./format.js";
import { Graph } from "./graph.js";
import { Links } from "./links.js";
import { Members } from "./members.js";
import { Overview } from "./overview.js";
import { VIPs } from "./vips.js";

const STATISTICS_MS = 2000;
const ALL_MS = 30000;
const WATCH_MS = 500;
const CHECK_MS = 4000;
const THEMES = { system: "System", light: "Light", dark: "Dark" };
const THEME_KEY = "minuteman-theme";

const overview = new Overview();
const graph = new Graph();
const vips = new VIPs();
const members = new Members();
const backends = new Backends();
const links = new Links({
  vip: (name, bringOut) => vips.line(name, bringOut),
  node: (name, bringOut) => members.row(name, bringOut),
});
const URLS = {
  status: "v1/status",
  members: "v1/members",
  topology: "v1/topology",
  backends: (known) => backends.url(known),
  statistics: () => `v1/statistics${vips.opened}`,
  history: "v1/history",
};
const feeds = new Feeds(URLS, { backends: (known, said) => backends.merge(known, said) }, answered);
const events = new Events({ arrived, stateChanged: streamChanged });

const show = {
  status: (data) => overview.update(data),
  members: (data) => {
    members.update(data);
    if (feeds.all.topology.data) graph.update(feeds.all.topology.data, data);
  },
  topology: (data) => graph.update(data, feeds.all.members.data),
  backends: (data) => {
    vips.update(data);
    overview.summary.setFirsts(vips.firsts);
  },
  statistics: (data) => vips.live(data),
  history: (data) => vips.past(data),
};

function answered(feed, good) {
  if (good) {
    try {
      show[feed.name](feed.data);
    } catch (error) {
      console.error(`what ${feed.url} said could not be shown`, error);
      feed.error = "its answer could not be shown";
    }
  }
  links.look(Object.values(feeds.all).every((one) => one.goodAt !== null || one.failures > 0));
  showConnection();
}

function streamChanged(again) {
  if (again) feeds.hurry(); // whatever has changed meanwhile
  showConnection();
}

function refreshAll() {
  feeds.refresh("status", "members", "topology", "backends");
}

// Which answers an event may have changed.
function arrived(kinds) {
  const about = (...words) => [...kinds].some((kind) => words.some((word) => kind.startsWith(word)));
  feeds.refresh("status");
  if (about("member", "conflict", "partition", "stall", "drained", "undrained")) feeds.refresh("members", "topology", "backends");
  if (about("vip", "backend", "failed_open", "refused", "weight", "source", "sync", "reload")) feeds.refresh("backends");
}

const connection = mark("waiting", "connecting");
connection.classList.add("connection-mark");
part("connection").replaceChildren(connection);

// One line for what one has to know before trusting the page: whether this is now.
function showConnection() {
  const all = Object.values(feeds.all);
  const failing = all.filter((feed) => feed.error);
  const late = all.filter((feed) => feed.late && feed.goodAt !== null);
  const times = all.map((feed) => feed.goodAt).filter((at) => at !== null);
  const broken = failing.length === all.length || (!events.open && failing.length > 0);
  let [word, text] = ["good", "live"];
  if (broken) {
    [word, text] = [
      "down",
      times.length ? `connection lost, showing data from ${clock(Math.max(...times))}` : `no answer: ${failing[0].error}`,
    ];
  } else if (failing.length) {
    const known = failing.map((feed) => feed.goodAt).filter((at) => at !== null);
    const shown = known.length ? `; showing its data from ${clock(Math.min(...known))}` : "";
    [word, text] = ["suspect", `no answer: ${failing.map((feed) => `${feed.name} (${feed.error})`).join(", ")}${shown}`];
  } else if (late.length) {
    const oldest = Math.min(...late.map((feed) => feed.goodAt));
    [word, text] = ["suspect", `waiting for an answer, showing data from ${clock(oldest)}`];
  } else if (times.length < all.length) [word, text] = ["waiting", "connecting"];
  else if (!events.open) [word, text] = ["suspect", "reconnecting to the event stream"];
  setMark(connection, word, text);
  document.documentElement.classList.toggle("stale", broken);
  overview.summary.setLost(broken || late.includes(feeds.all.status));
}

function themes() {
  const button = part("theme");
  const root = document.documentElement;
  const name = () => (Object.hasOwn(THEMES, root.dataset.theme ?? "") ? root.dataset.theme : "system");
  const tell = () => setText(button, `Theme: ${THEMES[name()].toLowerCase()}`);
  button.hidden = false;
  button.addEventListener("click", () => {
    const order = Object.keys(THEMES);
    const next = order[(order.indexOf(name()) + 1) % order.length];
    if (next === "system") delete root.dataset.theme;
    else root.dataset.theme = next;
    try {
      localStorage.setItem(THEME_KEY, next);
    } catch {
      // not allowed: the choice lasts as long as the page
    }
    tell();
  });
  tell();
}

themes();
feeds.refresh(...Object.keys(URLS));
events.connect();
setInterval(() => feeds.refresh("statistics"), STATISTICS_MS);
setInterval(() => (events.open ? events.check() : refreshAll()), CHECK_MS);
setInterval(showConnection, WATCH_MS); // a request that hangs causes no other call
setInterval(refreshAll, ALL_MS);
document.addEventListener("visibilitychange", () => {
  if (!document.hidden) feeds.hurry();
});
addEventListener("online", () => feeds.hurry());
