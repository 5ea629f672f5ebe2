// SPDX-License-Identifier: GPL-3.0-or-later
// What has happened: incidents, present problems, the audit trail, jobs, and the logs.

import { h } from "../dom.js";
import { formatCount, nodeName } from "../format.js";
import { heading, loaded, note, tabs, time } from "../parts/elements.js";
import { jobResult, jobState } from "../parts/jobs.js";
import { list } from "../parts/list.js";
import { renderFindings } from "../parts/verdict.js";
import { isCluster, state, watch } from "../store.js";
import { renderHistory } from "./history.js";
import { renderLog } from "./log.js";

const TABS = [["History", "events"], ["Problems", "events", "problems"], ["Changes", "events", "changes"], ["Jobs", "events", "jobs"], ["Log", "events", "log"]];

export function renderEvents(part = "events", ...rest) {
  const render = { problems: renderProblems, changes: renderChanges, jobs: renderJobs, log: renderLog }[part] ?? renderHistory;
  return [heading("Events"), tabs(part, TABS), h("section", { class: "card", id: "list", "data-key": "list" }, render(...rest))];
}

const renderProblems = () => renderFindings(state.status.verdict.findings) || h("p", { class: "empty" }, state.lost ? "Unknown." : "Nothing is wrong.");

const timeColumn = { title: "Time", value: (each) => each.at, cell: (each) => time(each.at) };

const renderChanges = () => loaded(watch("changes", { only_changes: true }), ({ events }) => [
  list("changes", {
    rows: events.map((event, index) => ({ ...event, index })).reverse(),
    what: "changes",
    empty: "No change is recorded yet.",
    key: (event) => `${event.at} ${event.index}`,
    columns: [timeColumn, isCluster() && { title: "Node", value: nodeName }, { title: "Change", value: (event) => event.text }],
  }),
  events.length > 0 && note("The oldest of these ", formatCount(events.length), " is from ", time(events[0].at), ". The audit trail keeps the last 5,000."),
]);

const renderJobs = () => list("jobs", {
  rows: state.jobs,
  what: "jobs",
  empty: "No job has been started from the web UI since this node's server has started.",
  key: (job) => job.id,
  columns: [
    { title: "Job", value: (job) => job.text },
    timeColumn,
    { title: "By", value: (job) => job.by },
    { title: "State", value: (job) => job.state, cell: jobState },
    { title: "Result", value: (job) => `${job.progress} ${job.warning}`, cell: jobResult },
  ],
});
