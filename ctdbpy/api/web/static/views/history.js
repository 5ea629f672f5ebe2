// SPDX-License-Identifier: GPL-3.0-or-later
// The verdict over time, and the incidents. Each opens into its events.

import { h, svg } from "../dom.js";
import { formatClock, formatDuration, nodeName, now } from "../format.js";
import { MARKS, loaded, note, small, time } from "../parts/elements.js";
import { table } from "../parts/list.js";
import { isCluster, nodeOf, redraw, state, watch } from "../store.js";
import { incidentLength } from "./overview.js";

const RANGES = [["5 minutes", 300], ["15 minutes", 900], ["1 hour", 3600], ["6 hours", 21600], ["1 day", 86400]];
const WIDTH = 1000;
const LANE = 18;
// Reports of one event by several nodes are this close.
const SAME_EVENT_MS = 2000;

// Chosen by the user; else the shortest range with the last problem in it.
let range_s = null;
// The beginnings of the incidents that are unfolded.
const opened = new Set();

export function renderHistory() {
  if (!state.timeline) return note("Loading…");
  const { periods, incidents } = state.timeline;
  return [renderLanes(periods, incidents), incidents.length ? incidents.map(renderIncident) : note("Nothing has happened since the daemons started.")];
}

function renderLanes(periods, incidents) {
  const end = now();
  const problem = incidents.find((each) => each.is_problem);
  const chosen_s = range_s ?? RANGES.map(([, value]) => value).find((value) => Date.parse(problem?.began_at) > end - value * 1000) ?? RANGES[0][1];
  const begin = end - chosen_s * 1000;
  const x = (ms) => Math.max(0, ((ms - begin) / (end - begin)) * WIDTH);
  const renderBar = (levelIn) => (period, index) => {
    const from = Date.parse(period.at);
    // Nothing is known of the time since the last answer.
    const to = Date.parse(periods[index + 1]?.at ?? state.seenAt);
    const level = period.level === "STARTING" ? period.level : levelIn(period);
    // The height tells the state, too, not only the colour.
    const height = { OK: 4, ERROR: LANE - 2 }[level] ?? 10;
    return to > begin && svg("rect", { class: level, x: x(from).toFixed(1), width: Math.max(2, x(to) - x(from)).toFixed(1), y: (LANE - height) / 2, height },
      svg("title", {}, `${formatClock(from)} ${period.text}`));
  };
  const lane = (key, name, levelIn) => h("li", { "data-key": `lane ${key}` },
    h("span", { class: "one-line" }, name),
    svg("svg", { viewBox: `0 0 ${WIDTH} ${LANE}`, preserveAspectRatio: "none", role: "img", "aria-label": `${name} over time`, "data-lane": key }, periods.map(renderBar(levelIn))));
  const choose = (event) => {
    range_s = Number(event.target.value);
    redraw();
  };
  return [
    h("p", { class: "toolbar", "data-key": "range" },
      h("label", {}, "The last ", h("select", { onchange: choose }, RANGES.map(([words, value]) => h("option", { value, selected: value === chosen_s }, words)))),
      small(`Times are those of ${Intl.DateTimeFormat().resolvedOptions().timeZone}.`)),
    h("ul", { class: "lanes", "data-key": "lanes" },
      lane("service", "Service", (period) => period.level),
      isCluster() && state.status.nodes.map((node) => lane(node.node, nodeName(node), (period) => period.services[node.node])),
      h("li", { "data-key": "axis", "aria-hidden": "true" }, h("span"),
        h("span", { class: "axis" }, [0, 0.5, 1].map((part) => h("small", {}, formatClock(begin + part * (end - begin)).slice(0, chosen_s < 3600 ? 8 : 5)))))),
  ];
}

function renderIncident(incident) {
  const { began_at, ended_at, level, label, text } = incident;
  const toggle = (event) => {
    opened[event.target.open ? "add" : "delete"](began_at);
    redraw();
  };
  const length = incident.is_problem ? `, ${incidentLength(incident)}` : incident.seconds ? ` in ${formatDuration(incident.seconds)}` : "";
  return h("details", { class: "incident", "data-key": began_at, open: opened.has(began_at), ontoggle: toggle },
    h("summary", {}, time(began_at), " ", h("b", { class: `state ${level}` }, `${MARKS[level] ?? ""} ${label}${length}:`), " ", text),
    opened.has(began_at) && loaded(watch("events", { first_at: began_at, last_at: ended_at }), eventTable));
}

function describeEvent(event) {
  if (event.change) return event.text;
  if (event.kind !== "flags") return `${event.kind}: ${event.text}`;
  const words = event.state === "OK" ? "healthy" : event.state.includes("DISCONNECTED") ? "disconnected" : event.state.toLowerCase().replaceAll("|", ", ");
  return `${words}: ${event.text}`;
}

function eventTable({ events }) {
  // A single server elects itself and recovers at each start, which tells its administrator nothing.
  const shown = events.filter((event) => isCluster() || !["leader", "recovery"].includes(event.kind));
  const reports = Map.groupBy(shown, (event) => `${event.node} ${describeEvent(event)} ${Math.round(Date.parse(event.at) / SAME_EVENT_MS)}`);
  const nameOf = (number) => nodeName(nodeOf(number));
  return table({
    rows: [...reports.values()],
    key: ([event]) => `${event.kind} ${event.told_by} ${event.number}`,
    columns: [
      { title: "Time", value: ([event]) => `${formatClock(event.at)}.${String(Date.parse(event.at) % 1000).padStart(3, "0")}` },
      isCluster() && { title: "Node", value: ([event]) => nameOf(event.node) },
      { title: "Event", value: ([event]) => describeEvent(event) },
      isCluster() && { title: "Reported by", value: (same) => [...new Set(same.map((event) => nameOf(event.told_by)))].join(", ") },
    ],
  });
}
