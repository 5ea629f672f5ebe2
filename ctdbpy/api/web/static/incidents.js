// SPDX-License-Identifier: GPL-3.0-or-later
// What happened. Events that follow each other closely are one incident. It opens into a table with a column for
// each node and a row for each second. Titles and lanes show the verdict of that time, which the server supplies.

import { MARKS, byId, formatClock, isCluster, pluralize, h, timeElement, withNodeNames, nodeName, now, secondOf, show, formatDuration, svg } from "./dom.js";

// A pause this long ends an incident, unless an error or the cluster's start goes on.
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

// The verdict over time, the oldest first: { ms, level, cause, text, services, is_cut_off }.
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
const isStart = (event) => event.kind === "flags" && ["node_starting", "link_up"].includes(event.code);

// The severity of an event. The most severe one is the title of an incident that has not changed the verdict.
function severity(event) {
  const isBad = event.state !== "OK";
  if (isStart(event)) return 3.5;
  switch (event.kind) {
    case "fence": return 9;
    // An administrator has disabled or stopped the node.
    case "flags": return event.state.includes("DISCONNECTED") ? 8 : /UNHEALTHY|BANNED/.test(event.state) ? 7 : isBad ? 4 : 2;
    case "ban": return 7;
    case "suspended": return event.code === "resumed" ? 2 : 6;
    case "trouble": return event.code === "ended" ? 1 : 5;
    case "blame": return 4;
    case "address": return 3;
    default: return 1;
  }
}

const levelOf = (severity) => (severity >= 6 ? "ERROR" : severity >= 4 ? "WARNING" : "OK");

function describeEvent(event) {
  if (event.code === "resumed") return event.text;
  if (event.kind !== "flags") return `${event.kind}: ${withNodeNames(event.text)}`;
  if (isStart(event)) return withNodeNames(event.text);
  const flags = event.state.split("|");
  const words = event.state === "OK" ? "healthy" : flags.includes("DISCONNECTED") ? "disconnected" : event.state.toLowerCase().replaceAll("|", ", ");
  const reporter = event.told_by === event.node ? "" : withNodeNames(`, says node ${event.told_by}`);
  return `${words}${reporter}: ${withNodeNames(event.text)}`;
}

// The incidents, the newest first. Each has its events, the periods that begin `during` it, and the one `before`.
export function findIncidents(events, periods, now_ms) {
  // Anything that ends a time without findings is a new incident, however short that time was.
  const onsets = new Set(periods.filter((each, index) => each.cause && periods[index - 1]?.cause === "").map((each) => each.ms));
  const bursts = [];
  for (const event of events) {
    if (!onsets.delete(event.ms) && event.ms - bursts.at(-1)?.at(-1).ms <= PAUSE_S * 1000) bursts.at(-1).push(event);
    else bursts.push([event]);
  }
  const spans = periods.map((period, index) => ({ ...period, length_ms: (periods[index + 1]?.ms ?? now_ms) - period.ms }));
  const found = [];
  for (const burst of bursts) {
    const [begin, end, last] = [burst[0].ms, burst.at(-1).ms, found.at(-1)];
    const before = spans.findLast((each) => each.ms < begin);
    // A problem may be older than the events that are still known.
    const during = spans.filter((each) => (each.ms >= begin || (!last && each === before && rank(each))) && each.ms <= end);
    const hasNewError = during.some((each) => each.level === "ERROR" && each.cause !== before?.cause);
    if (last && ["ERROR", "STARTING"].includes(before?.level) && !hasNewError) {
      last.events.push(...burst);
      last.during.push(...during);
      last.end = end;
    } else {
      found.push({ begin, end, events: burst, before: last && before, during });
    }
  }
  return found.reverse().slice(0, INCIDENTS_MAX).map((each) => ({ ...each, ...summarize(each, spans) }));
}

// A single server elects itself and recovers at each start, which tells its administrator nothing.
const isShown = (event) => isCluster() || !["leader", "recovery"].includes(event.kind);

const incidents = () => findIncidents(inOrder.filter(isShown), periods, now());

