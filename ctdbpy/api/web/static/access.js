// SPDX-License-Identifier: GPL-3.0-or-later
// Effective access: who can do what in a share and why, and who would gain or lose by a change.

import { dialog, readFields, renderFields } from "./dialog.js";
import { byId, cardTable, h, note, show, stateLabel, withNodeNames } from "./dom.js";
import { query, session } from "./session.js";

const LEVELS = { yes: "OK", no: "ERROR", unknown: "UNKNOWN" };
const STAND_INS = new Map([["(others)", "all other users"], ["(guests)", "guests"]]);
const PATHS_MAX = 3;

const describeUser = (user) => STAND_INS.get(user) ?? (user.startsWith("@") ? `members of ${user}` : user);
const describePath = (path) => (path === "." ? "the top folder" : `'${path}'`);
const describeRoute = ({ protocol, client }) => [protocol, client && h("small", {}, `from ${client}`)];
const renderWarning = (text) => h("p", { class: "lost" }, h("b", {}, "Warning: "), withNodeNames(text));

// -- the present ----------------------------------------------------------------------------------------

export const accessButton = (share) => session.role === "administer"
  && h("button", { type: "button", "data-key": "share-access", "data-form": "share-access", "data-subject": share, "aria-label": `Access to ${share}` }, "Access…");

export function openAccess(share, suggestNames) {
  const fields = [
    { name: "user", label: "User or @group", suggest: suggestNames },
    { name: "path", label: "Folder or file in the share" },
    { name: "client", label: "Address of the client" },
  ];
  const rows = h("div", { id: "access-rows", "aria-live": "polite" });
  const load = async () => {
    const waiting = note("Checking the access…");
    rows.replaceChildren(waiting);
    const answer = await query("access", { share, ...readFields(fields) });
    // A later question may have replaced this one.
    if (waiting.isConnected) show(rows, answer.error ? h("p", { role: "alert" }, withNodeNames(answer.error)) : renderAccess(answer));
  };
  const button = h("button", { class: "main", "data-sure": "share-access" }, "Show");
  dialog(`Access: ${share}`, [h("div", { class: "filters" }, renderFields(fields), button), rows], [], load);
  byId("ask-cancel").textContent = "Back";
  load();
}

function renderAccess({ rows, warnings }) {
  const verdict = (word, cause) => [stateLabel(LEVELS[word], word), h("small", {}, cause)];
  return [
    warnings.map(renderWarning),
    rows.length > 0 && h("h3", {}, `Who can use ${describePath(rows[0].path)}`),
    cardTable(["Who", "By", "Read", "Write", "Delete"], rows.map((row) => ({
      key: `${row.user} ${row.protocol} ${row.client}`.trim(),
      cells: [describeUser(row.user), describeRoute(row), verdict(row.read, row.read_cause), verdict(row.write, row.write_cause), verdict(row.delete, row.delete_cause)],
    }))),
  ];
}

// -- dry runs -------------------------------------------------------------------------------------------

// One row for each right of a user. As in ctdbctl, files that are made later get one only if no others have.
export function renderChanges({ changes = [], warning }) {
  const rows = new Map();
  for (const change of [...changes.filter((each) => !each.creator), ...changes.filter((each) => each.creator)]) {
    const label = labelChange(change);
    const key = [change.share, change.user, change.protocol, change.client, label.textContent].join(" ");
    if (!rows.has(key)) rows.set(key, [describeUser(change.user), label, change.share, describeRoute(change), describePlaces(change)]);
  }
  return [
    warning && renderWarning(warning),
    rows.size
      ? cardTable(["Who", "Change", "Share", "By", "Where"], [...rows.keys()].sort().map((key) => ({ key, cells: rows.get(key) })))
      : h("p", {}, "Nobody would gain or lose a right."),
  ];
}

function labelChange({ before, after, right }) {
  const isGain = before === "no" || after === "yes";
  if ([before, after].includes("unknown")) return stateLabel("UNKNOWN", `may ${isGain ? "gain" : "lose"} ${right}`);
  return isGain ? stateLabel("OK", `gains ${right}`) : stateLabel("ERROR", `loses ${right}`);
}

function describePlaces({ paths, count, creator }) {
  const first = paths.slice(0, PATHS_MAX).map(describePath).join(", ");
  const places = count > PATHS_MAX ? `${first} and ${count - PATHS_MAX} more` : first;
  return creator ? `files made later in ${places}` : places;
}
