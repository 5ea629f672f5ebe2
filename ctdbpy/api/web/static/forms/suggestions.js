// SPDX-License-Identifier: GPL-3.0-or-later
// What could complete the text of a field.

import { query, watch } from "../store.js";

const SUGGESTIONS_MAX = 200;

const choices = async (name, values) => (await query(name, values)).choices ?? [];
const containing = (names, part) => names.filter((name) => name.toLowerCase().includes(part.trim().toLowerCase())).slice(0, SUGGESTIONS_MAX);

export const directories = { suggest: (prefix) => choices("directories", { prefix }) };
export const groups = { suggest: (part) => choices("groups", { part }) };
export const localGroups = { suggest: (part) => containing(watch("local-groups").data?.groups.map((each) => each.group) ?? [], part) };

export const accounts = {
  async suggest(part) {
    const users = containing(watch("users").data?.users.map((each) => each.user) ?? [], part);
    return [...users, ...(await groups.suggest(part.replace(/^@/, ""))).map((each) => `@${each}`)];
  },
};
