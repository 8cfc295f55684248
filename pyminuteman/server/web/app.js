// Takes over the page that the server rendered, and keeps it up to date. It asks for new events every two seconds, which costs the daemon
// little, and they say what to ask for again. The status can change without an event, so it is asked for as often, unless it is slow to come.
// Statistics and the open VIPs are asked for every three seconds, or less often if they have thousands of backends. All else is asked for
// every half a minute, for ages and links change without an event.
// The page is called live only while no answer is overdue.

import { Feeds, isLoggedOut } from "./api.js";
import { Backends } from "./backends.js";
import { mark, part, setMark, setText } from "./dom.js";
import { Events } from "./events.js";
import { when, zone } from "./format.js";
import { Graph } from "./graph.js";
import { Links } from "./links.js";
import { Members } from "./members.js";
import { Overview } from "./overview.js";
import { VIPs } from "./vips.js";

const EVENTS_MS = 2000;
const STATUS_SHARE = 50; // the status may cost the daemon a fiftieth of a processor
const STATUS_MOST_MS = 10000;
const COUNTERS_MS = 3000;
const BACKENDS_PER_TURN = 2000; // the statistics of so many in each turn cost the daemon a hundredth of a processor
const TURNS_MOST = 3; // a longer pause would leave gaps in the charts
const ALL_MS = 30000;
const WATCH_MS = 500;
const THEMES = { system: "System", light: "Light", dark: "Dark" };
const THEME_KEY = "minuteman-theme";

const overview = new Overview();
const graph = new Graph();
const vips = new VIPs(refreshWatched);
const members = new Members();
const backends = new Backends();
const events = new Events({ arrived, missed: refreshAll, restarted });
const links = new Links({
  vip: (name, bringOut) => vips.line(name, bringOut),
  node: (name, bringOut) => members.row(name, bringOut),
});
const URLS = {
  status: "v1/status",
  members: "v1/members",
  topology: "v1/topology",
  backends: (known) => backends.url(known, vips.watched),
  statistics: () => `v1/statistics${vips.opened}`,
  history: "v1/history",
  events: () => events.url,
};
const feeds = new Feeds(URLS, { backends: (known, said) => backends.merge(known, said) }, "events", answered);

let memberCounts = null;
let doubt = ""; // why the last status may no longer hold; only a new status ends that, and no other answer

const show = {
  status: (data) => {
    doubt = "";
    overview.update(data);
    const counts = JSON.stringify(data.members);
    // A member that was lost before the daemon's start appears without an event.
    if (memberCounts !== null && counts !== memberCounts) feeds.refresh("members", "topology", "backends");
    memberCounts = counts;
  },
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
  events: (data) => events.update(data),
};

function answered(feed, good) {
  if (good) {
    try {
      show[feed.name](feed.data);
      setText(part("zone"), `times in ${zone()}`); // those that the server rendered are in UTC
    } catch (error) {
      console.error(`what ${feed.url} said could not be shown`, error);
      feed.error = "its answer could not be shown";
    }
  }
  links.look(Object.values(feeds.all).every((one) => one.goodAt !== null || one.failures > 0));
  showConnection();
}

function refreshWatched() {
  if (backends.due(vips.watched).length) feeds.refresh("backends");
}

function refreshAll() {
  feeds.refresh("status", "members", "topology", "backends");
}

function refreshStatus() {
  const { data, took, running, startedAt } = feeds.all.status;
  const pause = data?.problems.some(({ kind }) => kind === "starting") ? 0 : Math.min(STATUS_SHARE * took, STATUS_MOST_MS);
  if (!running && performance.now() - startedAt >= pause) feeds.refresh("status");
}

function restarted() {
  doubt ||= "The daemon has restarted.";
  refreshAll();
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

let wasLost = false;

// Why the state is unknown, for the first line; empty if it is known. `heardAt` is the time of the last answer, if there was one.
function whyUnknown(isLost, heardAt) {
  const { status } = feeds.all;
  if (isLoggedOut) return "The daemon no longer accepts your token. Reload the page to log in again.";
  if (isLost) return heardAt ? `The daemon has not answered since ${when(heardAt)}.` : "The daemon does not answer.";
  if (status.overdue) return `The daemon has not reported its state${status.goodAt ? ` since ${when(status.goodAt)}` : ""}.`;
  return doubt;
}

// One line for what one has to know before trusting the page: whether this is now.
function showConnection() {
  const all = Object.values(feeds.all);
  const failing = all.filter((feed) => feed.error);
  const late = all.filter((feed) => feed.late && feed.goodAt !== null);
  const times = all.map((feed) => feed.goodAt).filter((at) => at !== null);
  const heardAt = Math.max(0, ...times);
  const isLost = feeds.isLost;
  let [word, text] = ["good", "live"];
  if (isLoggedOut) [word, text] = ["down", "logged out"];
  else if (isLost && heardAt) [word, text] = ["down", `connection lost, showing data from ${when(heardAt)}`];
  else if (isLost) [word, text] = ["down", failing.length ? `no answer: ${failing[0].error}` : "no answer"];
  else if (failing.length) {
    const known = failing.map((feed) => feed.goodAt).filter((at) => at !== null);
    const shown = known.length ? `; showing its data from ${when(Math.min(...known))}` : "";
    [word, text] = ["suspect", `no answer: ${failing.map((feed) => `${feed.name} (${feed.error})`).join(", ")}${shown}`];
  } else if (late.length) {
    const oldest = Math.min(...late.map((feed) => feed.goodAt));
    [word, text] = ["suspect", `waiting for an answer, showing data from ${when(oldest)}`];
  } else if (times.length < all.length) [word, text] = ["waiting", "connecting"];
  else if (feeds.isBehind) [word, text] = ["waiting", `catching up, showing data from ${when(feeds.all.events.goodAt)}`];
  setMark(connection, word, text);
  const unknown = whyUnknown(isLost, heardAt);
  if (isLost) doubt = unknown;
  document.documentElement.classList.toggle("stale", unknown !== "");
  overview.summary.setUnknown(unknown);
  vips.showAges();
  if (wasLost && !isLost) feeds.hurry(); // whatever has changed meanwhile
  wasLost = isLost;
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
setInterval(() => {
  feeds.refresh("events");
  refreshStatus();
}, EVENTS_MS);
let turnsWaited = 0;
setInterval(() => {
  turnsWaited += 1;
  if (turnsWaited >= Math.min(vips.backendsOpened / BACKENDS_PER_TURN, TURNS_MOST)) {
    turnsWaited = 0;
    feeds.refresh("statistics");
  }
  refreshWatched();
}, COUNTERS_MS);
setInterval(showConnection, WATCH_MS); // a request that hangs causes no other call
setInterval(refreshAll, ALL_MS);
document.addEventListener("visibilitychange", () => {
  if (!document.hidden) feeds.hurry();
  showConnection();
});
addEventListener("online", () => feeds.hurry());
