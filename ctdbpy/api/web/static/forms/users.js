// SPDX-License-Identifier: GPL-3.0-or-later
// The actions on local users and groups.

import { formItem, storedItem } from "./form.js";
import { localGroups } from "./suggestions.js";

// As for ctdbctl, a group may be written with its @, and in any case.
const folded = (group) => group.replace(/^@/, "").toLowerCase();
const without = (groups, others) => groups.filter((each) => !others.map(folded).includes(folded(each)));

export const addUserItem = () => formItem("user-add", { inputs: { group: localGroups } });
export const addGroupItem = () => formItem("group-add");
export const groupItems = ({ group }) => [formItem("group-remove", { subject: group, values: { group } })];

export function userItems({ user, is_managed, is_disabled }) {
  if (!is_managed) return [];
  const about = { subject: user, values: { user } };
  const find = (answer) => answer.users.find((each) => each.user === user);
  const onStored = (name, toOptions = () => ({})) => storedItem(name, ["users"], find, (stored) => ({ ...about, ...toOptions(stored) }));
  return [
    onStored("user-set", ({ description, groups: [, ...old] }) => ({
      stored: { description, add_group: old },
      inputs: { add_group: localGroups },
      hint: "A user who leaves a group is disconnected.",
      convert: ({ add_group: wanted = old, ...entries }) => ({ ...entries, add_group: without(wanted, old), remove_group: without(old, wanted) }),
    })),
    onStored("user-password"),
    is_disabled ? onStored("user-enable") : formItem("user-disable", about),
    onStored("user-remove"),
  ];
}
