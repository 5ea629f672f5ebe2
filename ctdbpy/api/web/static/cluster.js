// SPDX-License-Identifier: GPL-3.0-or-later
// The verdict, what to repair, and the nodes with their addresses.

import { formatCompact, byId, pluralize, h, formatLatency, timeElement, withNodeNames, nodeName, formatReason, show, formatDuration } from "./dom.js";
import { session } from "./session.js";

const MARKS = { OK: "✓", WARNING: "!", ERROR: "✕" };
// This many addresses of a node are shown at once: fewer if there are many nodes.
const addressesMax = (nodes) => (nodes.length > 6 ? 3 : 8);

// The actions that bring a node back, by the cause of a finding.
const RESUME_ACTIONS = { node_stopped: "resume", node_disabled: "resume", node_banned: "resume" };

export const mayAct = () => session.role !== "view";

export function showVerdict(status) {
  const { level, text } = status.verdict;
  const nodes = new Map(status.nodes.map((node) => [node.node, node]));
  const words = withNodeNames(text.replace(/^\w+: /, ""));
  show(
    byId("verdict"),
    h("h1", { class: level },
      h("span", { class: "mark", "aria-hidden": "true" }, MARKS[level]),
      h("span", {}, h("b", {}, level), " ", words, h("small", {}, summary(status)))),
  );
  document.title = `${MARKS[level]} ${level}: ${pluralize(status.nodes.length, "node")}`;
  show(
    byId("findings"),
    status.verdict.findings.map((finding, index) =>
      h("article", { class: `finding ${finding.level}`, "data-key": `${finding.cause} ${finding.text}` },
        index ? h("p", {}, withNodeNames(finding.text)) : null,
        finding.repair ? h("p", {}, h("b", {}, "Repair: "), withNodeNames(finding.repair)) : null,
        mayAct() && RESUME_ACTIONS[finding.cause] && nodes.has(finding.node)
          ? h("button", { type: "button", "data-act": RESUME_ACTIONS[finding.cause], "data-node": finding.node },
              `Resume ${nodeName(nodes.get(finding.node))}`)
          : null)),
  );
}

export function showNodes(status, figures) {
  const lost = status.unserved_addresses;
  show(
    byId("node-list"),
    lost.length
      ? h("div", { class: "lost", "data-key": "lost" },
          h("p", {}, h("b", {}, `Served by no node: ${pluralize(lost.length, "address", "addresses")}`)),
          addressList(lost, "lost", 8))
      : null,
    h("table", { class: "nodes", "data-key": "nodes" },
      h("thead", {}, h("tr", {}, ["Node", "State", "Public addresses", "Clients", "Calls", "Latency", ""]
        .map((title) => h("th", { scope: "col" }, title)))),
      h("tbody", {}, status.nodes.map((node) => nodeRow(node, figures?.[node.node], status)))),
  );
  show(byId("facts"),
    mayAct()
      ? h("p", { class: "more", "data-key": "all" },
          status.nodes.some((node) => node.addresses.length) && h("button", { type: "button", "data-all": "distribute" }, "Distribute addresses…"),
          h("button", { type: "button", "data-all": "recover" }, "Run a recovery…"))
      : null,
    renderQualification(status.qualification),
    status.quorum ? h("p", { class: "note" }, `To serve, nodes need ${withNodeNames(status.quorum.needed)}. `, withNodeNames(status.quorum.waits) ?? "") : null,
    status.notes.filter((note) => note !== status.qualification?.text).map((note) => h("p", { class: "note" }, `Note: ${withNodeNames(note)}.`)));
}

// Whether file system, nodes and network have passed the tests, and what is different since then.
function renderQualification(report) {
  if (!report) return h("p", { class: "note" }, "Never qualified: on a node, 'ctdbctl qualify PATH' tests whether file system, nodes and network can carry a cluster.");
  const level = report.verdict === "not qualified" ? "ERROR" : report.changes.length || report.verdict !== "qualified" ? "WARNING" : "OK";
  const words = report.verdict === "qualified" ? "was qualified" : `is ${report.verdict}`;
  return h("div", { class: "note", "data-key": "qualified" },
    h("p", {}, h("span", { class: `state ${level}` }, `${MARKS[level]} ${report.path} ${words}`), " ", timeElement(report.tested_at),
      report.verdict === "qualified" ? "" : "; on this node, 'ctdbctl qualify --last' says why",
      report.changes.length ? `. ${pluralize(report.changes.length, "thing")} changed since then, so test again:` : null),
    report.changes.length ? h("ul", { class: "changes" }, report.changes.map((each) => h("li", {}, withNodeNames(each)))) : null);
}

