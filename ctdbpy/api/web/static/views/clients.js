// SPDX-License-Identifier: GPL-3.0-or-later
// Who is connected, and which files are open.

import { h } from "../dom.js";
import { formatCount, formatRate, nodeName, pluralize } from "../format.js";
import { fileItems, nfsClientItems } from "../forms/files.js";
import { card, heading, loaded, note, small, tabs, time } from "../parts/elements.js";
import { list, table } from "../parts/list.js";
import { isCluster, redraw, watch } from "../store.js";

const CLIENTS_MAX = 5000;
const FILES_MAX = 1000;

export function renderClients(part = "clients") {
  return [
    heading("Clients"),
    tabs(part, [["Connections", "clients"], ["Open files", "clients", "files"]]),
    part === "files" ? renderFiles() : renderConnections(),
  ];
}

const renderConnections = () => h("section", { class: "card", id: "list", "data-key": "list" },
  loaded(watch("clients", { busiest: true, limit: CLIENTS_MAX }, 10), ({ clients, total }) => clientList("clients", clients, total)));

const rateColumn = (title, field) => ({ title, isNumber: true, value: (each) => each[field], cell: (each) => formatRate(each[field]) });
const nodeColumn = (cell) => isCluster() && { title: "Node", value: (row) => (row.node === null ? "–" : nodeName(row)), cell };

export const clientList = (id, rows, total) => [
  list(id, {
    rows,
    what: "clients",
    empty: "No client was found.",
    key: (each) => `${each.node} ${each.client} ${each.client_port} ${each.user}`,
    columns: [
      { title: "From", value: (each) => each.client },
      { title: "User", value: (each) => each.user },
      { title: "Shares", value: (each) => each.shares.join(", ") },
      { title: "Protocol", value: (each) => each.protocol },
      nodeColumn((each) => [nodeName(each), small(each.address, each.is_forwarded && ", forwarded")]),
      rateColumn("Reads", "read_bytes_per_s"),
      rateColumn("Writes", "write_bytes_per_s"),
      { title: "Since", value: (each) => each.since_at, cell: (each) => time(each.since_at) },
    ],
  }),
  total > rows.length && note(`This list has ${formatCount(rows.length)} of ${formatCount(total)} connections.`),
];

// -- open files -----------------------------------------------------------------------------------------------

// The nodes look only for files with this text in their path. It is needed if there are more than the list takes.
let pathPart = "";

const lockOf = (file) => [file.denies && `denies ${file.denies}`, file.locks && pluralize(file.locks, "byte-range lock")].filter(Boolean).join(", ");

function renderFiles() {
  // The answer needs a traverse of locking.tdb, so it is not asked for often.
  const found = watch("files", { path: pathPart, limit: FILES_MAX }, 20);
  const narrow = (event) => {
    event.preventDefault();
    pathPart = event.target.elements.path.value.trim();
    redraw();
  };
  const isCut = found.data?.total > found.data?.files.length;
  return [
    card("list", "SMB", [],
      (isCut || pathPart) && h("form", { class: "filters", "data-key": "narrow", onsubmit: narrow },
        h("label", {}, h("span", {}, isCut && `These are the first ${formatCount(FILES_MAX)} of ${formatCount(found.data.total)}. `, "Ask the nodes for paths with"), h("input", { name: "path", value: pathPart })),
        h("button", {}, "Ask")),
      loaded(found, fileList)),
    found.data?.nfs_clients.length > 0 && card("nfs", "NFS", [], nfsList(found.data.nfs_clients)),
    isCluster() && card("contested", "Files and records that nodes compete for", [], loaded(watch("contested", {}, 3), contestedTable)),
  ];
}

const fileList = ({ files }) => list("files", {
  rows: files,
  what: "open files",
  empty: "No open file was found.",
  key: (file) => `${file.path} (${file.handle})`,
  menu: fileItems,
  columns: [
    { title: "File", value: (file) => file.path, cell: (file) => [file.path.split("/").at(-1), small(file.path)] },
    { title: "User", value: (file) => file.user },
    { title: "From", value: (file) => file.client ?? "disconnected" },
    nodeColumn(),
    { title: "Access", value: (file) => file.access },
    { title: "Lock", value: (file) => lockOf(file) || "none" },
    { title: "Since", value: (file) => file.opened_at, cell: (file) => time(file.opened_at) },
  ],
});

const nfsList = (rows) => list("nfs clients", {
  rows,
  what: "NFS clients",
  key: (each) => `${each.client} on ${nodeName(each)}, NFSv${each.version}`,
  menu: nfsClientItems,
  columns: [
    { title: "From", value: (each) => each.client, cell: (each) => [each.client, small(`NFSv${each.version}`)] },
    nodeColumn(),
    { title: "Opens", isNumber: true, value: (each) => each.opens, cell: (each) => each.opens ?? "unknown" },
    { title: "Locks", isNumber: true, value: (each) => each.locks, cell: (each) => each.locks ?? "unknown" },
    { title: "Files", value: (each) => each.files.join(", ") || "the server does not tell" },
  ],
});

const contestedTable = ({ records }) => (records.length ? table({
  rows: records,
  key: (each) => `${each.database} ${each.key}`,
  columns: [
    { title: "File or record", value: (each) => each.about ?? each.key },
    { title: "Database", value: (each) => each.database },
    { title: "Moves in its busiest second", isNumber: true, value: (each) => formatCount(each.hops) },
  ],
}) : note("None at the moment."));
