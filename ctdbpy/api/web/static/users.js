// SPDX-License-Identifier: GPL-3.0-or-later
// Local users and groups, and the forms that change them.

import { formButton, openForm, withStored } from "./actions.js";
import { byId, cardTable, h, note, pluralize, show, withNodeNames } from "./dom.js";

const SHOWN_MAX = 8;

// After an error, the rows of the last good answers stay.
let list = { users: [], groups: [] };

export function setAccounts(answer) {
  list = { ...list, error: null, ...answer };
}

const has = (text, part) => text.toLowerCase().includes(part.trim().toLowerCase());
export const suggestUsers = (part) => list.users.map((each) => each.user).filter((name) => has(name, part)).slice(0, 200);

export function showUsers() {
  const part = byId("user-filter").value;
  const users = list.users.filter((each) => has([each.user, each.description, ...each.groups].join("\n"), part));
  const groups = list.groups.filter((each) => has(each.group, part));
  const table = (titles, rows, render) => rows.length > 0 && h("div", { "data-key": titles[0] },
    cardTable(titles, rows.slice(0, SHOWN_MAX).map(render)),
    rows.length > SHOWN_MAX && note(`${rows.length - SHOWN_MAX} more; type a name to find one.`));
  show(byId("user-buttons"), formButton("user-add", "Add user…"), formButton("group-add", "Add group…"));
  show(byId("user-list"),
    table(["User", "Groups", ""], users, renderUser),
    table(["Group", "Members", ""], groups, ({ group, members }) => ({ key: group, cells: [
      `@${group}`, members.length > SHOWN_MAX ? pluralize(members.length, "user") : members.join(", "), formButton("group-remove", "Remove…", group),
    ] })),
    list.error ? note(withNodeNames(list.error)) : !users.length && note(list.at ? "No local user found." : "Asking for the users…"));
}

const renderUser = ({ user, description, groups, can_log_in, is_disabled, is_managed }) => ({ key: user, cells: [
  [user, !can_log_in && h("span", { class: "badge" }, is_disabled ? "disabled" : "cannot log in"), description && h("small", {}, description)],
  groups.join(", "),
  is_managed
    ? [formButton("user-set", "Change…", user), " ", formButton("user-password", "Password…", user), " ",
      is_disabled ? formButton("user-enable", "Enable…", user) : formButton("user-disable", "Disable…", user), " ", formButton("user-remove", "Remove…", user)]
    : h("small", { title: "See 'ctdbctl user adopt'" }, "made by hand"),
] });

const PASSWORD = { name: "password", label: "SMB password", type: "password", required: true };
const userFields = (description, groups) => [
  { name: "description", label: "Full name (optional)", value: description },
  { name: "group", label: "Groups (optional)", value: groups, suggest: () => list.groups.map((each) => each.group), help: "With commas between them. A user who leaves one is disconnected." },
];

const withUser = (name, open) => withStored(name, "users", (row) => row.user === name, open);
// As for ctdbctl, a group may be written with its @, and in any case.
const folded = (group) => group.replace(/^@/, "").toLowerCase();
const without = (groups, others) => groups.filter((each) => !others.map(folded).includes(folded(each)));

export const FORMS = {
  "user-add": () => openForm("user-add", { staysOpen: true, fields: [{ name: "user", label: "Name", required: true }, PASSWORD, ...userFields("", [])] }),
  "user-set": (user) => withUser(user, ({ description, groups: [, ...old] }, basis) => openForm("user-set", {
    staysOpen: true, subject: user, values: { user, ...basis }, fields: userFields(description, old),
    convert: ({ group = old, ...entries }) => ({ ...entries, add_group: without(group, old), remove_group: without(old, group) }),
  })),
  "user-password": (user) => withUser(user, (_row, basis) => openForm("user-password", { staysOpen: true, subject: user, values: { user, ...basis }, fields: [PASSWORD] })),
  "user-disable": (user) => openForm("user-disable", { subject: user, values: { user } }),
  "user-enable": (user) => withUser(user, (_row, basis) => openForm("user-enable", { subject: user, values: { user, ...basis } })),
  "user-remove": (user) => withUser(user, (_row, basis) => openForm("user-remove", { subject: user, values: { user, ...basis } })),
  "group-add": () => openForm("group-add", { staysOpen: true, fields: [{ name: "group", label: "Name", required: true }] }),
  "group-remove": (group) => openForm("group-remove", { subject: group, values: { group } }),
};

byId("user-filter").addEventListener("input", showUsers);
