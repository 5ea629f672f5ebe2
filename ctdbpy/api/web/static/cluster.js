// SPDX-License-Identifier: GPL-3.0-or-later
// The verdict, what to repair, and the nodes with their addresses.

import { MARKS, stateLabel, now, formatCompact, byId, isCluster, pluralize, h, timeElement, withNodeNames, nodeName, show, formatDuration } from "./dom.js";
import { session } from "./session.js";

// This many addresses of a node are shown at once: fewer if there are many nodes.
const addressesMax = (nodes) => (nodes.length > 6 ? 3 : 8);

// The actions that bring a node back, by the cause of a finding.
const RESUME_ACTIONS = { node_stopped: "resume", node_disabled: "resume", node_banned: "resume", maintenance: "resume" };

export const mayAct = () => session.role !== "view";

const headline = (verdict) => withNodeNames(verdict.text.slice(`${verdict.level}: `.length));
const age = (at) => (at ? h("small", { title: at }, ` for ${formatDuration((now() - Date.parse(at)) / 1000)}`) : null);

export function showTitle(verdict) {
  document.title = `${MARKS[verdict.level]} ${verdict.level}: ${headline(verdict)}`;
}

export function showVerdict(status) {
  const { level } = status.verdict;
  const nodes = new Map(status.nodes.map((node) => [node.node, node]));
  show(
    byId("verdict"),
    h("h1", { class: level },
      h("span", { class: "mark", "aria-hidden": "true" }, MARKS[level]),
      h("span", {}, h("b", {}, level), " ", headline(status.verdict), level !== "OK" && isCluster() && h("small", {}, summary(status)))),
  );
  show(
    byId("findings"),
    status.verdict.findings.map((finding, index) =>
      h("article", { class: `finding ${finding.level}`, "data-key": `${finding.cause} ${finding.text}` },
        // The first problem is the headline.
        index || level === "OK" || !finding.repair ? h("p", {}, withNodeNames(finding.text)) : null,
        finding.muted ? h("p", {}, h("b", {}, "Muted: "), finding.muted) : null,
        finding.repair && !finding.muted ? h("p", {}, h("b", {}, "Repair: "), withNodeNames(finding.repair)) : null,
        age(finding.since_at),
        h("small", { title: "'ctdbctl explain CODE' says more" }, ` [${[finding.code, ...finding.because].join(", ")}]`),
        mayAct() && RESUME_ACTIONS[finding.cause] && nodes.get(finding.node)?.state.includes("DISCONNECTED") === false
          ? h("button", { type: "button", "data-act": RESUME_ACTIONS[finding.cause], "data-node": finding.node },
              `Resume ${nodeName(nodes.get(finding.node))}`)
          : null)),
  );
}

// A single server may have public addresses, too.
const showsAddresses = (status) => isCluster() || status.unserved_addresses.length > 0 || status.nodes[0].addresses.length > 0;

export function showNodes(status, figures) {
  const lost = status.unserved_addresses;
  const titles = [isCluster() ? "Node" : "Server", "State", ...(showsAddresses(status) ? ["Public addresses", "SMB clients"] : []), ""];
  show(
    byId("node-list"),
    lost.length
      ? h("div", { class: "lost", "data-key": "lost" },
          h("p", {}, h("b", {}, `${status.verdict.is_cut_off ? "Not served here" : "Served by no node"}: ${pluralize(lost.length, "address", "addresses")}`)),
          addressList(lost, "lost", 8))
      : null,
    h("table", { class: "nodes", "data-key": "nodes" },
      h("thead", {}, h("tr", {}, titles.map((title) => h("th", { scope: "col" }, title)))),
      h("tbody", {}, status.nodes.map((node) => nodeRow(node, figures?.[node.node], status)))),
  );
  show(byId("facts"),
    mayAct() && isCluster()
      ? h("p", { class: "more", "data-key": "all" },
          status.nodes.some((node) => node.addresses.length) && h("button", { type: "button", "data-all": "distribute" }, "Distribute addresses…"),
          h("button", { type: "button", "data-all": "recover" }, "Run a recovery…"))
      : null,
    isCluster() || status.qualification ? renderQualification(status.qualification) : null,
    status.quorum && (isCluster() || status.quorum.waits) ? h("p", { class: "note" }, `To serve, nodes need ${withNodeNames(status.quorum.needed)}. `, withNodeNames(status.quorum.waits) ?? "") : null,
    renderArbiter(status.quorum?.arbiter),
    status.notes.filter((note) => note !== status.qualification?.text).map((note) => h("p", { class: "note" }, `Note: ${withNodeNames(note)}.`)));
}

