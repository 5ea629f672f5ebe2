// SPDX-License-Identifier: GPL-3.0-or-later
// Starts jobs, and shows the latest ones in a bar of their own, which covers nothing.

import { byId, h, show } from "../dom.js";
import { now, secondsSince } from "../format.js";
import { LoggedOut, Refusal, post } from "../session.js";
import { redraw, state } from "../store.js";
import { link, marked } from "./elements.js";

// For how long the bar shows a result that is good, and another one.
const DONE_S = 60;
const PROBLEM_S = 600;
const RUNNING_SHOWN_MAX = 2;
const TRIES = 4;
// The server after a failover has heard of all jobs within this time, unless their node is gone.
const LOST_MS = 15_000;
const UNKNOWN = "the node that ran this no longer answers; check the result before you retry";

// The id of the server process that the page follows.
let server = null;
// By id: the function that gets each new state of a job.
const listeners = new Map();
// The jobs that only an earlier server has reported.
let orphans = [];

export function setServer(id) {
  if (id === server) return;
  server = id;
  orphans = state.jobs.filter((job) => job.state === "running");
  setJobs([]);
  setTimeout(() => {
    const reported = state.jobs.filter((job) => !orphans.includes(job));
    orphans = orphans.map((job) => ({ ...job, state: "unknown", progress: UNKNOWN, at: new Date(now()).toISOString() }));
    setJobs(reported);
  }, LOST_MS);
}

export function setJobs(reported) {
  orphans = orphans.filter((orphan) => !reported.some((job) => job.id === orphan.id));
  state.jobs = [...orphans, ...reported];
  for (const job of state.jobs) listeners.get(job.id)?.(job);
  redraw();
}

// Starts an action. Calls `onProgress(job)` while it runs, and returns the job when it has ended.
export async function startJob(action, values, onProgress) {
  const id = [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
  const ended = new Promise((done) => listeners.set(id, (job) => (job.state === "running" ? onProgress(job) : done(job))));
  try {
    const job = await send({ ...values, id, action, server });
    // The stream may break before it reports the job.
    if (!state.jobs.some((each) => each.id === id)) setJobs([job, ...state.jobs.filter((each) => !orphans.includes(each))]);
    return await ended;
  } catch (error) {
    const wasRefused = error instanceof Refusal || error instanceof LoggedOut;
    return { state: "failed", progress: wasRefused ? error.message : "this node does not answer, so it is not known whether this has begun; check that before you retry" };
  } finally {
    listeners.delete(id);
  }
}

// If the connection breaks, the request may have arrived. A retry with the same id is safe.
async function send(body) {
  for (let tries = 1; ; tries++) {
    try {
      return await post("act", body);
    } catch (error) {
      if (error instanceof Refusal || error instanceof LoggedOut || tries === TRIES) throw error;
      await new Promise((done) => setTimeout(done, 300 * tries));
    }
  }
}

// A command that knows how far it is draws a bar for the terminal, such as [###.......].
const TEXT_BAR = / \[(#*)(\.*)\]/;

export function jobState(job) {
  if (job.state === "running") {
    const [, done, left] = TEXT_BAR.exec(job.progress) ?? [];
    return h("progress", { "aria-label": "running", value: done?.length, max: done !== undefined && done.length + left.length });
  }
  const level = { done: job.warning ? "WARNING" : "OK", failed: "ERROR", cancelled: "" }[job.state] ?? "UNKNOWN";
  return marked(level, job.state);
}

export const jobResult = (job) => [
  job.state === "running" ? job.progress.replace(TEXT_BAR, ":") : job.progress,
  job.warning && [" ", h("b", { class: "state WARNING" }, "Warning: "), job.warning],
];

export function showJobs() {
  const running = state.jobs.filter((job) => job.state === "running");
  const ended = state.jobs.filter((job) => job.state !== "running").sort((a, b) => b.at.localeCompare(a.at))[0];
  const isRecent = ended && secondsSince(ended.at) < (ended.state === "done" && !ended.warning ? DONE_S : PROBLEM_S);
  const shown = [...running.slice(0, RUNNING_SHOWN_MAX), ...(isRecent ? [ended] : [])];
  const renderJob = (job) => h("li", { "data-key": job.id, class: job.state }, jobState(job), " ", h("b", {}, job.text), ` (${job.by}) `, jobResult(job));
  show(byId("jobs"),
    h("ul", {}, shown.length ? shown.map(renderJob) : h("li", { class: "note" }, state.lost ? "The jobs are unknown." : "No job is running.")),
    link(running.length > RUNNING_SHOWN_MAX ? `All ${running.length} jobs` : "All jobs", "events", "jobs"));
}
