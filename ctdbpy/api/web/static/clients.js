// SPDX-License-Identifier: GPL-3.0-or-later
// Who is connected, which files are open, why one is locked, and closing it by force.

import { openForm } from "./actions.js";
import { dialog, loadDialog } from "./dialog.js";
import { byId, cardTable, formatBytes, formatClock, h, isCluster, nodeName, note, now, pluralize, show, timeElement, withNodeNames } from "./dom.js";
import { actionOf, query } from "./session.js";

const UNFOLDED_MAX = 8;

let answer = null;

export function setClients(found) {
  answer = found;
}

const formatRate = (bytes) => (bytes === null ? "–" : `${formatBytes(bytes)}/s`);
const rates = (row) => [row.read_bytes_per_s, row.write_bytes_per_s].map(formatRate);
const onNode = (row) => (isCluster() ? ` on ${nodeName(row)}` : "");
const warnings = (found) => found.warnings.map((each) => h("p", { class: "state WARNING" }, withNodeNames(each)));

// The tile of the overview.
export function load() {
  if (!answer) return { value: "…" };
  const problem = withNodeNames(answer.error ?? answer.warnings[0]);
  if (problem && !answer.total) return { value: "Unknown", detail: problem };
  const total = answer.nodes.reduce((sum, each) => sum + each.read_bytes_per_s + each.write_bytes_per_s, 0);
  const busiest = total ? `; the busiest is ${answer.clients[0].user || answer.clients[0].client}` : "";
  return { value: formatRate(total), detail: problem ?? pluralize(answer.total, "client") + busiest };
}

export function showClients() {
  if (!answer || answer.error) return show(byId("client-list"), note(withNodeNames(answer?.error) ?? "Asking for the clients…"));
  const filter = byId("client-filter").value.trim().toLowerCase();
  const rows = answer.clients
    .filter((each) => [each.user, each.client, nodeName(each), ...each.shares].join("\n").toLowerCase().includes(filter))
    .map((each) => ({ cells: [each.user || "–", ...rates(each), each.client, each.shares.join(", "), [nodeName(each), each.address && ` (${each.address}${each.is_forwarded ? ", forwarded" : ""})`], each.protocol, each.since_at && timeElement(each.since_at)] }));
  const more = rows.splice(UNFOLDED_MAX);
  const titles = ["User", "Reads", "Writes", "From", "Shares", "Node", "Protocol", "Since"];
  show(byId("client-list"),
    warnings(answer),
    rows.length > 0 && cardTable(titles, rows),
    more.length > 0 && h("details", { "data-key": "more" }, h("summary", {}, `${more.length} more`), cardTable(titles, more)),
    isCluster() && answer.nodes.map((each) => note(h("b", {}, nodeName(each)), `: ${pluralize(each.connections, "connection")}, reads ${rates(each).join(", writes ")}`)),
    note(rows.length || answer.warnings.length ? "As of " : "No client found at ", timeElement(answer.at), ".",
      answer.total > answer.clients.length && ` This list has ${answer.clients.length} of ${answer.total}; 'ctdbctl clients' searches all.`));
}

// -- files: only on request, because the answer needs a traverse of locking.tdb ---------------------------

const lockOf = (file) => [file.denies && `denies ${file.denies}`, file.locks && pluralize(file.locks, "byte-range lock")].filter(Boolean).join(", ");

async function searchFiles() {
  const waiting = note("Asking for the files…");
  byId("file-list").replaceChildren(waiting);
  const found = await query("files", { path: byId("file-path").value.trim() });
  // A newer search has begun.
  if (!waiting.isConnected) return;
  if (found.error) return show(byId("file-list"), note(withNodeNames(found.error)));
  show(byId("file-list"),
    warnings(found),
    found.total > 0 && cardTable(["File", "User", "Access", "Lock", "Since", ""], found.files.map((file) => ({ cells: [
      [file.path.split("/").at(-1), h("small", {}, file.path)],
      [file.user, h("small", {}, file.client ? `${file.client}${onNode(file)}` : "disconnected")],
      file.access,
      lockOf(file) || "none",
      file.opened_at && timeElement(file.opened_at),
      h("button", { type: "button", "data-file": file.path }, lockOf(file) ? "Why locked…" : "Details…"),
    ] }))),
    note(`${pluralize(found.total, "open file")} at ${formatClock(now())}.`, found.total > found.files.length && ` These are the first ${found.files.length}.`),
    found.nfs_clients.length > 0 && cardTable(["NFS client", "Opens", "Locks", "Files", ""], found.nfs_clients.map(nfsRow)));
}

function nfsRow(each) {
  const free = () => openForm("free-locks", { subject: each.client, values: { client: each.client }, onDone: searchFiles });
  return { cells: [
    [each.client, h("small", {}, `NFSv${each.version}${onNode(each)}`)],
    `${each.opens ?? "unknown"}`,
    `${each.locks ?? "unknown"}`,
    each.files.join(", ") || "the server does not tell",
    actionOf("free-locks") && Object.assign(h("button", { type: "button" }, "Free locks…"), { onclick: free }),
  ] };
}

export async function explainFile(path) {
  const why = await loadDialog(path, query("why-file", { path }));
  if (!why) return;
  const closeButton = (words, handles) => Object.assign(h("button", { type: "button", "data-close": true }, words), { onclick: () => closeFile(path, handles) });
  dialog(path, [h("ul", { class: "changes" }, why.because.map((each) => h("li", {}, each)))], actionOf("close") ? [
    ...why.files.filter((file) => file.client).slice(0, UNFOLDED_MAX).map((file) => closeButton(`Close for ${file.user} at ${file.client}…`, [file.handle])),
    ...(why.total > 1 ? [closeButton("Close for all…", [])] : []),
  ] : []);
}

// Closes only the handles that the question has named.
async function closeFile(path, handles) {
  const plan = await loadDialog(path, query("plan-close", { path, handles }));
  if (plan) openForm("close", { subject: path, question: plan.question, values: { path: plan.path, handles: plan.handles }, onDone: searchFiles });
}

byId("client-filter").addEventListener("input", showClients);
byId("file-search").addEventListener("submit", (event) => {
  event.preventDefault();
  searchFiles();
});
