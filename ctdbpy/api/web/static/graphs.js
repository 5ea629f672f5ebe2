// SPDX-License-Identifier: GPL-3.0-or-later
// Load graphs with a line for each node, and the table of hot records.

import { formatCompact, byId, formatClock, h, formatLatency, nodeName, show, svg } from "./dom.js";

const SAMPLES_MAX = 300;
const COLOURS = 8;
const WIDTH = 480;
const HEIGHT = 120;
// With more nodes than this, only those with the highest values are named below a graph.
const LABELS_MAX = 6;

const GRAPHS = [
  { field: "moves", title: "Records that move to the node", unit: (value) => `${formatCompact(value)}/s` },
  { field: "latency_s", title: "How long a call takes, on average", unit: formatLatency },
  { field: "clients", title: "SMB clients connected to public addresses", unit: formatCompact },
  { field: "calls", title: "Calls for records", unit: (value) => `${formatCompact(value)}/s` },
];

// Samples, the oldest first: { ms, nodes: { NUMBER: { clients, calls, moves, latency_s } } }.
let samples = [];
let only = null;
// The sample under the pointer.
let hoveredIndex = null;

export function add(newSamples) {
  const byTime = new Map(samples.map((sample) => [sample.ms, sample]));
  for (const each of newSamples) byTime.set(Date.parse(each.at), { ms: Date.parse(each.at), nodes: each.nodes });
  samples = [...byTime.values()].sort((a, b) => a.ms - b.ms).slice(-SAMPLES_MAX);
}

export const newest = () => samples.at(-1)?.nodes;

export function toggle(number) {
  only = only === number ? null : number;
}

export function showGraphs(nodes) {
  const shown = nodes.filter((node) => only === null || node.node === only);
  show(byId("legend"), h("ul", { class: "legend" }, nodes.map((node) =>
    h("li", { "data-key": node.node },
      h("button", { type: "button", "data-only": node.node, "aria-pressed": String(only === node.node), title: "Show only this node" },
        h("span", { class: `swatch line${node.node % COLOURS}` }), nodeName(node))))),
    samples.length ? h("p", { class: "note" }, `From ${formatClock(samples[0].ms)} to ${formatClock(samples.at(-1).ms)}.`) : null);
  show(byId("graphs"), GRAPHS.map((graph) => renderGraph(graph, shown)));
}

function renderGraph(graph, nodes) {
  const values = samples.flatMap((sample) => nodes.map((node) => sample.nodes[node.node]?.[graph.field] ?? 0));
  const highest = Math.max(...values, 0);
  const top = niceTop(highest);
  const begin = samples[0]?.ms ?? 0;
  const length = Math.max(1, (samples.at(-1)?.ms ?? 1) - begin);
  const x = (ms) => (((ms - begin) / length) * WIDTH).toFixed(1);
  const y = (value) => (HEIGHT - (value / top) * HEIGHT).toFixed(1);
  const at = samples[hoveredIndex] ?? samples.at(-1);
  const valueOf = (node) => at?.nodes[node.node]?.[graph.field];
  const labelled = nodes.length > LABELS_MAX ? [...nodes].sort((a, b) => (valueOf(b) ?? -1) - (valueOf(a) ?? -1)).slice(0, 3) : nodes;
  const labels = labelled.map((node) => `${nodeName(node)} ${valueOf(node) === undefined ? "–" : graph.unit(valueOf(node))}`);
  return h("figure", { "data-key": graph.field },
    h("figcaption", {}, h("b", {}, graph.title), h("small", { title: "The top of the graph" }, highest ? graph.unit(top) : "")),
    h("div", { class: "plot" },
      svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": `${graph.title}: ${labels.join(", ")}`, "data-graph": graph.field },
        svg("path", { class: "grid", d: `M0 ${HEIGHT / 2}H${WIDTH}` }),
        nodes.map((node) => svg("path", { class: `line line${node.node % COLOURS}`, d: lineOf(node.node, graph.field, x, y) })),
        samples[hoveredIndex] ? svg("path", { class: "cursor", d: `M${x(at.ms)} 0V${HEIGHT}` }) : null)),
    h("p", { class: "told" }, at ? h("time", {}, formatClock(at.ms)) : null, nodes.length > LABELS_MAX ? " most: " : " ", labels.join("  ")));
}

// A line with a gap where a node has not answered.
function lineOf(number, field, x, y) {
  let isPenDown = false;
  let path = "";
  for (const sample of samples) {
    const value = sample.nodes[number]?.[field];
    if (value === null || value === undefined) {
      isPenDown = false;
      continue;
    }
    path += `${isPenDown ? "L" : "M"}${x(sample.ms)} ${y(value)}`;
    isPenDown = true;
  }
  return path || "M0 0";
}

function niceTop(value) {
  if (value <= 0) return 1;
  const step = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].map((factor) => factor * step).find((each) => each >= value);
}

// Selects the sample at this fraction of a graph's width; null clears the selection.
export function hoverAt(part) {
  if (part === null || !samples.length) {
    hoveredIndex = null;
    return;
  }
  const ms = samples[0].ms + part * (samples.at(-1).ms - samples[0].ms);
  hoveredIndex = samples.reduce((best, sample, index) => (Math.abs(sample.ms - ms) < Math.abs(samples[best].ms - ms) ? index : best), 0);
}

export function showHot(records) {
  show(byId("hot"), h("h3", {}, "Files and records that nodes compete for"), records.length
    ? h("div", { class: "wide" }, h("table", {},
      h("thead", {}, h("tr", {}, ["Database", "File or record", "Moves in its busiest second"].map((title) => h("th", { scope: "col" }, title)))),
      h("tbody", {}, records.map((record) =>
        h("tr", { "data-key": `${record.database} ${record.key}` },
          h("td", {}, record.database),
          h("td", { class: "key" }, record.about ?? record.key),
          h("td", { class: "number" }, formatCompact(record.hops)),
        )))))
    : h("p", { class: "note" }, "None at the moment."));
}
