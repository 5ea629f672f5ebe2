// SPDX-License-Identifier: GPL-3.0-or-later
// Numbers, times and names as people read them.

// How far the node's clock is ahead of the browser's. All times of the page are by the node's clock.
let ahead_ms = 0;

export function setClock(at) {
  ahead_ms = Date.parse(at) - Date.now();
}

export const now = () => Date.now() + ahead_ms;
export const secondsSince = (at) => (now() - Date.parse(at)) / 1000;

export function formatDuration(seconds) {
  const whole = Math.max(0, Math.round(seconds));
  if (whole < 60) return `${whole} s`;
  if (whole < 600) return `${Math.floor(whole / 60)} min ${whole % 60} s`;
  if (whole < 3600) return `${Math.floor(whole / 60)} min`;
  if (whole < 2 * 86400) return `${Math.floor(whole / 3600)} h ${Math.floor((whole % 3600) / 60)} min`;
  return `${Math.floor(whole / 86400)} days`;
}

const clock = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", year: "numeric", hour: "2-digit", minute: "2-digit" });

export const formatClock = (at) => clock.format(new Date(at));

// The time of day; if it is not today, also the date, and no seconds.
export function formatTime(at) {
  const date = new Date(at);
  if (Number.isNaN(date.getTime())) return at;
  return (date.toDateString() === new Date(now()).toDateString() ? clock : day).format(date);
}

const isUnknown = (value) => value === null || value === undefined;
const grouped = new Intl.NumberFormat("en-GB", { maximumFractionDigits: 0 });

export const formatCount = (number) => (isUnknown(number) ? "–" : grouped.format(number));

export function formatLatency(seconds) {
  if (isUnknown(seconds)) return "–";
  const ms = seconds * 1000;
  if (ms >= 1000) return `${seconds.toPrecision(3)} s`;
  return ms >= 0.1 || !ms ? `${+ms.toPrecision(2)} ms` : `${Math.round(ms * 1000)} µs`;
}

export function formatBytes(bytes) {
  if (isUnknown(bytes)) return "–";
  const power = Math.min(6, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  const value = bytes / 1024 ** power;
  return `${+value.toFixed(power && value < 100 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power]}`;
}

export const formatRate = (bytes) => (isUnknown(bytes) ? "–" : `${formatBytes(bytes)}/s`);
export const pluralize = (number, what, many = `${what}s`) => `${formatCount(number)} ${number === 1 ? what : many}`;
export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

// "n1", or "node 1" without a name.
export const nodeName = (node) => node.name || `node ${node.node}`;

// The first items of a list, and how many follow.
export const someOf = (items, most) => items.slice(0, most).join(", ") + (items.length > most ? ` and ${formatCount(items.length - most)} more` : "");
