// SPDX-License-Identifier: GPL-3.0-or-later
// The actions on NFS exports.

import { url } from "../parts/elements.js";
import { formItem, storedItem } from "./form.js";
import { storedSpace } from "./shares.js";
import { directories, groups } from "./suggestions.js";

const INPUTS = { path: directories, group: groups, sec: { suggest: () => ["sys", "krb5", "krb5i", "krb5p"] } };

const isEverybody = (client) => /^(\*|0\.0\.0\.0\/0|::\/0)(\(|$)/.test(client);
const cautionOf = (had) => ({ clients = [] }) => [clients.some(isEverybody) && !had.some(isEverybody) && "any host may mount this export."];

export const addExportItem = () => formItem("export-add", { inputs: INPUTS, caution: cautionOf([]) });

export function exportItems(row) {
  const { path } = row;
  const about = { subject: path, values: { path } };
  if (!row.is_managed) return [formItem("export-adopt", about)];
  const find = (answer) => answer.exports.find((each) => each.is_managed && each.path === path);
  const onStored = (name, toOptions) => storedItem(name, ["exports"], find, (stored) => ({ ...about, ...toOptions(stored) }));
  return [
    onStored("export-set", (stored) => ({
      inputs: { ...INPUTS, clients: { is_required: true } },
      stored: { ...stored, ...storedSpace(stored), read_only: stored.is_read_only, versions: stored.versions.join(",") },
      caution: cautionOf(stored.clients),
    })),
    row.snapshots && formItem("export-snapshot", about),
    onStored("export-remove", () => ({ onDone: () => (location.hash = url("shares", "nfs")) })),
  ];
}
