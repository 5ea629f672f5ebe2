// SPDX-License-Identifier: GPL-3.0-or-later
// Effective access: who can do what in a share and why, and who would gain or lose by a change.

import { h } from "../dom.js";
import { capitalize } from "../format.js";
import { redraw, watch } from "../store.js";
import { loaded, marked, small, warning } from "./elements.js";
import { list, table } from "./list.js";

const LEVELS = { yes: "OK", no: "ERROR", unknown: "UNKNOWN" };
const STAND_INS = new Map([["(others)", "all other users"], ["(guests)", "guests"]]);
const FILTERS = [["user", "User or @group"], ["path", "Folder or file in the share"], ["client", "Address of the client"]];
const PATHS_MAX = 3;

const describeUser = (user) => STAND_INS.get(user) ?? (user.startsWith("@") ? `members of ${user}` : user);
const describePath = (path) => (path === "." ? "the top folder" : `'${path}'`);
const routeColumn = { title: "By", value: (row) => row.protocol, cell: (row) => [row.protocol, small(row.client && `from ${row.client}`)] };

// -- the present ----------------------------------------------------------------------------------------

// By share: the entries of the filters.
const filters = new Map();

export function renderAccess(share) {
  const ask = (event) => {
    event.preventDefault();
    filters.set(share, Object.fromEntries(FILTERS.map(([name]) => [name, event.target.elements[name].value.trim()])));
    redraw();
  };
  const rightColumn = (title, right) => ({ title, value: (row) => row[right], cell: (row) => [marked(LEVELS[row[right]], row[right]), small(row[`${right}_cause`])] });
  return [
    h("form", { class: "filters", "data-key": "filters", onsubmit: ask },
      FILTERS.map(([name, label]) => h("label", {}, label, h("input", { name, id: `access-${name}`, value: filters.get(share)?.[name], autocomplete: "off" }))),
      h("button", {}, "Show")),
    loaded(watch("access", { share, ...filters.get(share) }, 300), ({ rows }) => [
      rows.length > 0 && h("h3", {}, `Who can use ${describePath(rows[0].path)}`),
      list(`access ${share}`, {
        rows,
        what: "users",
        empty: "Nobody.",
        key: (row) => `${row.user} ${row.protocol} ${row.client}`.trim(),
        columns: [{ title: "Who", value: (row) => describeUser(row.user) }, routeColumn, rightColumn("Read", "read"), rightColumn("Write", "write"), rightColumn("Delete", "delete")],
      }),
    ]),
  ];
}

// -- dry runs -------------------------------------------------------------------------------------------

const keyOf = (change) => [change.share, change.user, change.protocol, change.client, labelChange(change).textContent].join(" ");

// One row for each right of a user. As in ctdbctl, files that are made later get one only if no others have.
export function renderChanges({ changes = [], warning: text, done }) {
  const groups = Map.groupBy(changes, keyOf);
  const rows = [...groups.keys()].sort().map((key) => groups.get(key).find((each) => !each.creator) ?? groups.get(key)[0]);
  const columns = [
    { title: "Who", value: (row) => describeUser(row.user) },
    { title: "Change", value: labelChange },
    { title: "Share", value: (row) => row.share },
    routeColumn,
    { title: "Where", value: describePlaces },
  ];
  return [text && warning(text), h("p", {}, `${capitalize(done)}.`), rows.length > 0 && table({ rows, key: keyOf, columns })];
}

function labelChange({ before, after, right }) {
  const isGain = before === "no" || after === "yes";
  if ([before, after].includes("unknown")) return marked("UNKNOWN", `may ${isGain ? "gain" : "lose"} ${right}`);
  return isGain ? marked("OK", `gains ${right}`) : marked("ERROR", `loses ${right}`);
}

function describePlaces({ paths, count, creator }) {
  const first = paths.slice(0, PATHS_MAX).map(describePath).join(", ");
  const places = count > PATHS_MAX ? `${first} and ${count - PATHS_MAX} more` : first;
  return creator ? `files made later in ${places}` : places;
}
