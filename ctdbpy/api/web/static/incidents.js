// SPDX-License-Identifier: GPL-3.0-or-later
// What happened. Events that follow each other closely are one incident. It opens into a table with a column for
// each node and a row for each second. Titles and lanes show the verdict of that time, which the server supplies.

import { MARKS, byId, formatClock, pluralize, h, timeElement, withNodeNames, nodeName, now, formatReason, secondOf, show, formatDuration, svg } from "./dom.js";

// A pause this long ends an incident.
const PAUSE_S = 5;
const INCIDENTS_MAX = 50;
const UNFOLDED_MAX = 5;
const RANGES = [["5 minutes", 300], ["15 minutes", 900], ["1 hour", 3600], ["6 hours", 21600], ["1 day", 86400]];

const EVENTS_MAX = 3000;

// Events keyed by reporting node and sequence number, and the same events sorted by time.
let events = new Map();
let inOrder = [];
// Chosen by the user; else the shortest range with the last problem in it.
let range_s = null;

// The verdict over time, the oldest first: { ms, level, text, services, is_cut_off }.
let periods = [];

export function setTimeline(timeline) {
  periods = timeline.periods.map((period) => ({ ...period, ms: Date.parse(period.at) }));
}

export function add(found) {
  for (const event of found) events.set(`${event.told_by} ${event.number}`, { ...event, ms: Date.parse(event.at) });
  inOrder = [...events.values()].sort((a, b) => a.ms - b.ms).slice(-EVENTS_MAX);
  if (events.size > 2 * EVENTS_MAX) events = new Map(inOrder.map((event) => [`${event.told_by} ${event.number}`, event]));
}

// A node that starts is unhealthy until its first check. That is no problem.
const isStart = (event) => event.kind === "flags" && /^(the node has just started|its link is up)/.test(event.text);

// The severity of an event. The most severe one is the title of an incident that has not changed the verdict.
function severity(event) {
  const isBad = event.state !== "OK";
  if (isStart(event)) return 3.5;
  switch (event.kind) {
    case "fence": return 9;
    // An administrator has disabled or stopped the node.
    case "flags": return event.state.includes("DISCONNECTED") ? 8 : /UNHEALTHY|BANNED/.test(event.state) ? 7 : isBad ? 4 : 2;
    case "ban": return 7;
    case "suspended": return event.text === "serves again" ? 2 : 6;
    case "trouble": return event.text.startsWith("over: ") ? 1 : 5;
    case "blame": return 4;
    case "address": return 3;
    default: return 1;
  }
}

const levelOf = (severity) => (severity >= 6 ? "ERROR" : severity >= 4 ? "WARNING" : "OK");

function describeEvent(event) {
  if (event.text === "serves again") return event.text;
  if (event.kind !== "flags") return `${event.kind}: ${withNodeNames(event.text)}`;
  if (isStart(event)) return withNodeNames(event.text);
  const flags = event.state.split("|");
  const words = event.state === "OK" ? "healthy" : flags.includes("DISCONNECTED") ? "disconnected" : event.state.toLowerCase().replaceAll("|", ", ");
  const reporter = event.told_by === event.node ? "" : withNodeNames(`, says node ${event.told_by}`);
  return `${words}${reporter}: ${formatReason(event.text)}`;
}

function incidents() {
  const found = [];
  let last = null;
  for (const event of inOrder) {
    if (!last || event.ms - last.end > PAUSE_S * 1000) {
      last = { begin: event.ms, events: [] };
      found.push(last);
    }
    last.end = event.ms;
    last.events.push(event);
  }
  return found.reverse().slice(0, INCIDENTS_MAX).map((each) => ({ ...each, ...summarize(each) }));
}

const LEVELS = ["OK", "WARNING", "ERROR"];
const rank = (period) => LEVELS.indexOf(period?.level ?? "OK");

// An incident's title is its worst verdict if things got worse, else the verdict that it ended with.
function summarize({ begin, end, events }) {
  const before = periods.findLast((period) => period.ms < begin);
  const during = periods.filter((period) => period.ms >= begin && period.ms <= end);
  if (!during.length) {
    const event = events.reduce((worst, each) => (severity(each) > severity(worst) ? each : worst));
    return { level: "", label: event.name ?? `node ${event.node}`, text: describeEvent(event) };
  }
  const isFirstStart = !before && isStart(events[0]);
  // The time until the cluster first serves is no outage.
  if (isFirstStart) during.splice(0, Math.max(0, during.findIndex((period) => period.level === "OK")));
  const worst = during.reduce((found, period) => (rank(period) >= rank(found) ? period : found));
  const period = rank(worst) > rank(before) ? worst : during.at(-1);
  const text = withNodeNames(period.text);
  if (period.level === "OK") return { level: "OK", label: isFirstStart ? "Started" : rank(before) ? "Back to normal" : "OK", text, servingAt: isFirstStart && during[0].ms };
  const over = periods.find((each) => each.ms > period.ms && rank(each) < rank(period));
  const kind = period.is_cut_off ? "Outage here" : period.level === "ERROR" ? "Outage" : "Warning";
  const length = formatDuration(((over?.ms ?? now()) - period.ms) / 1000);
  return { level: period.level, label: `${kind}, ${length}${over ? "" : " so far"}`, text, isProblem: true, isOver: Boolean(over) };
}

