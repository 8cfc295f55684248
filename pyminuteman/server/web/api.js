// What the daemon tells, fetched from where the page came from: each answer at most once a second, one request of a kind at a time, with a
// deadline. A kind that fails is asked again, ever less often, and what it said last stays, with the time it is of. What takes the daemon long
// is asked for less often, but after a few seconds at the latest: one slow answer may be the network's fault.

const VERSION = 1;
const DEADLINE_MS = 10000;
const SHARE = 10;
const APART_MS = 1000;
const APART_MOST_MS = 3000;
const LATE_MS = 5000; // longer than the longest pause, so that a pause alone is never reported
const AGAIN_FIRST_MS = 1000;
const AGAIN_MOST_MS = 4000;

async function answer(url) {
  const response = await fetch(url, {
    headers: { Accept: "application/json" },
    cache: "no-cache",
    signal: AbortSignal.timeout(DEADLINE_MS),
  });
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
    this.wantedAt ??= performance.now();
    this.arm();
  }

  // Whether an answer has been due for so long that the data cannot be called current.
  get late() {
    return this.wantedAt !== null && performance.now() - this.wantedAt > LATE_MS;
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
    if (document.hidden && this.data !== null) return; // asked for again when somebody looks
    this.wanted = false;
    this.running = true;
    this.startedAt = performance.now();
    let good = false;
    try {
      const said = await answer(typeof this.url === "string" ? this.url : this.url(this.data));
      this.data = this.merge ? this.merge(this.data, said) : said;
      this.took = performance.now() - this.startedAt;
      this.goodAt = Date.now() - this.took; // the answer may have been on its way for all that time
      this.wantedAt = this.wanted ? this.startedAt : null;
      this.error = "";
      this.failures = 0;
      good = true;
    } catch (error) {
      this.error = error.name === "TimeoutError" ? `no answer within ${DEADLINE_MS / 1000} s` : error.message;
      this.failures += 1;
      this.wanted = true;
    }
    this.running = false;
    this.tell(this, good);
    this.arm();
  }
}

export class Feeds {
  constructor(urls, merges, tell) {
    this.all = Object.fromEntries(Object.entries(urls).map(([name, url]) => [name, new Feed(name, url, merges[name], tell)]));
  }

  refresh(...names) {
    for (const name of names) this.all[name].refresh();
  }

  hurry() {
    for (const feed of Object.values(this.all)) feed.hurry();
  }
}

export { answer };
