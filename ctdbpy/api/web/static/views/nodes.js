// SPDX-License-Identifier: GPL-3.0-or-later
// The nodes, the page of each, and the public addresses.

import { h } from "../dom.js";
import { capitalize, formatCount, formatDuration, formatLatency, nodeName, someOf } from "../format.js";
import { addAddressItem, addressItems, distributeItem } from "../forms/addresses.js";
import { addNodeItem, clusterItems, nodeItems } from "../forms/nodes.js";
import { renderDrain, watchDrains, withoutDrains } from "../parts/drain.js";
import { badge, card, facts, heading, link, loaded, nodeLink, note, small, stateLabel, tabs, time } from "../parts/elements.js";
import { list } from "../parts/list.js";
import { button, menuButton } from "../parts/menu.js";
import { renderState, stateOfNode } from "../parts/states.js";
import { renderFindings } from "../parts/verdict.js";
import { isCluster, nodeOf, state, watch } from "../store.js";
import { renderChecks, renderDatabases } from "./checks.js";
import { clientList } from "./clients.js";
import { watchSmbClients } from "./overview.js";

const ADDRESSES_NAMED_MAX = 4;

export function renderNodes(part = "nodes", number) {
  if (part === "node") return renderNode(nodeOf(Number(number)));
  const title = isCluster() ? "Nodes" : "Server";
  const items = {
    nodes: [...(isCluster() ? clusterItems() : []), addNodeItem()],
    addresses: [isCluster() && distributeItem(), addAddressItem()],
  }[part] ?? [];
  const render = { addresses: renderAddresses, checks: renderChecks, databases: renderDatabases }[part] ?? renderList;
  return [
    heading(title, items.map((each) => button(each))),
    tabs(part, [[title, "nodes"], ["Addresses", "nodes", "addresses"], ["Checks", "nodes", "checks"], ["Databases", "nodes", "databases"]]),
    render(),
  ];
}

function renderList() {
  const counts = watchSmbClients();
  const columns = [
    {
      title: isCluster() ? "Node" : "Server",
      value: (node) => `${nodeName(node)} ${node.address} ${node.site ?? ""}`,
      cell: (node) => [nodeLink(node), isCluster() && [node.is_leader && !state.lost && badge("leader"), small(node.name && `node ${node.node}, `, node.address, node.site && `, ${node.site}`)]],
    },
    { title: "State", value: (node) => stateOfNode(node).words, cell: renderNodeState },
    isCluster() && { title: "Public addresses", value: (node) => node.addresses.join(" "), cell: (node) => someOf(node.addresses, ADDRESSES_NAMED_MAX) || "none" },
    isCluster() && { title: "SMB clients", isNumber: true, value: (node) => counts[node.node], cell: (node) => formatCount(counts[node.node]) },
    { title: "Release", value: (node) => node.profile?.version },
  ];
  return [
    watchDrains().map(renderDrain),
    h("section", { class: "card", id: "list", "data-key": "list" }, list("nodes", { rows: state.status.nodes, columns, key: nodeName, menu: nodeItems, what: isCluster() ? "nodes" : "servers" })),
    isCluster() && card("cluster", "The cluster", [], facts(clusterFacts(state.status))),
  ];
}

function renderNodeState(node) {
  // `since_at` is the time of the flags.
  const isDated = node.since_at && (node.state !== "OK" || node.service === "OK") && !state.lost;
  return [renderState(stateOfNode(node)), isDated && small("since ", time(node.since_at), node.taken_back_s ? `, for ${formatDuration(node.taken_back_s)} more` : "")];
}

const clusterFacts = ({ quorum, qualification, notes, is_paused, paused_until_at }) => [
  ["Paused", is_paused && ["until ", time(paused_until_at), small("A failed check moves no address meanwhile.")]],
  ["Quorum", quorum && [`To serve, nodes need ${quorum.needed}.`, small(quorum.waits)]],
  ["Arbiter", quorum?.arbiter && describeArbiter(quorum.arbiter)],
  ["Qualification", qualification
    ? [capitalize(qualification.text), qualification.changes.map((each) => small(each))]
    : "Never qualified. On a node, 'ctdbctl qualify PATH' tests whether file system, nodes and network can carry a cluster."],
  ...notes.filter((each) => each !== qualification?.text).map((each) => ["Note", `${capitalize(each)}.`]),
];

