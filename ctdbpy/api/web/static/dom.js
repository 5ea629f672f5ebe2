// SPDX-License-Identifier: GPL-3.0-or-later
// Makes elements and keeps the page up to date. Text only ever becomes text nodes, so text that users wrote
// (names of nodes, output of scripts) cannot become markup.

const SVG = "http://www.w3.org/2000/svg";

// Creates an element. Attributes that are false, null or undefined are omitted.
export function h(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

export function svg(tag, attributes = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), attributes, children);
}

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false && value !== null && value !== undefined) {
      element.setAttribute(name, value === true ? "" : value);
    }
  }
  element.append(...children.flat(3).filter((child) => child !== null && child !== undefined && child !== false));
  return element;
}

// Gives `parent` these children, and changes only what differs: the focus, the scroll position and opened
// details stay. Elements with a `data-key` are recognised when their place changes.
export function show(parent, ...children) {
  update(parent, children.flat(3).filter((child) => child instanceof Node));
}

function update(parent, newChildren) {
  const byKey = new Map();
  for (const child of parent.children) {
    if (child.dataset.key) byKey.set(child.dataset.key, child);
  }
  let cursor = parent.firstChild;
  for (const node of newChildren) {
    const key = node.dataset?.key;
    const old = key ? byKey.get(key) : cursor?.dataset?.key ? null : cursor;
    if (!old || old.nodeName !== node.nodeName) {
      parent.insertBefore(node, cursor);
      continue;
    }
    if (old === cursor) cursor = cursor.nextSibling;
    else parent.insertBefore(old, cursor);
    if (old.nodeType === Node.TEXT_NODE) {
      if (old.data !== node.data) old.data = node.data;
    } else {
      updateAttributes(old, node);
      update(old, [...node.childNodes]);
    }
  }
  while (cursor) {
    const next = cursor.nextSibling;
    cursor.remove();
    cursor = next;
  }
}

function updateAttributes(old, node) {
  for (const { name } of [...old.attributes]) {
    // The user opens and closes details.
    if (!node.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  for (const { name, value } of node.attributes) {
    if (old.getAttribute(name) !== value && name !== "open") old.setAttribute(name, value);
  }
}

// A table whose rows become cards on a phone. A row is { key, cells }; its first cell is its heading.
// A single server has no column "Node".
export function cardTable(allTitles, rows) {
  const shown = (items) => items.filter((_, index) => isCluster() || allTitles[index] !== "Node");
  const titles = shown(allTitles);
  const renderRow = (key, [heading, ...cells]) =>
    h("tr", { "data-key": key }, h("th", { scope: "row" }, heading), cells.map((cell, index) => h("td", { "data-title": titles[index + 1] }, cell)));
  return h("table", { class: "cards", "data-key": "table" },
    h("thead", {}, h("tr", {}, titles.map((title) => h("th", { scope: "col" }, title)))),
    h("tbody", {}, rows.map((row) => renderRow(row.key, shown(row.cells)))));
}

export const MARKS = { OK: "✓", WARNING: "!", ERROR: "✕", MAINTENANCE: "◆", UNKNOWN: "?" };

export const stateLabel = (level, words) => h("span", { class: `state ${level}` }, h("span", { "aria-hidden": "true" }, `${MARKS[level] ?? "–"} `), words);

export const note = (...words) => h("p", { class: "note" }, words);

export const byId = (id) => document.getElementById(id);

// -- times ------------------------------------------------------------------------------------------

// How far the node's clock is ahead of the browser's. All times of the page are by the node's clock.
let ahead_ms = 0;

export function setClock(at) {
  ahead_ms = Date.parse(at) - Date.now();
}

export const now = () => Date.now() + ahead_ms;

// -- words ------------------------------------------------------------------------------------------

// "n1", or "node 1" without a name.
export const nodeName = (node) => (node.name ? node.name : `node ${node.node}`);

let names = new Map();

let nodeCount = 0;

// False on a single server, whose page leaves out all that only a cluster has.
export const isCluster = () => nodeCount > 1;

export function setNodes(nodes) {
  nodeCount = nodes.length;
  names = new Map(nodes.filter((node) => node.name).map((node) => [String(node.node), node.name]));
}

// Replaces node numbers with names: "node 1 is stopped" becomes "node n1 is stopped". Quoted text is the user's.
export const withNodeNames = (text) => text?.split(/((?<!\w)'[^']*')/).map((part, index) => (index % 2 ? part : replaceNumbers(part))).join("");

function replaceNumbers(text) {
  const listed = text?.replace(/\b([Nn]odes )(\d+(?:(?:, | and )\d+)*)(?![-\d])/g, (whole, nodes, numbers) =>
    nodes + numbers.replace(/\d+/g, (number) => names.get(number) ?? number));
  return listed?.replace(/\b([Nn]ode )(\d+)\b(?: \(([^)]*)\))?/g, (whole, node, number, more) => {
    const name = names.get(number);
    return name ? `${node}${name}${more && more !== name ? ` (${more})` : ""}` : whole;
  });
}

export function formatDuration(seconds) {
  const whole = Math.max(0, Math.round(seconds));
  if (whole < 60) return `${whole} s`;
  if (whole < 3600) return `${Math.floor(whole / 60)} min`;
  if (whole < 2 * 86400) return `${Math.floor(whole / 3600)} h ${Math.floor((whole % 3600) / 60)} min`;
  return `${Math.floor(whole / 86400)} days`;
}

const clock = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });

export const formatClock = (at) => clock.format(new Date(at));
export const secondOf = (at) => Math.floor(Date.parse(at) / 1000);

// The time of day; if it is not today, also the date, and no seconds.
export function formatTime(at) {
  const date = new Date(at);
  const today = date.toDateString() === new Date(now()).toDateString();
  return today ? clock.format(date) : day.format(date);
}

export const timeElement = (at) => h("time", { datetime: at, title: at }, formatTime(at));

const short = new Intl.NumberFormat("en-GB", { maximumSignificantDigits: 3, notation: "compact" });

// A number that is quick to read: 1,234 is "1.23K".
export const formatCompact = (number) => (number === null || number === undefined ? "–" : short.format(number));

export function formatLatency(seconds) {
  if (seconds === null || seconds === undefined) return "–";
  const ms = seconds * 1000;
  return ms >= 1000 ? `${(ms / 1000).toPrecision(3)} s` : ms >= 0.1 || !ms ? `${+ms.toPrecision(2)} ms` : `${Math.round(ms * 1000)} µs`;
}

export function formatBytes(bytes) {
  const power = Math.min(6, Math.floor(Math.log2(bytes || 1) / 10));
  const value = bytes / 1024 ** power;
  return `${+value.toFixed(value < 100 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power]}`;
}

export const pluralize = (number, what, many = `${what}s`) => `${number} ${number === 1 ? what : many}`;