function renderArbiter(arbiter) {
  if (!arbiter) return null;
  const states = {
    ready: "is ready to vote",
    voted: withNodeNames(`has given its vote to node ${arbiter.voted_for}`),
    unwritable: "cannot write to its disk, so no node could take over",
    "not-enrolled": "is not enrolled, so it does not vote",
    unreachable: "does not answer",
  };
  return h("p", { class: "note", "data-key": "arbiter" }, `The arbiter ${arbiter.address} ${states[arbiter.state] ?? arbiter.state}.`);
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
  if (status.verdict.is_cut_off) return "This node is cut off. If another node runs, its page knows more.";
  // A node with a full share is in service: the fault is not the node's.
  const isOut = (node) => status.verdict.findings.some((each) => each.cause === "no_service" || (each.cause === "node_suspended" && each.node === node.node));
  const serving = status.nodes.filter((node) => /^(OK|PARTIALLYONLINE)$/.test(node.state) && !isOut(node)).length;
  const lost = status.unserved_addresses.length;
  const all = lost + status.nodes.reduce((sum, node) => sum + node.addresses.length, 0);
  return [
    `${serving} of ${pluralize(status.nodes.length, "node")} in service`,
    all ? `${all - lost} of ${pluralize(all, "public address", "public addresses")} served` : "no public addresses",
  ].join(" · ");
}

// Words for the verdict on a node (`service`), and its reason.
export function stateOf(node, findings) {
  const own = (...causes) => findings.find((finding) => causes.includes(finding.cause) && finding.node === node.node);
  const flags = node.state.split("|");
  const isLost = flags.includes("DISCONNECTED");
  if (node.service === "MAINTENANCE") return { words: `in maintenance${isLost ? ", disconnected" : ""}`, why: own("maintenance")?.reason };
  if (node.service === "UNKNOWN") return { words: "unknown", why: node.reason };
  if (isLost) return { words: "disconnected", why: node.reason };
  const suspended = own("node_suspended");
  if (suspended) return { words: "suspended", why: suspended.reason };
  if (!["OK", "PARTIALLYONLINE"].includes(flags[0])) return { words: flags.join(", ").toLowerCase(), why: node.reason };
  const why = own("trouble", "storage", "domain", "script")?.reason;
  if (node.service === "ERROR") return { words: findings.some((each) => each.cause === "no_service") ? "not serving" : "serving with errors", why };
  if (flags[0] === "PARTIALLYONLINE") return { words: "healthy, an interface has no link" };
  return { words: node.service === "OK" ? "healthy" : "healthy, with a problem", why };
}

function nodeRow(node, figures, status) {
  const state = stateOf(node, status.verdict.findings);
  // `since_at` is the time of the flags.
  const isDated = node.since_at && (node.state !== "OK" || node.service === "OK");
  const isOut = /STOPPED|DISABLED|BANNED/.test(node.state) && !node.state.includes("DISCONNECTED");
  return h("tr", { "data-key": `node ${node.node}`, class: node.service },
    h("th", { scope: "row" },
      h("button", { type: "button", class: "name", "data-about": node.node, title: "Why it is in its state, and more" }, nodeName(node)),
      node.is_leader && isCluster() ? h("span", { class: "badge", title: "It runs recoveries and distributes the addresses" }, "leader") : null,
      isCluster() && h("small", { title: node.profile?.version ? `release ${node.profile.version}` : null }, node.name ? `node ${node.node}, ` : "", node.address)),
    h("td", { "data-title": "State" },
      stateLabel(node.service, state.words),
      isDated ? h("small", {}, " since ", timeElement(node.since_at)) : null,
      node.taken_back_s ? h("small", {}, `, ban ends in ${formatDuration(node.taken_back_s)}`) : null,
      state.why ? h("p", { class: "why" }, withNodeNames(state.why)) : null),
    showsAddresses(status) && h("td", { "data-title": "Public addresses" }, node.addresses.length ? addressList(node.addresses, node.node, addressesMax(status.nodes)) : h("small", {}, "none")),
    showsAddresses(status) && h("td", { "data-title": "SMB clients", class: "number", title: "Connections to its public addresses" }, formatCompact(figures?.clients)),
    h("td", { class: "acts" },
      !mayAct() || (node.state.includes("DISCONNECTED") && session.role !== "administer") ? null
        : [
          isOut && h("button", { type: "button", "data-key": "resume", "data-act": "resume", "data-node": node.node, "aria-label": `Resume ${nodeName(node)}` }, "Resume"), " ",
          // Each of them hands the node's clients to other nodes.
          isCluster() && h("button", { type: "button", "data-key": "menu", "data-menu": node.node, "aria-label": `Actions for ${nodeName(node)}` }, "Actions…")]));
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
