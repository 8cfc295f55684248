// What the daemon tells, fetched from where the page came from: each answer at most once a second, one request of a kind at a time, with a
// deadline. A kind that fails is asked again, ever less often, and what it said last stays, with the time it is of. What takes the daemon long
// is asked for less often, but after a few seconds at the latest: one slow answer may be the network's fault.
// No request stays open, because all tabs of one daemon share six connections. A hidden tab asks for nothing.

const VERSION = 1;
const DEADLINE_MS = 10000;
const SHARE = 10;
const APART_MS = 1000;
const APART_MOST_MS = 3000;
const LATE_MS = 5000; // longer than the longest pause, so that a pause alone is never reported
const AGAIN_FIRST_MS = 1000;
const AGAIN_MOST_MS = 4000;
const SILENT_MS = 7000; // without any answer for so long, the daemon is lost
const FAILING_MS = 3000; // the same while requests fail: one failure may be the network's fault
const STEP_MOST_MS = 1000; // app.js reads the clock twice as often

let [awakeMs, readAt] = [0, Date.now()];

// A clock that stops while the tab is hidden, the computer sleeps or the browser is stuck. The daemon is not to blame for that time.
function awake() {
  const now = Date.now();
  if (!document.hidden) awakeMs += Math.min(Math.max(now - readAt, 0), STEP_MOST_MS);
  readAt = now;
  return awakeMs;
}

// The browser forgets a token that was refused, and would prompt for one at every request. So none is made until the page is reloaded.
export let isLoggedOut = false;

async function answer(url) {
  const here = location.origin + location.pathname; // without a password, which fetch would refuse
  const response = await fetch(new URL(url, here), {
    headers: { Accept: "application/json" },
    cache: "no-cache",
    signal: AbortSignal.timeout(DEADLINE_MS),
  });
  if (response.status === 401) isLoggedOut = true;
  if (!response.ok) {
    let said = "";
    try {
      said = (await response.json()).error.message;
    } catch {
      // no JSON, or none of ours
    }
    throw new Error(said ? `${response.status}, ${said}` : `status ${response.status}`);
  }
  const body = await response.json();
  if (body.version !== VERSION) throw new Error(`version ${body.version} of the API is unknown to this page: reload the page`);
  return body;
}

class Feed {
  // `url` is a text, or makes one of what is known; `merge` puts an answer and what is known together.
  constructor(name, url, merge, tell) {
    this.name = name;
    this.url = url;
    this.merge = merge;
    this.tell = tell;
    this.took = 0;
    this.data = null;
    this.goodAt = null; // of the last good answer
    this.heardAt = 0; // the same by the clock `awake`
    this.error = "";
    this.failures = 0;
    this.wanted = false;
    this.wantedAt = null; // since when the data may be out of date
    this.running = false;
    this.startedAt = -Infinity;
    this.timer = null;
  }

  // Ask when it is time. Asking while a request runs means another after it, for that one may be from before the change.
  refresh() {
    this.wanted = true;
    this.wantedAt ??= awake();
    this.arm();
  }

  get dueMs() {
    return this.wantedAt === null ? 0 : awake() - this.wantedAt;
  }

  // Whether an answer has been due for so long that the data cannot be called current.
  get late() {
    return this.dueMs > LATE_MS;
  }

  // Whether even a busy daemon would have answered by now.
  get overdue() {
    return this.dueMs > DEADLINE_MS;
  }

  arm() {
    if (!this.wanted || this.running || this.timer !== null) return;
    const apart = this.failures
      ? Math.min(AGAIN_FIRST_MS * 2 ** (this.failures - 1), AGAIN_MOST_MS)
      : Math.min(Math.max(APART_MS, SHARE * this.took), APART_MOST_MS);
    this.timer = setTimeout(() => this.run(), Math.max(0, this.startedAt + apart - performance.now()));
  }

  // Ask again without the back-off of earlier failures.
  hurry() {
    this.failures = 0;
    clearTimeout(this.timer);
    this.timer = null;
    this.refresh();
  }

  async run() {
    this.timer = null;
    if (isLoggedOut) return;
    if (document.hidden && this.data !== null) return; // asked for again when somebody looks
    this.wanted = false;
    this.running = true;
    this.startedAt = performance.now();
    const [began, beganAwake] = [Date.now(), awake()];
    let good = false;
    try {
      const said = await answer(typeof this.url === "string" ? this.url : this.url(this.data));
      this.data = this.merge ? this.merge(this.data, said) : said;
      this.took = performance.now() - this.startedAt;
      this.goodAt = began; // the answer may have been on its way for all that time
      this.heardAt = awake();
      this.wantedAt = this.wanted ? beganAwake : null;
      this.error = "";
      this.failures = 0;
      good = true;
    } catch (error) {
      this.wanted = true;
      const hasSlept = Date.now() - began > awake() - beganAwake + STEP_MOST_MS; // which breaks requests, so only the next one counts
      if (!hasSlept || this.data === null) {
        this.error = error.name === "TimeoutError" ? `no answer within ${DEADLINE_MS / 1000} s` : error.message;
        this.failures += 1;
      }
    }
    this.running = false;
    this.tell(this, good);
    this.arm();
  }
}

export class Feeds {
  // `pulse` names the kind that is asked for all the time.
  constructor(urls, merges, pulse, tell) {
    this.pulse = pulse;
    this.all = Object.fromEntries(Object.entries(urls).map(([name, url]) => [name, new Feed(name, url, merges[name], tell)]));
  }

  refresh(...names) {
    for (const name of names) this.all[name].refresh();
  }

  hurry() {
    for (const feed of Object.values(this.all)) feed.hurry();
  }

  // Whether the daemon has stopped answering. Any answer shows that it has not, so one that is only busy is not lost.
  get isLost() {
    const all = Object.values(this.all);
    const silentMs = awake() - Math.max(...all.map((feed) => feed.heardAt));
    return silentMs > (this.all[this.pulse].error ? FAILING_MS : SILENT_MS);
  }

  // Whether the last answer is old, as it is when a tab is shown again.
  get isBehind() {
    return Date.now() - this.all[this.pulse].goodAt > SILENT_MS;
  }
}
