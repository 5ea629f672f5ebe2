// SPDX-License-Identifier: GPL-3.0-or-later
// The actions on public addresses.

import { h } from "../dom.js";
import { nodeName, pluralize, someOf } from "../format.js";
import { loadDialog, openDialog } from "../parts/dialog.js";
import { facts, time } from "../parts/elements.js";
import { item } from "../parts/menu.js";
import { isCluster, nodeOf, query, state } from "../store.js";
import { formItem, openForm } from "./form.js";

const HOLDERS_NAMED_MAX = 5;
const CLIENTS_NAMED_MAX = 10;

export const addAddressItem = () => formItem("address-add");

export const distributeItem = () => formItem("distribute", {
  hint: "SMB clients of addresses that move stay on their node, and are forwarded. Other clients connect again.",
  caution: async ({ now }) => (now ? describeHolders(await query("distribute-holders")) : []),
});

export const addressItems = (address) => [
  { name: "address-why", words: "Why it is there…", run: () => explain(address) },
  isCluster() && item("move", () => move(address)),
  formItem("address-remove", {
    subject: address,
    values: { address },
    caution: () => [address === state.address && "this page uses this address. Go on at another one."],
  }),
];

// What cutting the clients off would break, from an answer with holders.
function describeHolders(found) {
  if (found.error) return [`it is not known which locks this breaks: ${found.error}.`];
  const names = found.holders.slice(0, HOLDERS_NAMED_MAX).map((each) => `'${each.path}' of ${each.user} at ${each.client} (${each.holds.join(", ")})`);
  const more = found.total > names.length ? ` and ${found.total - names.length} more` : "";
  return [found.total > 0 && `this breaks SMB locks and writers: ${names.join(", ")}${more}.`, ...found.warnings];
}

async function explain(address) {
  const details = await loadDialog(address, query("address", { address }));
  if (!details) return;
  const { why } = details;
  openDialog(address, facts([
    ["Served by", why.node === null ? "no node" : nodeName(why)],
    ["Since", time(why.since_at)],
    ["Why", why.decision?.reason],
    ["Blocked by", why.hindrances],
    ["Repair", why.repair],
    ["Clients", details.connections && `${pluralize(details.connections, "connection")}: ${details.clients.join(", ")}`],
    ...why.forwarded.map((each) => [`Forwarded to ${nodeName(each)}`, someOf(each.clients, CLIENTS_NAMED_MAX)]),
  ]));
}

async function move(address) {
  const details = await loadDialog(address, query("address", { address }));
  if (!details) return;
  const others = details.hosts.filter((number) => number !== details.why.node).map(nodeOf);
  if (!others.length) return openDialog(address, h("p", {}, "No other healthy node can serve it."));
  const cuts = details.cuts_because;
  openForm("move", {
    subject: address,
    values: { address },
    inputs: { node: { choices: others.map((node) => [nodeName(node), node.node]) }, ...(cuts && { now: false }) },
    question: cuts && `its clients are cut off and connect again, because ${cuts}`,
    hint: address === state.address && "This page uses this address. It connects to the next node, and shows the result there.",
    caution: async ({ now }) => (now || cuts ? describeHolders(await query("holders", { address })) : []),
  });
}