// A one-line summary of the service, shown below the verdict.
function summary(status) {
  const healthy = status.nodes.filter((node) => /^(OK|PARTIALLYONLINE)$/.test(node.state)).length;
  const lost = status.unserved_addresses.length;
  const all = lost + status.nodes.reduce((sum, node) => sum + node.addresses.length, 0);
  const leader = status.nodes.find((node) => node.is_leader);
  return [
    `${healthy} of ${pluralize(status.nodes.length, "node")} healthy`,
    all ? `${all - lost} of ${pluralize(all, "public address", "public addresses")} served` : "no public addresses",
    leader ? `${nodeName(leader)} leads` : "no node leads",
    status.recovery_mode === "NORMAL" ? "no recovery runs" : "a recovery runs",
  ].join(" · ");
}

// A node's state as a label, with its severity and reason.
function stateOf(node, findings) {
  const own = (cause) => findings.find((finding) => finding.cause === cause && finding.node === node.node);
  const flags = node.state.split("|");
  if (flags.includes("DISCONNECTED")) return { words: "disconnected", level: "ERROR", why: node.reason };
  const suspended = own("node_suspended");
  if (suspended) return { words: "suspended", level: "ERROR", why: suspended.text.replace(/^.*? is suspended: /, "") };
  if (flags[0] === "PARTIALLYONLINE") return { words: "healthy, an interface has no link", level: "WARNING" };
  if (flags[0] !== "OK") {
    const isBad = flags.includes("UNHEALTHY") || flags.includes("BANNED");
    return { words: flags.join(", ").toLowerCase(), level: isBad ? "ERROR" : "WARNING", why: node.reason };
  }
  const warning = own("trouble");
  return warning ? { words: "healthy, with a problem", level: "WARNING", why: warning.text.replace(/^nodes? \d+: /, "") } : { words: "healthy", level: "OK" };
}

function nodeRow(node, figures, status) {
  const state = stateOf(node, status.verdict.findings);
  const isOut = /STOPPED|DISABLED|BANNED/.test(node.state) && !node.state.includes("DISCONNECTED");
  return h("tr", { "data-key": `node ${node.node}`, class: state.level },
    h("th", { scope: "row" },
      h("button", { type: "button", class: "name", "data-about": node.node, title: "Why it is in its state, and more" }, nodeName(node)),
      node.is_leader ? h("span", { class: "badge", title: "It runs recoveries and distributes the addresses" }, "leader") : null,
      h("small", { title: node.profile?.version ? `release ${node.profile.version}` : null }, node.name ? `node ${node.node}, ` : "", node.address)),
    h("td", { "data-title": "State" },
      h("span", { class: `state ${state.level}`, title: node.state },
        h("span", { "aria-hidden": "true" }, `${MARKS[state.level]} `), state.words),
      node.since_at ? h("small", {}, " since ", timeElement(node.since_at)) : null,
      node.taken_back_s ? h("small", {}, `, ban ends in ${formatDuration(node.taken_back_s)}`) : null,
      state.why ? h("p", { class: "why" }, formatReason(state.why)) : null),
    h("td", { "data-title": "Public addresses" }, node.addresses.length ? addressList(node.addresses, node.node, addressesMax(status.nodes)) : h("small", {}, "none")),
    h("td", { "data-title": "Clients", class: "number", title: "Connections to its public addresses" }, formatCompact(figures?.clients)),
    h("td", { "data-title": "Calls", class: "number", title: "Calls for records, each second" }, figures?.calls === undefined ? "–" : `${formatCompact(figures.calls)}/s`),
    h("td", { "data-title": "Latency", class: "number", title: "How long a call takes, on average" }, formatLatency(figures?.latency_s)),
    h("td", { class: "acts" },
      !mayAct() || (node.state.includes("DISCONNECTED") && session.role !== "administer") ? null
        : [
          isOut && h("button", { type: "button", "data-key": "resume", "data-act": "resume", "data-node": node.node, "aria-label": `Resume ${nodeName(node)}` }, "Resume"), " ",
          h("button", { type: "button", "data-key": "menu", "data-menu": node.node, "aria-label": `Actions for ${nodeName(node)}` }, "Actions…")]));
}

function addressList(addresses, key, limit) {
  const row = (address) =>
    h("li", { "data-key": address },
      h("button", { type: "button", class: "address", "data-address": address, title: "Why it is there, and moving it" }, address));
  const more = addresses.slice(limit);
  return [
    h("ul", { class: "addresses", "data-key": `some ${key}` }, addresses.slice(0, limit).map(row)),
    more.length
      ? h("details", { "data-key": `more ${key}` }, h("summary", {}, `${more.length} more`), h("ul", { class: "addresses" }, more.map(row)))
      : null,
  ];
}
