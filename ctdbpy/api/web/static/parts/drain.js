// SPDX-License-Identifier: GPL-3.0-or-later
// A drain as a guided job: its steps, its deadline, who holds it up, and what the administrator can do.

import { h } from "../dom.js";
import { formatClock, formatDuration, nodeName, pluralize, secondsSince, someOf } from "../format.js";
import { nodeItem } from "../forms/nodes.js";
import { nodeOf, state, watch } from "../store.js";
import { card, note, small, time, warning } from "./elements.js";
import { list } from "./list.js";
import { button } from "./menu.js";

const STEPS = [["addresses", "Move its addresses"], ["clients", "Wait for its clients"], ["stopping", "Stop it"], ["done", "Ready for maintenance"]];
const CLIENTS_NAMED_MAX = 5;

// The drains of all nodes. They are asked for only while a node is in maintenance, and often only while it drains.
export function watchDrains() {
  const planned = state.status.nodes.filter((node) => node.maintenance);
  if (!planned.length || state.lost) return [];
  const isDraining = planned.some((node) => node.state.includes("DISABLED"));
  const { data, isCurrent } = watch("drains", {}, isDraining ? 2 : 20);
  // Without a current answer, the findings of the verdict say what is known.
  return isCurrent ? data.drains.filter((drain) => nodeOf(drain.node).maintenance) : [];
}

// The findings but for those that a drain's own display replaces.
export const withoutDrains = (findings) => findings.filter((each) => each.cause !== "maintenance" && each.code !== "drain_waits");

export function renderDrain(drain) {
  const node = nodeOf(drain.node);
  const current = STEPS.findIndex(([step]) => step === drain.step);
  const isWaiting = ["addresses", "clients"].includes(drain.step);
  const canResume = drain.step === "done" && !node.state.includes("DISCONNECTED");
  const actions = isWaiting ? ["drain-extend", "drain-cut", "drain-give-up"] : canResume ? ["resume"] : [];
  return card(`drain-${drain.node}`, `Maintenance of ${nodeName(node)}`, actions.map((name) => button(nodeItem(name, node))),
    note(`Begun by ${drain.by} at `, time(drain.began_at), drain.reason ? `: ${drain.reason}` : "."),
    h("ol", { class: "steps" }, STEPS.map(([, words], index) =>
      h("li", { class: (index < current || drain.step === "done") && "done", "aria-current": index === current && "step" }, words))),
    h("p", {}, describeDrain(drain)),
    drain.warnings.map(warning),
    drain.total > 0 && list(`holders ${drain.node}`, {
      rows: drain.holders,
      what: "files",
      key: (each) => `${each.path} ${each.user} ${each.client}`,
      columns: [
        { title: "Open file", value: (each) => each.path },
        { title: "User", value: (each) => each.user },
        { title: "Client", value: (each) => each.client },
        { title: "A cut would break", value: (each) => each.holds.join(", ") || "nothing but the handle" },
      ],
    }),
    drain.total > drain.holders.length && small(`These are the first ${drain.holders.length} of ${drain.total}.`));
}

export function describeDrain(drain) {
  if (drain.step === "done" && drain.warnings.length) return "It is not known whether the drain has ended.";
  if (drain.step === "done") return "It serves no client, so you can patch or restart it. It stays out of service until you resume it.";
  if (drain.step === "stopping") return "The other nodes fetch its records. Do not restart it yet.";
  const who = drain.total ? `${pluralize(drain.total, "open file")} of ${someOf([...new Set(drain.holders.map((each) => each.user))], CLIENTS_NAMED_MAX)}`
    : `${pluralize(drain.connections, "connection")}${drain.clients.length ? ` of ${someOf(drain.clients, CLIENTS_NAMED_MAX)}` : ""}`;
  const waits = drain.step === "addresses" ? `It still serves ${pluralize(drain.addresses_left, "address", "addresses")}.` : `It waits for ${who}.`;
  if (!drain.deadline_at) return waits;
  const then = drain.gives_up ? "the drain gives up, and the node serves again" : "the clients that are left are cut off";
  return [waits, " In ", h("b", {}, formatDuration(-secondsSince(drain.deadline_at))), `, at ${formatClock(drain.deadline_at)}, ${then}.`];
}
