// SPDX-License-Identifier: GPL-3.0-or-later
// What protects the data: whether a lost node can be fenced, and whether the databases are healthy.

import { byId, isCluster, pluralize, h, timeElement, withNodeNames, nodeName, show } from "./dom.js";

const table = (label, titles, rows) =>
  h("div", { class: "wide", tabindex: "0", role: "group", "aria-label": label },
    h("table", {}, h("thead", {}, h("tr", {}, titles.map((title) => h("th", { scope: "col" }, title)))), h("tbody", {}, rows)));

const state = (isGood, words) => h("span", { class: `state ${isGood ? "OK" : "ERROR"}` }, `${isGood ? "✓" : "✕"} ${words}`);

export function showFences({ devices, watchdogs }) {
  const row = (node, ...cells) => h("tr", {}, h("th", { scope: "row" }, nodeName(node)), cells.map((cell) => h("td", {}, cell)));
  const deviceState = (device) =>
    device.error ? state(false, withNodeNames(device.error)) : device.state === "unknown" ? "cannot be asked" : state(true, `answers: power is ${device.state}`);
  show(byId("fence-list"), devices.length || watchdogs.length
    ? table("Fence devices", ["Node", "Device", "State", "Asked"], [
      devices.map((device) => row(device, device.device, deviceState(device), timeElement(device.at))),
      watchdogs.map((watchdog) => row(watchdog, "watchdog", `resets the node after ${watchdog.seconds} s`, "")),
    ])
    : h("p", { class: "note" }, "No node reports a fence device or a watchdog, so nothing fences a node that hangs."));
}

export function showDatabases({ databases }) {
  const damaged = databases.filter((each) => each.health !== "OK").length;
  show(byId("database-list"), databases.length
    ? h("details", { "data-key": `damaged ${damaged}`, open: damaged > 0 },
      h("summary", {}, `${pluralize(databases.length, "database")}${isCluster() ? " on this node" : ""}: `, state(!damaged, damaged ? `${damaged} unhealthy` : "healthy")),
      table("Databases", ["Name", "Kind", "Health"], databases.map((each) =>
        h("tr", {}, h("th", { scope: "row" }, each.name), h("td", {}, [each.kind, ...each.modes].join(", ")), h("td", {}, state(each.health === "OK", each.health))))))
    : h("p", { class: "note" }, "No database is attached."));
}
