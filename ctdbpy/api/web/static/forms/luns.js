// SPDX-License-Identifier: GPL-3.0-or-later
// The actions on iSCSI LUNs.

import { state } from "../store.js";
import { formItem, storedItem } from "./form.js";
import { directories } from "./suggestions.js";

export const lunName = (lun) => `LUN ${lun.number} of ${lun.target}`;

const addresses = { suggest: () => state.status.nodes.flatMap((node) => node.addresses) };

export const addLunItem = (luns) => formItem("lun-add", {
  inputs: { file: directories, address: addresses, target: { suggest: () => [...new Set(luns.map((lun) => lun.target))] } },
});

export function lunItems(lun) {
  if (!lun.is_managed) return [];
  const { target, number } = lun;
  const find = (answer) => answer.luns.find((each) => lunName(each) === lunName(lun));
  const onStored = (name, options) => storedItem(name, ["luns"], find, () => options);
  return [
    onStored("lun-grow", { subject: lunName(lun), values: { target, number } }),
    lun.initiators.length > 1 && onStored("lun-revoke", { subject: target, values: { target }, inputs: { initiator: { suggest: () => lun.initiators } } }),
    onStored("lun-set", { subject: target, values: { target }, inputs: { address: addresses } }),
    onStored("lun-remove", { subject: lunName(lun), values: { target, number } }),
  ];
}
