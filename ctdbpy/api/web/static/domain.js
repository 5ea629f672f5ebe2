// SPDX-License-Identifier: GPL-3.0-or-later
// The Active Directory domain. Its state is not polled: the verdict reports a fault, and then the nodes are asked.

import { formButton, openForm } from "./actions.js";
import { byId, cardTable, h, isCluster, nodeName, note, show, stateLabel, timeElement, withNodeNames } from "./dom.js";
import { query } from "./session.js";

const WORDS = { OK: "domain users can log in", WARNING: "needs attention", ERROR: "domain users cannot log in", UNKNOWN: "unknown" };

// Null while the nodes are being asked.
let answer = {};
// The errors of the verdict when they were last asked.
let askedWith = null;

export function refresh() {
  askedWith = null;
}

export function showDomain({ verdict, nodes }) {
  const errors = String(verdict.findings.filter((each) => ["domain", "no_service"].includes(each.cause)).map((each) => each.cause));
  if (answer && errors !== askedWith) {
    [answer, askedWith] = [null, errors];
    query("domain").then((found) => (answer = found));
  }
  show(byId("domain-buttons"), answer && [
    h("button", { type: "button", id: "domain-refresh" }, "Refresh"),
    !answer.error && formButton("domain-join", answer.is_member ? "Join again…" : "Join…"),
    answer.is_member && formButton("domain-leave", "Leave…"),
  ]);
  show(byId("domain-state"), answer?.is_member
    ? [h("p", {}, "Member of ", h("b", {}, answer.realm), ` (${answer.workgroup}). Clients connect to \\\\${answer.dns_name}.`),
      cardTable(["Node", "State", "Controller", "Checked"], answer.nodes.map((each) => ({ key: each.node, cells: [
        nodeName(nodes.find((node) => node.node === each.node) ?? each),
        [stateLabel(each.state, WORDS[each.state]), h("small", {}, each.problem)],
        each.controller,
        each.checked_at && timeElement(each.checked_at),
      ] })))]
    : note(answer ? withNodeNames(answer.error) ?? `The ${isCluster() ? "cluster" : "server"} is not a member of a domain.` : "Asking for the domain…"));
}

const account = (required) => [
  { name: "user", label: "Domain administrator", value: "Administrator", required },
  { name: "password", label: "Password", type: "password", required, help: "It is not stored." },
];

export const FORMS = {
  "domain-join": () => openForm("domain-join", {
    staysOpen: true, onDone: refresh,
    // The question comes before the entries.
    values: { realm: "this domain", name: "", password: "" },
    fields: [
      { name: "realm", label: "Domain", value: answer?.realm, required: true, help: "Its DNS name, such as ad.example.com." },
      { name: "name", label: `Name of the ${isCluster() ? "cluster" : "server"}`, value: answer?.name, required: true, help: "Clients connect to NAME.DOMAIN." },
      ...account(true),
      { name: "dns_server", label: "DNS servers (optional)", value: [], help: "If the domain's DNS is not in use yet." },
      { name: "ou", label: "Organizational unit (optional)" },
      { name: "register_dns", label: `Keep the ${isCluster() ? "public " : ""}addresses in the domain's DNS`, value: !answer?.is_member || answer.registers_dns },
    ],
  }),
  "domain-leave": () => openForm("domain-leave", {
    staysOpen: true, onDone: refresh, subject: answer?.realm,
    fields: [...account(false), { name: "force", label: "Only remove the settings, without a password. The computer account stays", value: false }],
  }),
};
