// SPDX-License-Identifier: GPL-3.0-or-later
// The audit trail: which administrator has changed what.

import { byId, cardTable, h, note, show, timeElement } from "./dom.js";

const UNFOLDED_MAX = 5;
const COLUMNS = ["Time", "Node", "Change"];

// The newest first. Null until the server has read them.
let events = null;

export function setChanges(data) {
  events = [...data.events].reverse();
}

export function showChanges() {
  if (!events) return show(byId("change-list"), note("Asking for the changes…"));
  const rows = events.map((event) => ({
    key: `change ${event.at} ${event.change.entry}`,
    cells: [timeElement(event.at), event.name ?? `node ${event.node}`, event.text],
  }));
  const older = rows.splice(UNFOLDED_MAX);
  show(byId("change-list"),
    rows.length ? cardTable(COLUMNS, rows) : note("No change is recorded yet."),
    older.length > 0 && h("details", { "data-key": "older" }, h("summary", {}, `${older.length} earlier`), cardTable(COLUMNS, older)));
}
