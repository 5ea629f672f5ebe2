// SPDX-License-Identifier: GPL-3.0-or-later
// A graph of values over time. The pointer picks the moment whose values stand above it.

import { h, svg } from "../dom.js";
import { formatClock, formatTime } from "../format.js";
import { redraw } from "../store.js";

const WIDTH = 600;
const HEIGHT = 100;
const COLOURS = 8;
// A line has a gap where this many steps have no sample.
const GAP_STEPS = 2.5;

// The graph under the pointer, and the pointer's place as a fraction of its width.
let pointer = null;

// A sample has `at`. A line is { name, value(sample) }. With `isBytes`, the scale has round binary numbers.
// Without `isCurrent`, the newest sample does not stand for the present. `problem` says what the samples lack.
export function chart(title, { samples, lines, format, begin_ms, end_ms, step_s, isBytes, isCurrent, problem, top: fixedTop }) {
  const highest = Math.max(0, ...samples.flatMap((sample) => lines.map((line) => line.value(sample) ?? 0)));
  const top = fixedTop || roundUp(highest, isBytes);
  const x = (sample) => Math.max(0, ((Date.parse(sample.at) - begin_ms) / (end_ms - begin_ms)) * WIDTH);
  const y = (value) => HEIGHT - (value / top) * HEIGHT;
  const distance = (sample) => Math.abs(x(sample) - pointer.fraction * WIDTH);
  const picked = pointer?.title === title && samples.length > 0 && samples.reduce((best, each) => (distance(each) < distance(best) ? each : best));
  const told = picked || (isCurrent && samples.at(-1));
  const valueOf = (line) => (told ? format(line.value(told)) : "unknown");
  const point = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    pointer = event.type === "pointermove" ? { title, fraction: (event.clientX - box.left) / box.width } : null;
    redraw();
  };
  const renderLine = (line, index) => runsOf(samples, line, step_s).map((run) => {
    // A sample stands for the step that ends at its time.
    const left = Math.max(0, x(run[0]) - (step_s * 1000 * WIDTH) / (end_ms - begin_ms));
    const points = [[left, run[0]], ...run.map((sample) => [x(sample), sample])];
    const path = points.map(([place, sample]) => `${place.toFixed(1)} ${y(line.value(sample)).toFixed(1)}`).join("L");
    return svg("g", { class: `colour${index % COLOURS}` },
      lines.length <= 2 && svg("path", { class: "area", d: `M${path}V${HEIGHT}H${left.toFixed(1)}Z` }),
      svg("path", { class: "line", d: `M${path}` }));
  });
  const clock = (ms) => formatClock(ms).slice(0, end_ms - begin_ms < 300_000 ? 8 : 5);

  return h("figure", { class: "card chart", "data-key": title },
    h("figcaption", {},
      h("b", {}, title, picked && h("small", {}, ` at ${formatTime(picked.at)}`)),
      h("span", { class: "legend" }, lines.map((line, index) => h("span", {}, h("i", { class: `colour${index % COLOURS}` }), `${line.name} `, h("b", {}, valueOf(line)))))),
    h("small", { class: "one-line", title: problem || null }, samples.length ? format(top) : "No samples yet", problem ? ` · ${problem}` : ""),
    svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": `${title}: at most ${format(highest)}`, onpointermove: point, onpointerleave: point },
      svg("path", { class: "grid", d: `M0 0H${WIDTH}M0 ${HEIGHT / 2}H${WIDTH}M0 ${HEIGHT}H${WIDTH}` }),
      lines.map(renderLine),
      picked && svg("path", { class: "cursor", d: `M${x(picked).toFixed(1)} 0V${HEIGHT}` })),
    h("div", { class: "axis", "aria-hidden": "true" }, [begin_ms, (begin_ms + end_ms) / 2, end_ms].map((ms) => h("small", {}, clock(ms)))));
}

// The samples that have a value, split at the gaps.
function runsOf(samples, line, step_s) {
  const runs = [];
  let last_ms = -Infinity;
  for (const sample of samples.filter((each) => (line.value(each) ?? null) !== null)) {
    if (Date.parse(sample.at) - last_ms > GAP_STEPS * step_s * 1000) runs.push([]);
    runs.at(-1).push(sample);
    last_ms = Date.parse(sample.at);
  }
  return runs;
}

function roundUp(value, isBytes) {
  if (value <= 0) return isBytes ? 1024 : 1;
  const unit = isBytes ? 1024 ** Math.floor(Math.log2(value) / 10) : 1;
  const step = unit * 10 ** Math.floor(Math.log10(value / unit));
  return [1, 2, 5, 10].map((factor) => factor * step).find((each) => each > value);
}
