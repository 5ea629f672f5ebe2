// SPDX-License-Identifier: GPL-3.0-or-later
// The small elements that all views share.

import { h, svg } from "../dom.js";
import { capitalize, formatBytes, formatTime, nodeName } from "../format.js";
import { state } from "../store.js";

export const MARKS = { OK: "✓", WARNING: "!", ERROR: "✕", MAINTENANCE: "◆", UNKNOWN: "?" };
const NEARLY_FULL_PERCENT = 90;

export const url = (...parts) => `#/${parts.map(encodeURIComponent).join("/")}`;
export const link = (words, ...parts) => h("a", { href: url(...parts) }, words);
export const nodeLink = (node) => link(nodeName(node), "nodes", "node", node.node);

// A fact with its level, as a mark and a colour.
export const marked = (level, words) => h("span", { class: `state ${level}` }, h("span", { "aria-hidden": "true" }, `${MARKS[level] ?? "–"} `), words);

// True while `loaded` renders an answer that is no longer current.
let isOldAnswer = false;

// A present state. While the node does not answer, none is known. An old answer shows none as good.
export const presentLevel = (level) => (state.lost || (isOldAnswer && level === "OK") ? "UNKNOWN" : level);
export const stateLabel = (level, words) => marked(presentLevel(level), state.lost || presentLevel(level) !== level ? "unknown" : words);

export const note = (...words) => h("p", { class: "note" }, words);
export const small = (...words) => words.some(Boolean) && h("small", {}, words);
export const badge = (words) => h("span", { class: "badge" }, words);
export const time = (at) => at && h("time", { datetime: at, title: at }, formatTime(at));
export const warning = (text) => h("p", { class: "callout WARNING" }, h("b", {}, "Warning: "), text);
export const command = (line) => h("pre", { class: "command" }, line);

export const heading = (title, ...buttons) => h("div", { class: "heading", "data-key": "heading" }, h("h1", {}, title), h("div", { class: "buttons" }, buttons));

// An item is [title, ...parts of its URL]. One may be false.
export const tabs = (current, items) => h("nav", { class: "tabs", "aria-label": "Parts of this view", "data-key": "tabs" },
  items.filter(Boolean).map(([title, ...parts]) => h("a", { href: url(...parts), "aria-current": parts.at(-1) === current && "page" }, title)));

export const card = (id, title, buttons, ...children) => h("section", { class: "card", id, "data-key": id, "aria-labelledby": `${id}-title` },
  h("div", { class: "heading", "data-key": "heading" }, h("h2", { id: `${id}-title` }, title), h("div", { class: "buttons" }, buttons)),
  children);

// A pair is [name, value]. Those without a value are left out.
export const facts = (pairs) => h("dl", { class: "facts" }, pairs.filter(([, value]) => value).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]));

// Renders the data of a watched query, with what is missing or wrong in it.
export function loaded({ data, error, at }, render) {
  const problem = error && h("p", { class: "callout UNKNOWN", role: "status" }, data ? ["This is the state of ", time(at), ": ", error] : capitalize(error));
  if (!data) return problem || h("p", { class: "note", "aria-busy": String(!state.lost) }, state.lost ? "Unknown." : "Loading…");
  const wasOld = isOldAnswer;
  isOldAnswer = Boolean(error);
  try {
    return [problem, data.warnings?.map(warning), render(data)];
  } finally {
    isOldAnswer = wasOld;
  }
}

export const percentUsed = (row) => (row.size_bytes ? Math.floor(100 * (1 - row.free_bytes / row.size_bytes)) : null);

export function spaceBar(row) {
  if (!row.size_bytes) return "–";
  const percent = percentUsed(row);
  const level = row.is_full ? "ERROR" : percent >= NEARLY_FULL_PERCENT ? "WARNING" : "";
  return [
    svg("svg", { class: "usage", "aria-hidden": "true" }, svg("rect", { class: level, width: `${percent}%`, height: "100%" })),
    small(`${percent} % used, ${formatBytes(row.free_bytes)} free of ${formatBytes(row.size_bytes)}`, row.quota_bytes ? " (quota)" : ""),
  ];
}