// The tile of the overview.
export function lastProblem() {
  if (!periods.length) return { value: "…" };
  const found = incidents().find((each) => each.isProblem);
  if (!found) return { value: "None", detail: ["since ", timeElement(periods[0].at)] };
  return { value: found.label, level: found.isOver ? "" : found.level, detail: [timeElement(found.events[0].at), " ", found.text] };
}

export function showIncidents(nodes) {
  const found = incidents();
  const rows = found.map((incident) => renderIncident(incident, nodes));
  const older = rows.splice(UNFOLDED_MAX);
  showLanes(nodes, found);
  show(byId("incident-list"), found.length
    ? [rows, older.length > 0 && h("details", { "data-key": "older" }, h("summary", {}, `${older.length} earlier`), older)]
    : h("p", { class: "note" }, "Nothing has happened since the daemons started."));
}

function renderIncident(incident, nodes) {
  const names = new Map(nodes.map((node) => [node.node, nodeName(node)]));
  const name = (number) => names.get(number) ?? `node ${number}`;
  const affected = [...new Set(incident.events.map((event) => event.node))].filter((number) => names.has(number)).sort((a, b) => a - b);
  return h("details", { "data-key": `incident ${incident.begin}`, id: `incident-${incident.begin}`, class: incident.level },
    h("summary", {},
      timeElement(incident.events[0].at), " ",
      h("b", {}, `${MARKS[incident.level] ?? ""} ${incident.label}:`), " ", incident.text,
      h("small", {}, ` ${pluralize(incident.events.length, "event")}`)),
    h("div", { class: "wide", tabindex: "0", role: "group", "aria-label": "Second by second" },
      h("table", { class: "seconds" },
        h("thead", {}, h("tr", {}, h("th", { scope: "col" }, "Time"), affected.map((number) => h("th", { scope: "col" }, name(number))))),
        h("tbody", {}, seconds(incident.events).map(([second, group]) =>
          h("tr", { "data-key": `second ${second}` },
            h("th", { scope: "row" }, formatClock(second * 1000)),
            affected.map((number) => h("td", { "data-title": name(number) }, group.filter((event) => event.node === number).map((event) =>
              h("p", { class: levelOf(severity(event)), title: `${event.at}, says ${event.reporters.map(name).join(", ")}` },
                h("small", {}, `.${String(event.ms % 1000).padStart(3, "0")} `), describeEvent(event)))))))))));
}

// Groups events by second. Identical reports from several nodes are merged into the earliest.
function seconds(found) {
  const unique = new Map();
  for (const event of found) {
    const key = `${event.node} ${event.kind} ${event.state} ${event.text} ${Math.round(event.ms / 2000)}`;
    const known = unique.get(key);
    if (known) known.reporters.push(event.told_by);
    else unique.set(key, { ...event, reporters: [event.told_by] });
  }
  const bySecond = new Map();
  for (const event of unique.values()) {
    const second = secondOf(event.at);
    bySecond.set(second, [...(bySecond.get(second) ?? []), event]);
  }
  return [...bySecond];
}

// -- the time line --------------------------------------------------------------------------------------

const WIDTH = 1000;
const LANE = 18;

function showLanes(nodes, found) {
  const end = now();
  const problem = found.find((each) => each.isProblem);
  const chosen_s = range_s ?? RANGES.map(([, value]) => value).find((value) => problem?.begin > end - value * 1000) ?? RANGES[0][1];
  const begin = end - chosen_s * 1000;
  const x = (ms) => Math.max(0, ((ms - begin) / (end - begin)) * WIDTH);
  const lane = (key, name, levelIn) =>
    h("li", { "data-key": `lane ${key}` },
      h("span", { class: "name" }, name),
      svg("svg", { viewBox: `0 0 ${WIDTH} ${LANE}`, preserveAspectRatio: "none", role: "img", "aria-label": `${name} over time`, "data-lane": key },
        periods.map((period, index) => {
          const to = periods[index + 1]?.ms ?? end;
          const level = period.ms < found.at(-1)?.servingAt ? "UNKNOWN" : levelIn(period);
          // The height tells the state, too, not only the colour.
          const height = { OK: 4, ERROR: LANE - 2 }[level] ?? 10;
          return to > begin && svg("rect", { class: level, x: x(period.ms).toFixed(1), width: Math.max(2, x(to) - x(period.ms)).toFixed(1), y: (LANE - height) / 2, height },
            svg("title", {}, `${formatClock(period.ms)} ${withNodeNames(period.text)}`));
        })));
  const lanes = [lane("service", "Service", (period) => period.level), nodes.map((node) => lane(node.node, nodeName(node), (period) => period.services[node.node]))];
  show(byId("lanes"),
    h("p", { class: "range", "data-key": "range" },
      h("label", { for: "range" }, "The last "),
      h("select", { id: "range" }, RANGES.map(([words, value]) => h("option", { value, selected: value === chosen_s }, words))),
      "; ", pluralize(found.filter((each) => each.end > begin && each.isProblem).length, "incident"), ` with a problem. Times are those of ${Intl.DateTimeFormat().resolvedOptions().timeZone}.`),
    h("ul", { class: "lanes", "data-key": "lanes" }, lanes,
      h("li", { class: "axis", "data-key": "axis", "aria-hidden": "true" }, h("span"),
        h("span", {}, [0, 0.25, 0.5, 0.75, 1].map((part) => h("small", {}, formatClock(begin + part * (end - begin)).slice(0, 5)))))));
}

export function setRange(value) {
  range_s = Number(value);
}
