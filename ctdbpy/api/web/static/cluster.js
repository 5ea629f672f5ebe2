// SPDX-License-Identifier: GPL-3.0-or-later
// The verdict, what to repair, and the nodes with their addresses.

import { brief, byId, counted, h, milliseconds, moment, named, nodeName, reasonOf, show, span } from "./dom.js";
import { session } from "./session.js";

const MARKS = { OK: "✓", WARNING: "!", ERROR: "✕" };
// This many addresses of a node are shown at once: fewer if there are many nodes.
const addressesMax = (nodes) => (nodes.length > 6 ? 3 : 8);

// The actions that bring a node back, by the cause of a finding.
const BACK = { node_stopped: "resume", node_disabled: "resume", node_banned: "resume" };

export const mayAct = () => session.role !== "view";

export function showVerdict(status) {
  const { level, text } = status.verdict;
  const nodes = new Map(status.nodes.map((node) => [node.node, node]));
  const words = named(text.replace(/^\w+: /, ""));
  show(
    byId("verdict"),
    h("h1", { class: level },
      h("span", { class: "mark", "aria-hidden": "true" }, MARKS[level]),
      h("span", {}, h("b", {}, level), " ", words, h("small", {}, summary(status)))),
  );
  document.title = `${MARKS[level]} ${level}: ${counted(status.nodes.length, "node")}`;
  show(
    byId("findings"),
    status.verdict.findings.map((finding, place) =>
      h("article", { class: `finding ${finding.level}`, "data-key": `${finding.cause} ${finding.text}` },
        place ? h("p", {}, named(finding.text)) : null,
        finding.repair ? h("p", {}, h("b", {}, "Repair: "), named(finding.repair)) : null,
        mayAct() && BACK[finding.cause] && nodes.has(finding.node)
          ? h("button", { type: "button", "data-act": BACK[finding.cause], "data-node": finding.node },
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
          h("p", {}, h("b", {}, `Served by no node: ${counted(lost.length, "address", "addresses")}`)),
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
    qualified(status.qualification),
    status.quorum ? h("p", { class: "note" }, `To serve, nodes need ${named(status.quorum.needed)}. `, named(status.quorum.waits) ?? "") : null,
    status.notes.filter((note) => note !== status.qualification?.text).map((note) => h("p", { class: "note" }, `Note: ${named(note)}.`)));
}

// Whether file system, nodes and network have passed the tests, and what is different since then.
function qualified(found) {
  if (!found) return h("p", { class: "note" }, "Never qualified: on a node, 'ctdbctl qualify PATH' tests whether file system, nodes and network can carry a cluster.");
  const level = found.verdict === "not qualified" ? "ERROR" : found.changes.length || found.verdict !== "qualified" ? "WARNING" : "OK";
  const words = found.verdict === "qualified" ? "was qualified" : `is ${found.verdict}`;
  return h("div", { class: "note", "data-key": "qualified" },
    h("p", {}, h("span", { class: `state ${level}` }, `${MARKS[level]} ${found.path} ${words}`), " ", moment(found.tested_at),
      found.verdict === "qualified" ? "" : "; on this node, 'ctdbctl qualify --last' says why",
      found.changes.length ? `. ${counted(found.changes.length, "thing")} changed since then, so test again:` : null),
    found.changes.length ? h("ul", { class: "changes" }, found.changes.map((each) => h("li", {}, named(each)))) : null);
}

// What clients notice, in one line: it stands below every verdict.
function summary(status) {
  const well = status.nodes.filter((node) => /^(OK|PARTIALLYONLINE)$/.test(node.state)).length;
  const lost = status.unserved_addresses.length;
  const all = lost + status.nodes.reduce((sum, node) => sum + node.addresses.length, 0);
  const leader = status.nodes.find((node) => node.is_leader);
  return [
    `${well} of ${counted(status.nodes.length, "node")} healthy`,
    all ? `${all - lost} of ${counted(all, "public address", "public addresses")} served` : "no public addresses",
    leader ? `${nodeName(leader)} leads` : "no node leads",
    status.recovery_mode === "NORMAL" ? "no recovery runs" : "a recovery runs",
  ].join(" · ");
}

// The state in the words of the glossary, how bad it is, and why.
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
  const trouble = own("trouble");
  return trouble ? { words: "healthy, with a problem", level: "WARNING", why: trouble.text.replace(/^nodes? \d+: /, "") } : { words: "healthy", level: "OK" };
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
      node.since_at ? h("small", {}, " since ", moment(node.since_at)) : null,
      node.taken_back_s ? h("small", {}, `, taken back in ${span(node.taken_back_s)}`) : null,
      state.why ? h("p", { class: "why" }, reasonOf(state.why)) : null),
    h("td", { "data-title": "Public addresses" }, node.addresses.length ? addressList(node.addresses, node.node, addressesMax(status.nodes)) : h("small", {}, "none")),
    h("td", { "data-title": "Clients", class: "number", title: "Connections to its public addresses" }, brief(figures?.clients)),
    h("td", { "data-title": "Calls", class: "number", title: "Calls for records, each second" }, figures?.calls === undefined ? "–" : `${brief(figures.calls)}/s`),
    h("td", { "data-title": "Latency", class: "number", title: "How long a call takes, on average" }, milliseconds(figures?.latency_s)),
    h("td", { class: "acts" },
      !mayAct() || (node.state.includes("DISCONNECTED") && session.role !== "administer") ? null
        : [
          isOut && h("button", { type: "button", "data-key": "resume", "data-act": "resume", "data-node": node.node, "aria-label": `Resume ${nodeName(node)}` }, "Resume"), " ",
          h("button", { type: "button", "data-key": "menu", "data-menu": node.node, "aria-label": `Actions for ${nodeName(node)}` }, "Actions…")]));
}

function addressList(addresses, key, most) {
  const row = (address) =>
    h("li", { "data-key": address },
      h("button", { type: "button", class: "address", "data-address": address, title: "Why it is there, and moving it" }, address));
  const more = addresses.slice(most);
  return [
    h("ul", { class: "addresses", "data-key": `some ${key}` }, addresses.slice(0, most).map(row)),
    more.length
      ? h("details", { "data-key": `more ${key}` }, h("summary", {}, `${more.length} more`), h("ul", { class: "addresses" }, more.map(row)))
      : null,
  ];
}
