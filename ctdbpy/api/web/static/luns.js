// SPDX-License-Identifier: GPL-3.0-or-later
// iSCSI LUNs, and the forms that add, grow and remove them.

import { formButton, openForm, withStored } from "./actions.js";
import { byId, cardTable, formatBytes, h, isCluster, note, show, withNodeNames } from "./dom.js";
import { suggestDirectories } from "./shares.js";

// After an error, the rows of the last good answer stay.
let list = { luns: [] };

export function setLuns(answer) {
  list = answer.error ? { ...list, error: answer.error } : answer;
}

const nameOf = (lun) => `LUN ${lun.number} of ${lun.target}`;

export function showLuns() {
  show(byId("lun-list"),
    list.luns.length > 0 && cardTable(["LUN", "Address", "Access", ""], list.luns.map((lun) => ({ key: nameOf(lun), cells: [
      [nameOf(lun), h("span", { class: "badge" }, "iSCSI"), h("small", {}, lun.file, lun.size_bytes && ` · ${formatBytes(lun.size_bytes)}`)],
      { "0.0.0.0": "any IPv4 address", "::": "any IPv6 address" }[lun.address] ?? lun.address,
      [lun.is_read_only ? "read-only" : "read, write", h("small", {}, lun.initiators.join(", "))],
      lun.is_managed ? [formButton("lun-grow", "Grow…", nameOf(lun)), " ", lun.initiators.length > 1 && formButton("lun-revoke", "Revoke…", nameOf(lun)), " ", formButton("lun-remove", "Remove…", nameOf(lun))] : h("small", { title: "Change it in iscsi.yaml" }, "made by hand"),
    ] }))),
    list.error && note(`The LUNs are unknown: ${withNodeNames(list.error)}`));
}

const withLun = (name, open) => withStored(name, "luns", (lun) => nameOf(lun) === name, open);

export const FORMS = {
  "lun-add": () => openForm("lun-add", { staysOpen: true, fields: [
    { name: "target", label: "Target", required: true, suggest: () => [...new Set(list.luns.map((lun) => lun.target))], help: "Such as iqn.2026-11.com.example:mail. It is created if needed." },
    { name: "file", label: "File", required: true, suggest: suggestDirectories, help: isCluster() ? "On the cluster file system." : undefined },
    { name: "size", label: "Size of a new file", help: "Such as 100G." },
    { name: "address", label: "Public address of a new target", help: "A single server needs none." },
    { name: "initiator", label: "Initiators", value: [], help: "Names, addresses or networks, with commas between them." },
    { name: "read_only", label: "Read-only", value: false },
    { name: "sparse", label: "Do not reserve its space", value: false },
    { name: "reservations_lost", label: "Accept that a failover loses persistent reservations", value: false, help: "A target with several initiators needs this." },
    { name: "all_luns", label: "Accept that each initiator of the target gets all its LUNs (--all-luns)", value: false },
  ] }),
  "lun-grow": (name) => withLun(name, ({ target, number }, basis) => openForm("lun-grow", {
    staysOpen: true, subject: name, values: { target, number, ...basis },
    fields: [{ name: "size", label: "New size", required: true, help: "Of the whole LUN, such as 200G." }],
    question: "it can never shrink again. All sessions at its address log in again, and lose their reservations",
  })),
  "lun-revoke": (name) => withLun(name, ({ target, initiators }, basis) => openForm("lun-revoke", {
    staysOpen: true, subject: target, values: { target, ...basis },
    fields: [{ name: "initiator", label: "Initiator", required: true, suggest: () => initiators }],
    question: "the initiator loses all LUNs of this target. All sessions at its address log in again",
  })),
  "lun-remove": (name) => withLun(name, ({ target, number }, basis) => openForm("lun-remove", { values: { target, number, ...basis } })),
};
