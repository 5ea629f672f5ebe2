// SPDX-License-Identifier: GPL-3.0-or-later
// The result and output of the last `monitor` event on each node.

import { byId, h, timeElement, nodeName, show } from "./dom.js";

const MARKS = { OK: "✓", DISABLED: "–", TROUBLE: "!" };
const levelOf = (status) => ({ OK: "OK", DISABLED: "", TROUBLE: "WARNING" })[status] ?? "ERROR";

// A script can report a problem without failing.
const withTrouble = (script) => (script.status === "OK" && /^TROUBLE: /m.test(script.output) ? { ...script, status: "TROUBLE" } : script);

// results: for each node that has answered { node, scripts: [{ script, status, seconds, began_at, output }] }.
export function showScripts(results, nodes) {
  const runs = results.map((run) => ({ ...run, scripts: run.scripts.map(withTrouble) }));
  const names = [...new Set(runs.flatMap((run) => run.scripts.map((each) => each.script)))].sort();
  const find = (run, name) => run.scripts.find((each) => each.script === name);
  const nameOf = (run) => nodeName(nodes.find((node) => node.node === run.node) ?? run);
  if (!names.length) {
    show(byId("script-list"), h("p", { class: "note" }, "No event script is enabled, so no service is watched."));
    return;
  }
  show(byId("script-list"),
    h("div", { class: "wide", tabindex: "0", role: "group", "aria-label": "Results of event scripts" },
      h("table", { class: "scripts" },
        h("thead", {}, h("tr", {}, h("th", { scope: "col" }, "Script"), runs.map((run) => h("th", { scope: "col" }, nameOf(run))))),
        h("tbody", {}, names.map((name) =>
          h("tr", { "data-key": name }, h("th", { scope: "row" }, name), runs.map((run) => {
            const each = find(run, name);
            return h("td", { class: each && levelOf(each.status) },
              each ? `${MARKS[each.status] ?? "✕"} ${each.status}` : "",
              each && each.status !== "DISABLED" ? h("small", {}, ` ${each.seconds} s`) : null);
          })))),
        h("tfoot", {}, h("tr", {}, h("th", { scope: "row" }, "Last run"), runs.map((run) => h("td", {}, run.scripts.length ? timeElement(run.scripts[0].began_at) : "–")))))),
    runs.flatMap((run) => run.scripts.filter((each) => each.output && each.status !== "DISABLED").map((each) =>
      h("details", { "data-key": `said ${run.node} ${each.script} ${each.status}`, class: levelOf(each.status), open: each.status !== "OK" },
        h("summary", {}, `${each.script} on ${nameOf(run)} said`),
        h("pre", { tabindex: "0" }, each.output)))));
}
