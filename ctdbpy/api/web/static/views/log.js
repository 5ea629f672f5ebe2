// SPDX-License-Identifier: GPL-3.0-or-later
// A node's log, the newest line first.

import { h } from "../dom.js";
import { nodeName } from "../format.js";
import { loaded, note, time } from "../parts/elements.js";
import { isCluster, redraw, state, watch } from "../store.js";

const SOURCES = [["Daemon and agent", "daemon"], ["API and web UI", "api"], ["Samba", "samba"], ["Winbind", "winbind"]];
const LEVELS = [["All levels", ""], ["Warnings and errors", "WARNING"], ["Errors", "ERROR"]];
const COUNTS = [["200 lines", "200"], ["1,000 lines", "1000"]];

let chosen = { source: "daemon", level: "", lines: "200", text: "" };
// The number in the URL for which `chosen.node` was set.
let linkedNode = null;

export function renderLog(number) {
  if (number !== linkedNode) [linkedNode, chosen.node] = [number, number ?? String(state.status.this_node)];
  const choose = (event) => {
    event.preventDefault();
    chosen = { ...chosen, ...Object.fromEntries(new FormData(event.currentTarget)) };
    redraw();
  };
  const select = (name, label, choices) => h("label", {}, label,
    h("select", { name, id: `log-${name}` }, choices.map(([words, value]) => h("option", { value, selected: value === chosen[name] }, words))));
  const found = watch("log", { ...chosen, node: Number(chosen.node), lines: Number(chosen.lines) }, 5);
  return [
    h("form", { class: "filters", "data-key": "filters", onchange: choose, onsubmit: choose },
      isCluster() && select("node", "Node", state.status.nodes.map((node) => [nodeName(node), String(node.node)])),
      select("source", "Program", SOURCES),
      select("level", "Level", LEVELS),
      select("lines", "Length", COUNTS),
      h("label", {}, "With the text", h("input", { type: "search", name: "text", id: "log-text", value: chosen.text })),
      h("button", {}, "Search")),
    loaded(found, renderLines),
  ];
}

const renderLines = ({ lines, location }) => [
  note(`From ${location}, the newest first.`),
  lines.length ? h("ol", { class: "log" }, lines.toReversed().map(renderLine)) : h("p", { class: "empty" }, "No line matches."),
];

const renderLine = ({ at, level, text }) => h("li", {}, h("span", {}, time(at)), h("span", { class: `state ${level}` }, level), h("span", {}, text));
