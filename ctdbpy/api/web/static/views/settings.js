// SPDX-License-Identifier: GPL-3.0-or-later
// The domain, the receivers of alerts, and the logins.

import { h } from "../dom.js";
import { nodeName } from "../format.js";
import { addReceiverItem, domainItems, receiverItems } from "../forms/settings.js";
import { card, command, heading, loaded, note, time } from "../parts/elements.js";
import { list, table } from "../parts/list.js";
import { button } from "../parts/menu.js";
import { renderState } from "../parts/states.js";
import { isCluster, nodeOf, watch } from "../store.js";

const DOMAIN_WORDS = { OK: "domain users can log in", WARNING: "needs attention", ERROR: "domain users cannot log in", UNKNOWN: "unknown" };
const RECEIVER_STATES = { ok: ["OK", "works"], failing: ["ERROR", "failing"], untested: ["UNKNOWN", "not tested"] };

export function renderSettings() {
  const domain = watch("domain");
  return [
    heading("Settings"),
    card("alerts", "Alerts", button(addReceiverItem()), loaded(watch("alerts", {}, 15), receiverList)),
    card("domain", "Active Directory", domain.data && domainItems(domain.data).map((each) => button(each)), loaded(domain, renderDomain)),
    card("logins", "Logins", [],
      h("p", {}, "Give each person a token with their name, which the audit trail then shows. As root on a node:"),
      command('ctdbctl page --open --name "NAME" --role operate'),
      note("The role 'view' can change nothing, 'operate' can look after nodes and clients, and 'administer' can do everything.")),
  ];
}

function receiverList({ receivers }) {
  const stateOf = ({ state, problem }) => ({ level: RECEIVER_STATES[state][0], words: RECEIVER_STATES[state][1], why: problem });
  return list("receivers", {
    rows: receivers,
    what: "receivers",
    empty: "Nobody is told of faults yet.",
    key: (each) => each.receiver,
    menu: receiverItems,
    columns: [
      { title: "Receiver", value: (each) => each.receiver },
      { title: "Kind", value: (each) => each.kind || "no URL" },
      { title: "State", value: (each) => stateOf(each).words, cell: (each) => renderState(stateOf(each)) },
      { title: "Last message", value: (each) => each.checked_at, cell: (each) => time(each.checked_at) },
    ],
  });
}

function renderDomain(domain) {
  if (!domain.is_member) return note(`The ${isCluster() ? "cluster" : "server"} is not a member of a domain.`);
  return [
    h("p", {}, "Member of ", h("b", {}, domain.realm), ` (${domain.workgroup}). Clients connect to \\\\${domain.dns_name}.`),
    table({
      rows: domain.nodes,
      key: (each) => String(each.node),
      columns: [
        { title: isCluster() ? "Node" : "Server", value: (each) => nodeName(nodeOf(each.node)) },
        { title: "State", value: (each) => renderState({ level: each.state, words: DOMAIN_WORDS[each.state], why: each.problem }) },
        { title: "Controller", value: (each) => each.controller },
        { title: "Checked", value: (each) => time(each.checked_at) },
      ],
    }),
  ];
}
