// Small pictures of the last quarter of an hour. A line and its shade in SVG: with thousands of numbers on one page a plotting library would
// bring axes, cursors and a canvas for each, and this is sixty lines.

import { h, set } from "./dom.js";

const STEP_MS = 10000; // as the daemon samples
const LENGTH = 90;
const WIDTH = 120;
const HEIGHT = 24;

// A value for each step, NaN where none is known. Of several within a step the last one stands.
export class Series {
  constructor() {
    this.values = new Float32Array(LENGTH).fill(NaN);
    this.newest = 0;
  }

  put(moment, value) {
    const step = Math.floor(moment / STEP_MS);
    if (!Number.isFinite(step) || !Number.isFinite(value) || step <= this.newest - LENGTH) return;
    for (let gone = Math.max(this.newest, step - LENGTH) + 1; gone <= step; gone += 1) this.values[gone % LENGTH] = NaN;
    this.newest = Math.max(this.newest, step);
    this.values[step % LENGTH] = value;
  }

  // [how many steps ago, value], the oldest first.
  *known() {
    for (let ago = LENGTH - 1; ago >= 0; ago -= 1) {
      const value = this.values[(this.newest - ago + LENGTH) % LENGTH];
      if (!Number.isNaN(value)) yield [ago, value];
    }
  }
}

export function sparkline() {
  const made = h("svg", { class: "spark", viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" });
  made.append(h("path", { class: "shade" }), h("path", { class: "stroke", "vector-effect": "non-scaling-stroke" }));
  return made;
}

// The newest sample is at the right edge; what is not known yet is left empty. From zero, so that heights can be compared.
export function draw(made, series) {
  const samples = [...series.known()];
  if (samples.length < 2) return;
  const most = Math.max(...samples.map(([, value]) => value)) || 1;
  const x = (ago) => (WIDTH - (ago * WIDTH) / (LENGTH - 1)).toFixed(1);
  const line = `M${samples.map(([ago, value]) => `${x(ago)} ${(HEIGHT - 1.5 - (value / most) * (HEIGHT - 4)).toFixed(1)}`).join("L")}`;
  set(made.lastChild, "d", line);
  set(made.firstChild, "d", `${line}L${x(samples.at(-1)[0])} ${HEIGHT}L${x(samples[0][0])} ${HEIGHT}Z`);
}