function describeArbiter(arbiter) {
  const states = {
    ready: "is ready to vote",
    voted: `has given its vote to ${nodeName(nodeOf(arbiter.voted_for))}`,
    unwritable: "cannot write to its disk, so no node could take over",
    "not-enrolled": "is not enrolled, so it does not vote",
    unreachable: "does not answer",
  };
  return `${arbiter.address} ${states[arbiter.state] ?? arbiter.state}.`;
}

// -- one node -------------------------------------------------------------------------------------------------

function renderNode(node) {
  const back = h("p", { class: "note", "data-key": "back" }, link(isCluster() ? "← Nodes" : "← Server", "nodes"));
  if (!node.state) return [back, heading("There is no such node")];
  const items = nodeItems(node);
  const drain = watchDrains().find((each) => each.node === node.node);
  const findings = state.status.verdict.findings.filter((each) => each.node === node.node);
  const profile = node.profile ?? {};
  const renderDetails = ({ why, running }) => facts([
    ["State", renderNodeState(node)],
    ...why.reasons.map((each) => [capitalize(each.what.toLowerCase()), [each.reason, small("since ", time(each.since_at))]]),
    ["Public addresses", node.addresses.join(", ")],
    ["Private address", isCluster() && `${node.address} (node ${node.node})`],
    ["Site", node.site],
    ["Link to it", isCluster() && why.link],
    ["Runs since", running && time(running.started_at)],
    ["Last recovery", isCluster() && running?.last_recovery_at && [time(running.last_recovery_at), ` in ${formatLatency(running.last_recovery_seconds)}`]],
    ["Release", profile.version],
    ["Kernel", profile.kernel],
    ["Watchdog", profile.watchdog && `resets it after ${formatLatency(profile.watchdog / 1000)}`],
    ["Log", link(`Read the log of ${nodeName(node)}`, "events", "log", node.node)],
  ]);
  const renderClients = ({ clients, total }) => clientList(`clients of node ${node.node}`, clients, total);
  return [
    back,
    heading(nodeName(node), !drain && button(items.find((each) => each?.name === "drain"), "main"), menuButton(nodeName(node), items, "Actions ▾")),
    drain && renderDrain(drain),
    renderFindings(drain ? withoutDrains(findings) : findings),
    card("details", "Details", [], loaded(watch("node", { node: node.node }, 10), renderDetails)),
    !/DISCONNECTED|STOPPED|BANNED/.test(node.state) && card("connected", "Clients", [], loaded(watch("clients", { node: node.node, busiest: true }, 15), renderClients)),
  ];
}

// -- public addresses -----------------------------------------------------------------------------------------

function renderAddresses() {
  const { nodes, unserved_addresses: unserved, verdict } = state.status;
  const rows = [...nodes.flatMap((node) => node.addresses.map((address) => ({ address, node }))), ...unserved.map((address) => ({ address }))];
  const wordsOf = (row) => (row.node ? "served" : verdict.is_cut_off ? "not served here" : "not served");
  return h("section", { class: "card", id: "list", "data-key": "list" },
    note(isCluster() ? "Clients connect to these. If a node fails, its addresses move to the others." : "With a public address, clients need no change when this server grows into a cluster."),
    list("addresses", {
      rows: rows.sort((a, b) => a.address.localeCompare(b.address, "en", { numeric: true })),
      what: "addresses",
      empty: "There is no public address.",
      key: (row) => row.address,
      menu: (row) => addressItems(row.address),
      columns: [
        { title: "Address", value: (row) => row.address },
        { title: "State", value: wordsOf, cell: (row) => stateLabel(row.node ? "OK" : "ERROR", wordsOf(row)) },
        isCluster() && { title: "Node", value: (row) => row.node && nodeName(row.node), cell: (row) => (row.node ? nodeLink(row.node) : "none") },
      ],
    }));
}