const ERROR_LABELS = { storage: "Storage error", domain: "Domain error", script: "Service error" };
const rank = (period) => ({ WARNING: 1, ERROR: 2 })[period?.level] ?? 0;
const durationOf = (spans) => formatDuration(spans.reduce((sum, each) => sum + each.length_ms, 0) / 1000);

// An incident's title is the verdict that lasted longest at its worst level. Its length is all time at that level.
function summarize({ events, before, during }, spans) {
  const worstRank = Math.max(...during.map(rank));
  const final = during.at(-1);
  if (during.every((each) => each.text === before?.text)) {
    const event = events.reduce((worst, each) => (severity(each) > severity(worst) ? each : worst));
    return { level: "", label: event.name ?? `node ${event.node}`, text: describeEvent(event) };
  }
  if (!rank(final) && worstRank < 2 && worstRank <= rank(before)) {
    const starting = during.filter((each) => each.level === "STARTING");
    const planned = during.find((each) => each.cause === "maintenance");
    if (starting.length) return { level: "OK", label: `Started in ${durationOf(starting)}`, text: withNodeNames(final.text) };
    if (planned && !rank(before)) return { level: "MAINTENANCE", label: "Maintenance", text: withNodeNames(planned.text) };
    return { level: "OK", label: before?.cause ? "Back to normal" : "OK", text: withNodeNames(final.text) };
  }
  const worst = during.filter((each) => rank(each) === worstRank);
  const title = worst.reduce((longest, each) => (each.length_ms > longest.length_ms ? each : longest));
  // It may outlast its events.
  for (const each of spans.slice(spans.indexOf(worst.at(-1)) + 1)) {
    if (rank(each) < worstRank) break;
    worst.push(each);
  }
  const isOver = worst.at(-1) !== spans.at(-1);
  const kind = title.is_cut_off ? "Outage here" : title.level === "ERROR" ? ERROR_LABELS[title.cause] ?? "Outage" : "Warning";
  const length = `${durationOf(worst)}${isOver ? "" : " so far"}`;
  return { level: title.level, label: `${kind}, ${length}`, kind, length, text: withNodeNames(title.text), isProblem: true, isOver };
}

// The tile of the overview.
export function lastProblem() {
  if (!periods.length) return { value: "…" };
  const found = incidents().find((each) => each.isProblem);
  if (!found) return { value: "None", detail: ["since ", timeElement(periods[0].at)] };
  return { value: found.kind, level: found.isOver ? "" : found.level, detail: [timeElement(found.during[0].at), `, ${found.length}: `, found.text] };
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
          const level = period.level === "STARTING" ? period.level : levelIn(period);
          // The height tells the state, too, not only the colour.
          const height = { OK: 4, ERROR: LANE - 2 }[level] ?? 10;
          return to > begin && svg("rect", { class: level, x: x(period.ms).toFixed(1), width: Math.max(2, x(to) - x(period.ms)).toFixed(1), y: (LANE - height) / 2, height },
            svg("title", {}, `${formatClock(period.ms)} ${withNodeNames(period.text)}`));
        })));
  const lanes = [lane("service", "Service", (period) => period.level), isCluster() && nodes.map((node) => lane(node.node, nodeName(node), (period) => period.services[node.node]))];
  show(byId("lanes"),
    h("p", { class: "range", "data-key": "range" },
      h("label", { for: "range" }, "The last "),
      h("select", { id: "range" }, RANGES.map(([words, value]) => h("option", { value, selected: value === chosen_s }, words))),
      "; ", pluralize(found.filter((each) => each.isProblem && (each.end > begin || !each.isOver)).length, "incident"), ` with a problem. Times are those of ${Intl.DateTimeFormat().resolvedOptions().timeZone}.`),
    h("ul", { class: "lanes", "data-key": "lanes" }, lanes,
      h("li", { class: "axis", "data-key": "axis", "aria-hidden": "true" }, h("span"),
        h("span", {}, [0, 0.25, 0.5, 0.75, 1].map((part) => h("small", {}, formatClock(begin + part * (end - begin)).slice(0, chosen_s < 3600 ? 8 : 5)))))));
}

export function setRange(value) {
  range_s = Number(value);
}
