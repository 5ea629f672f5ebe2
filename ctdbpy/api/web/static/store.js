// SPDX-License-Identifier: GPL-3.0-or-later
// What the page knows: the server's messages, and the answers to the queries of the current view.

import { post } from "./session.js";

const RETRY_MS = 5000;
// An answer that is overdue by this much says nothing about the present.
const OVERDUE_MS = 20_000;
// An answer that no view has used for this long is dropped.
const UNUSED_MS = 30_000;
// A browser has six connections to a host. The stream takes one, and one stays free for actions.
const ASKING_MAX = 4;

// `lost` says why the node does not answer. `address` is the one at which the browser has reached it.
export const state = { status: null, timeline: null, jobs: [], seenAt: null, lost: null, address: null };

export const isCluster = () => state.status?.nodes.length > 1;
export const nodeOf = (number) => state.status.nodes.find((node) => node.node === number) ?? { node: number };

let draw = () => {};
let isDrawScheduled = false;

export function onRedraw(callback) {
  draw = callback;
}

// Draws once for all that changes together.
export function redraw() {
  if (isDrawScheduled) return;
  isDrawScheduled = true;
  setTimeout(() => {
    isDrawScheduled = false;
    const began_ms = Date.now();
    draw();
    for (const [key, entry] of answers) {
      if (entry.used_ms < began_ms) entry.request?.abort();
      if (began_ms - entry.used_ms > UNUSED_MS) answers.delete(key);
    }
  });
}

// Asks the nodes. A failure is returned as { error }.
export function query(name, values, signal) {
  const request = name === "events" ? post(name, values, signal) : post("query", { ...values, query: name }, signal);
  return request.catch((error) => ({ error: error.message }));
}

const answers = new Map();

// Has all answers asked for again, as far as the view still shows them.
export function outdate() {
  for (const entry of answers.values()) entry.due_ms = 0;
  redraw();
}

export const forgetAnswers = () => answers.clear();

export function forget() {
  forgetAnswers();
  Object.assign(state, { status: null, timeline: null, jobs: [], seenAt: null, lost: null });
}

// Returns what is known of a query as { data, error, at, isCurrent }, and keeps it up to date for as long as each
// drawing calls this. After an error, `data` is the last good answer.
export function watch(name, values = {}, every_s = 60) {
  const key = JSON.stringify([name, values]);
  if (!answers.has(key)) answers.set(key, { data: null, error: null, due_ms: 0 });
  const entry = answers.get(key);
  entry.used_ms = Date.now();
  const isDue = !state.lost && Date.now() >= entry.due_ms;
  if (isDue) entry.wanted_ms ??= Date.now();
  if (isDue && !entry.request && [...answers.values()].filter((each) => each.request).length < ASKING_MAX) refresh(entry, name, values, every_s);
  const isOverdue = Date.now() - entry.wanted_ms > OVERDUE_MS;
  const error = entry.error ?? (isOverdue ? "the nodes take long to answer" : null);
  return { data: entry.data, error, at: entry.at, isCurrent: Boolean(entry.data) && !error && !state.lost };
}

async function refresh(entry, name, values, every_s) {
  const request = new AbortController();
  Object.assign(entry, { request, due_ms: Infinity });
  const answer = await query(name, values, request.signal);
  Object.assign(entry, { request: null, wanted_ms: undefined });
  if (request.signal.aborted) {
    entry.due_ms = 0;
    return redraw();
  }
  // `outdate` may have been called meanwhile.
  entry.due_ms &&= Date.now() + (answer.error ? RETRY_MS : every_s * 1000);
  entry.error = answer.error ?? null;
  if (!answer.error) Object.assign(entry, { data: answer, at: state.seenAt });
  redraw();
}
