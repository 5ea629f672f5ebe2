// SPDX-License-Identifier: GPL-3.0-or-later
// Local users and groups.

import { h } from "../dom.js";
import { someOf } from "../format.js";
import { addGroupItem, addUserItem, groupItems, userItems } from "../forms/users.js";
import { heading, loaded, tabs } from "../parts/elements.js";
import { list } from "../parts/list.js";
import { button } from "../parts/menu.js";
import { watch } from "../store.js";

const MEMBERS_NAMED_MAX = 12;

export function renderUsers(part = "users") {
  const isGroups = part === "groups";
  return [
    heading("Users", button(isGroups ? addGroupItem() : addUserItem(), "main")),
    tabs(part, [["Users", "users"], ["Groups", "users", "groups"]]),
    h("section", { class: "card", id: "list", "data-key": "list" }, isGroups ? loaded(watch("local-groups"), groupList) : loaded(watch("users"), userList)),
  ];
}

function describeLogin({ can_log_in, is_disabled, is_managed }) {
  const words = can_log_in ? "can log in" : is_disabled ? "disabled" : "has no password";
  return is_managed ? words : `${words}; made by hand`;
}

const userList = ({ users }) => list("users", {
  rows: users,
  what: "users",
  empty: "There is no local user. Users of a domain are managed in the domain.",
  key: (each) => each.user,
  menu: userItems,
  columns: [
    { title: "User", value: (each) => each.user },
    { title: "Full name", value: (each) => each.description },
    { title: "Groups", value: (each) => each.groups.map((group) => `@${group}`).join(", ") },
    { title: "Login", value: describeLogin },
    { title: "Id", isNumber: true, value: (each) => each.id },
  ],
});

const groupList = ({ groups }) => list("groups", {
  rows: groups,
  what: "groups",
  empty: "There is no local group.",
  key: (each) => each.group,
  menu: groupItems,
  columns: [
    { title: "Group", value: (each) => `@${each.group}` },
    { title: "Members", value: (each) => each.members.join(" "), cell: (each) => someOf(each.members, MEMBERS_NAMED_MAX) || "none" },
    { title: "Id", isNumber: true, value: (each) => each.id },
  ],
});
