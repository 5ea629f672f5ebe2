// SPDX-License-Identifier: GPL-3.0-or-later
// The state of a node, a share, an export or a LUN, as { level, words, why }.

import { state } from "../store.js";
import { small, stateLabel } from "./elements.js";

export const renderState = ({ level, words, why }) => [stateLabel(level, words), !state.lost && small(why)];

export function stateOfNode(node) {
  const { findings } = state.status.verdict;
  const own = (...causes) => findings.find((finding) => causes.includes(finding.cause) && finding.node === node.node);
  const is = (words, why) => ({ level: node.service, words, why });
  const flags = node.state.split("|");
  const isLost = flags.includes("DISCONNECTED");
  if (node.service === "MAINTENANCE") return is(isLost ? "in maintenance, disconnected" : flags.includes("STOPPED") ? "in maintenance" : "draining", own("maintenance")?.reason);
  if (node.service === "UNKNOWN") return is("unknown", node.reason);
  if (isLost) return is("disconnected", node.reason);
  if (own("node_suspended")) return is("suspended", own("node_suspended").reason);
  if (!["OK", "PARTIALLYONLINE"].includes(flags[0])) return is(flags.join(", ").toLowerCase(), node.reason);
  const why = own("trouble", "storage", "domain", "script")?.reason;
  if (node.service === "ERROR") return is(findings.some((each) => each.cause === "no_service") ? "not serving" : "serving with errors", why);
  if (flags[0] === "PARTIALLYONLINE") return is("healthy, an interface has no link");
  return is(node.service === "OK" ? "healthy" : "healthy, with a problem", why);
}

// True if no client is served at all. Such a verdict is newer than any list.
export function isOutage() {
  const { verdict, nodes } = state.status;
  const hasAddress = nodes.some((node) => node.addresses.length);
  return verdict.findings.some((each) => each.level === "ERROR" && (each.cause === "no_service" || (each.cause === "address_unserved" && !hasAddress)));
}

// `service` is "smb", "nfs" or "iscsi". Without `isCurrent`, the row is from an old answer.
export function stateOfServed(row, service, isCurrent) {
  const { verdict } = state.status;
  if (verdict.is_cut_off) return { level: "ERROR", words: "not served here" };
  if (isOutage()) return { level: "ERROR", words: "not served" };
  const findings = verdict.findings.filter((each) => each.level !== "OK" && each.services.includes(service));
  const own = findings.find((each) => each.subject === (row.path ?? row.file));
  const why = row.problem || own?.text;
  if (own?.level === "ERROR" || row.problem) return { level: "ERROR", words: "failing", why };
  // The list shows each share that is full, and each LUN with a problem. But a check that hangs names only its
  // first directory.
  const general = findings.find((each) => each.level === "ERROR" && each.code !== "file_system_full" && !(service === "iscsi" && each.subject));
  if (general?.cause === "address_unserved") return { level: "ERROR", words: "partly served", why: general.text };
  if (general) return { level: "UNKNOWN", words: "may be failing", why: general.text };
  if (!isCurrent) return { level: "UNKNOWN", words: "unknown", why };
  if (row.is_checked === false) return { level: "", words: "not checked", why: "It has no directory of its own." };
  return { level: why ? "WARNING" : "OK", words: "served", why };
}
