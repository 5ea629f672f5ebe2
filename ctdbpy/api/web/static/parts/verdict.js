// SPDX-License-Identifier: GPL-3.0-or-later
// The verdict above all views, and its findings with their repairs.

import { byId, h, show } from "../dom.js";
import { capitalize, formatClock, formatDuration, nodeName, pluralize, secondsSince } from "../format.js";
import { nodeItem } from "../forms/nodes.js";
import { riskItem } from "../forms/settings.js";
import { isCluster, nodeOf, state, watch } from "../store.js";
import { MARKS, nodeLink, small } from "./elements.js";
import { button } from "./menu.js";

const ADDRESSES_KEY = "ctdbpy-nodes";
const ADDRESSES_EVERY_S = 600;
const RESUMABLE = ["node_stopped", "node_disabled", "node_banned", "maintenance"];

const headline = (verdict) => verdict.text.slice(`${verdict.level}: `.length);

export function showTitle(verdict) {
  document.title = `${MARKS[verdict.level]} ${verdict.level}: ${headline(verdict)}`;
}

export function showVerdict() {
  const { status, lost, seenAt } = state;
  if (lost) {
    const words = seenAt ? `No answer since ${formatClock(seenAt)}. What you see below is from then.` : "No answer yet.";
    return showBar("UNKNOWN", words, [`${capitalize(lost)}; the page keeps trying. `, otherNodes()]);
  }
  if (!status) return showBar("UNKNOWN", "Connecting…");
  rememberAddresses();
  const { verdict } = status;
  showBar(verdict.level, headline(verdict), verdict.is_cut_off ? ["This node is cut off, and others may serve. ", otherNodes()] : h("span", { class: "counts" }, summarize(status)));
}

function showBar(level, words, details) {
  byId("verdict").className = level;
  show(byId("verdict"),
    h("p", { class: "headline", title: words }, h("b", {}, h("span", { "aria-hidden": "true" }, `${MARKS[level]} `), level), " ", words),
    details && h("p", { class: "summary" }, details));
}

function summarize({ verdict, nodes, unserved_addresses: unserved }) {
  // A node with a full share is in service: the fault is not the node's.
  const isOut = (node) => verdict.findings.some((each) => each.cause === "no_service" || (each.cause === "node_suspended" && each.node === node.node));
  const serving = nodes.filter((node) => /^(OK|PARTIALLYONLINE)$/.test(node.state) && !isOut(node));
  const served = nodes.flatMap((node) => node.addresses).length;
  return [
    isCluster() && `${serving.length} of ${pluralize(nodes.length, "node")} in service`,
    served + unserved.length > 0 && `${served} of ${pluralize(served + unserved.length, "public address", "public addresses")} served`,
  ].filter(Boolean).join(" · ");
}

// -- where else to look -------------------------------------------------------------------------------------

const knownAddresses = () => JSON.parse(localStorage.getItem(ADDRESSES_KEY) ?? "{}");

// They are needed when nobody can be asked, and those of a node that is off now are needed later.
function rememberAddresses() {
  const found = isCluster() && state.address && watch("own-addresses", {}, ADDRESSES_EVERY_S).data;
  if (!found) return;
  const known = knownAddresses();
  const entries = state.status.nodes.map((node) => [nodeName(node), found.nodes[node.node]?.[0] ?? known[nodeName(node)] ?? node.address]);
  const text = JSON.stringify(Object.fromEntries(entries));
  if (text !== localStorage.getItem(ADDRESSES_KEY)) localStorage.setItem(ADDRESSES_KEY, text);
}

function otherNodes() {
  const known = Object.entries(knownAddresses());
  if (location.protocol !== "https:" || !known.length) return isCluster() && "'ctdbctl page' on another node opens that node's view.";
  const toLink = ([name, address]) => {
    const host = address.includes(":") ? `[${address}]` : address;
    return [" ", h("a", { href: `${location.protocol}//${host}:${location.port || 443}/` }, `${name} (${address})`)];
  };
  return ["Ask a node at its own address:", known.map(toLink)];
}

// -- findings -----------------------------------------------------------------------------------------------

export const renderFindings = (findings) => !state.lost && findings.length > 0
  && h("div", { id: "findings", "data-key": "findings" }, findings.map(renderFinding));

function renderFinding(finding) {
  const node = isCluster() && finding.node !== null && nodeOf(finding.node);
  const needsRepair = !finding.muted && (finding.level !== "OK" || Boolean(finding.risk));
  const canResume = RESUMABLE.includes(finding.cause) && finding.node !== null && nodeOf(finding.node).state?.includes("DISCONNECTED") === false;
  return h("article", { class: `finding ${finding.level}`, "data-key": `${finding.code} ${finding.node} ${finding.subject} ${finding.address}` },
    h("div", {},
      h("p", {}, h("b", {}, finding.level === "OK" ? "Note: " : `${capitalize(finding.level.toLowerCase())}: `), finding.text),
      finding.muted && h("p", {}, h("b", {}, "Accepted: "), finding.muted),
      needsRepair && finding.repair && h("p", {}, h("b", {}, "Repair: "), finding.repair),
      small(node && [nodeLink(node), " · "], finding.since_at && `for ${formatDuration(secondsSince(finding.since_at))} · `, [finding.code, ...finding.because].join(", "))),
    canResume && button(nodeItem("resume", nodeOf(finding.node))),
    finding.risk && button(riskItem(finding)));
}
