// SPDX-License-Identifier: GPL-3.0-or-later
// What watches the nodes and protects the data: event scripts, fence devices and databases.

import { h } from "../dom.js";
import { formatCount, formatLatency, nodeName, now } from "../format.js";
import { chart } from "../parts/chart.js";
import { card, loaded, note, small, stateLabel, time } from "../parts/elements.js";
import { list, table } from "../parts/list.js";
import { isCluster, state, watch } from "../store.js";

// The daemons keep the counters of so many seconds.
const HISTORY_MS = 100_000;

export const renderChecks = () => [
  card("scripts", "Event scripts", [], loaded(watch("scripts", {}, 5), scriptList)),
  isCluster() && card("fences", "Fencing", [], loaded(watch("fences", {}, 10), fenceTable)),
];

function levelOf({ status, output }) {
  // A script can report a problem without failing.
  if (status === "OK") return /^TROUBLE: /m.test(output) ? "WARNING" : "OK";
  return status === "DISABLED" ? "" : "ERROR";
}

const wordsOf = (run) => (levelOf(run) === "WARNING" ? "reports a problem" : run.status.toLowerCase().replace(/^ok$/, "passed"));

function scriptList({ runs }) {
  const rows = runs.flatMap(({ node, name, scripts }) => scripts.map((each) => ({ ...each, node, name })));
  const rank = (run) => ["ERROR", "WARNING", "OK", ""].indexOf(levelOf(run));
  return list("scripts", {
    rows: rows.sort((a, b) => rank(a) - rank(b)),
    what: "scripts",
    empty: "No event script is enabled, so no service is watched.",
    key: (run) => `${run.script} ${run.node}`,
    columns: [
      { title: "Script", value: (run) => run.script },
      isCluster() && { title: "Node", value: nodeName },
      { title: "Last check", value: wordsOf, cell: (run) => [stateLabel(levelOf(run), wordsOf(run)), small(time(run.began_at), `, ${formatLatency(run.seconds)}`)] },
      { title: "Output", value: (run) => run.output, cell: (run) => run.output && h("pre", {}, run.output) },
    ],
  });
}

function fenceTable({ devices, watchdogs }) {
  const stateOf = (device) => {
    if (device.error) return stateLabel("ERROR", device.error);
    if (device.warning) return stateLabel("WARNING", device.warning);
    return device.state === "unknown" ? "cannot be asked" : stateLabel("OK", `answers: power is ${device.state}`);
  };
  const rows = [
    ...devices.map((each) => ({ ...each, words: [stateOf(each), small(time(each.at))] })),
    ...watchdogs.map((each) => ({ ...each, device: "watchdog", words: `resets the node after ${each.seconds} s` })),
  ];
  if (!rows.length) return note("No node reports a fence device or a watchdog, so nothing fences a node that hangs.");
  return table({
    rows,
    key: (each) => `${each.node} ${each.device}`,
    columns: [{ title: "Node", value: nodeName }, { title: "Device", value: (each) => each.device }, { title: "State", value: (each) => each.words }],
  });
}

export const renderDatabases = () => [
  isCluster() && renderLoad(),
  card("list", isCluster() ? "Databases on this node" : "Databases", [], loaded(watch("databases", {}, 10), ({ databases }) => list("databases", {
    rows: databases,
    what: "databases",
    empty: "No database is attached.",
    key: (each) => each.name,
    columns: [
      { title: "Name", value: (each) => each.name },
      { title: "Kind", value: (each) => [each.kind, ...each.modes].join(", ") },
      { title: "Health", value: (each) => each.health, cell: (each) => (each.health === "OK" ? stateLabel("OK", "healthy") : stateLabel("ERROR", each.health)) },
    ],
  }))),
];

function renderLoad() {
  const { data, isCurrent } = watch("load", {}, 2);
  const perSecond = (value) => `${formatCount(value)}/s`;
  const graph = (title, field, format) => chart(title, {
    samples: data?.samples ?? [],
    lines: state.status.nodes.map((node) => ({ name: nodeName(node), value: (sample) => sample.nodes[node.node]?.[field] })),
    format,
    isCurrent,
    step_s: 1,
    begin_ms: now() - HISTORY_MS,
    end_ms: now(),
  });
  return h("div", { class: "charts", "data-key": "charts" },
    graph("Calls for records", "calls", perSecond), graph("Records that arrive", "moves", perSecond), graph("Time of a call", "latency_s", formatLatency));
}
