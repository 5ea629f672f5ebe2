// SPDX-License-Identifier: GPL-3.0-or-later
// The actions on nodes, and on the cluster as a whole.

import { h } from "../dom.js";
import { nodeName } from "../format.js";
import { openDialog } from "../parts/dialog.js";
import { command, note, url } from "../parts/elements.js";
import { session } from "../session.js";
import { isCluster, state } from "../store.js";
import { formItem } from "./form.js";

const WAITS = [["2 minutes", 120], ["10 minutes", 600], ["1 hour", 3600], ["8 hours", 28800]];
const BANS = [["5 minutes", 300], ["1 hour", 3600], ["1 day", 86400]];
const LEAVING = ["drain", "disable", "stop", "ban", "shutdown"];

const OPTIONS = {
  drain: (node) => ({
    inputs: { clients_limit_s: { choices: [...WAITS, ["Do not wait", 0]] } },
    onStart: () => (location.hash = url("nodes", "node", node.node)),
  }),
  "drain-extend": () => ({ inputs: { seconds: { choices: WAITS } } }),
  ban: () => ({ inputs: { seconds: { choices: BANS, value: BANS[0][1] } } }),
  resume: () => ({ inputs: { health_limit_s: false } }),
  shutdown: () => ({ hint: "This page cannot start it again: that needs 'systemctl start ctdbpyd' on the node." }),
  "confirm-off": () => ({ hint: "Make sure first that it is off. A node that still runs may overwrite what clients write through other nodes from now on." }),
};

export function nodeItem(name, node) {
  const options = OPTIONS[name]?.(node) ?? {};
  const hint = [options.hint, LEAVING.includes(name) && describeEffectOnPage(name, node)];
  return formItem(name, { ...options, hint, subject: nodeName(node), values: { node: node.node } });
}

function describeEffectOnPage(name, node) {
  if (!node.this_node) return null;
  const hasPageAddress = node.addresses.includes(state.address);
  if (name === "shutdown") return `This node serves this page. ${hasPageAddress ? "Another node takes the page over, but may not learn the result." : "Go on at the page of another node."}`;
  return hasPageAddress && `This page uses ${state.address}, which moves. It connects to the next node, and follows the job there.`;
}

export function nodeItems(node) {
  if (node.state.includes("DISCONNECTED")) return [nodeItem("confirm-off", node), ...sshItems(node)];
  const isOut = /STOPPED|BANNED/.test(node.state);
  const isDisabled = node.state.includes("DISABLED");
  const resume = (isOut || isDisabled) && nodeItem("resume", node);
  // The others hand the node's clients to other nodes.
  if (!isCluster()) return [resume];
  return [
    resume,
    !isOut && nodeItem("drain", node),
    !isOut && !isDisabled && nodeItem("disable", node),
    !isOut && nodeItem("stop", node),
    !isOut && nodeItem("ban", node),
    nodeItem("shutdown", node),
    ...sshItems(node),
  ];
}

// -- what needs ssh -----------------------------------------------------------------------------------------

// An item that shows the command for a job which the page cannot do.
export const commandItem = (name, title, text, line) => session.role === "administer"
  && { name, words: `${title}…`, run: () => openDialog(title, [h("p", {}, text), command(line), note("Run it as root on a node. It needs ssh to the hosts, so this page cannot.")]) };

export const addNodeItem = () => commandItem("node-add", "Add node", "Install ctdbpy on the new host, and mount the cluster file system there. This command checks the host, and adds it:", "ctdbctl node add NAME=ADDRESS");

const sshItems = (node) => [
  node.state.includes("DISCONNECTED") && commandItem("node-replace", "Replace node", "Install ctdbpy on the new host, and mount the cluster file system there. This command gives it the place of the lost node:", `ctdbctl node replace ${node.name ?? node.node}`),
  commandItem("node-remove", "Remove node", "This command takes the node out of the cluster for good:", `ctdbctl node remove ${node.name ?? node.node}`),
];

export const clusterItems = () => [
  state.status.is_paused ? formItem("unpause") : formItem("pause"),
  formItem("recover"),
];
