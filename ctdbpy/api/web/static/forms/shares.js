// SPDX-License-Identifier: GPL-3.0-or-later
// The actions on SMB shares.

import { formatBytes } from "../format.js";
import { renderChanges } from "../parts/access.js";
import { url } from "../parts/elements.js";
import { isCluster } from "../store.js";
import { formItem, storedItem } from "./form.js";
import { accounts, directories, groups } from "./suggestions.js";

const INPUTS = { path: directories, group: groups, write: accounts, read: accounts, allow: accounts, option: { isLines: true } };
// The flag that empties each list.
const EMPTYING = { allow: "allow_all", read: "no_readers", write: "no_writers", module: "no_modules" };

export const addShareItem = () => formItem("share-add", {
  values: { with_files: true },
  // In a cluster, a new share writes through anyway.
  inputs: { ...INPUTS, ...(isCluster() && { write_through: false }) },
});

export function shareItems(row) {
  const { share } = row;
  if (!row.is_managed) return [row.is_checked && formItem("share-adopt", { subject: share, values: { shares: [share] } })];
  const onStored = (name, toOptions = () => ({})) => storedItem(name, ["share", { share }], (answer) => answer.share, (stored) => {
    const options = toOptions(stored);
    return { subject: share, ...options, values: { share, ...options.values } };
  });
  const isHomes = row.purposes.includes("homes");
  const followTo = (...parts) => location.hash === url("shares", "smb", share) && (location.hash = url("shares", "smb", ...parts));
  return [
    onStored("share-set", changeOptions),
    !isHomes && onStored("share-grant", () => ({ preview: renderChanges, inputs: { account: accounts } })),
    !isHomes && onStored("share-revoke", (stored) => ({ preview: renderChanges, inputs: { account: { suggest: () => [...stored.write, ...stored.read, ...stored.allow] } } })),
    sambaOptionsItem(row),
    row.snapshots && formItem("share-snapshot", { subject: share, values: { share } }),
    (isCluster() || hasHandles(row)) && onStored("share-continuous", (stored) => ({ values: { off: hasHandles(stored) }, inputs: hasHandles(stored) ? { durable: false } : {} })),
    !isHomes && onStored("share-rename", () => ({ onDone: ({ name }) => followTo(name) })),
    onStored("share-remove", () => ({ onDone: () => followTo() })),
  ];
}

const hasHandles = (row) => row.is_continuous || row.is_durable;

export const storedSpace = (row) => ({ quota: row.quota_bytes ? formatBytes(row.quota_bytes) : "", snapshots: row.snapshots });

const changeOptions = (row) => ({
  values: { with_files: true },
  inputs: INPUTS,
  stored: {
    ...storedSpace(row),
    comment: row.comment,
    path: row.path,
    write: row.stored_write,
    read: row.stored_read,
    allow: row.stored_allow,
    module: row.stored_modules,
    read_only: row.stored_read_only,
    browseable: row.is_browseable,
    acls: row.has_acls,
    guest: row.admits_guests,
    hosts_allow: row.hosts_allow,
    write_through: row.writes_through,
    macos: row.purposes.includes("macos"),
    time_machine: row.purposes.includes("time machine"),
    audit: row.purposes.includes("audit"),
  },
  convert: withEmptiedLists,
  caution: (entries) => listCautions(row, entries),
});

function withEmptiedLists(entries) {
  const flags = Object.entries(EMPTYING).filter(([name]) => entries[name]?.length === 0).map(([, flag]) => [flag, true]);
  return { ...entries, ...Object.fromEntries(flags), ...(entries.hosts_allow?.length === 0 && { remove_option: ["hosts allow"] }) };
}

// What a change of the lists does beyond the names that were typed.
function listCautions(row, { allow = row.stored_allow, read = row.stored_read, write = row.stored_write, ...entries }) {
  const had = [...row.stored_allow, ...row.stored_read, ...row.stored_write];
  const names = [...allow, ...read, ...write];
  const limited = row.read.filter((each) => !row.stored_read.includes(each) && !names.includes(each));
  return [
    had.length && !names.length && "without a name in its lists, all users may connect to this share.",
    row.admits_all && names.length && `all users may connect now. Afterwards only ${names.join(", ")} may.`,
    read !== row.stored_read && read.length && limited.length && `${limited.join(", ")} will no longer be limited to reading.`,
    entries.guest && "anybody can connect without a password.",
    entries.remove_option && "clients from all addresses may connect.",
  ];
}

// Samba ignores case and blanks in the name of a parameter.
const optionName = (line) => line.split("=")[0].replace(/\s/g, "").toLowerCase();

// The list hides the values that may be secret, so this form has a query of its own.
const sambaOptionsItem = ({ share }) => storedItem("share-options", ["share-options", { share }], (answer) => answer, ({ options }) => {
  const lines = Object.entries(options).map(([name, value]) => `${name} = ${value}`);
  return {
    subject: share,
    values: { share },
    stored: { option: lines },
    inputs: { option: { isLines: true, help: "As in smb.conf, such as 'veto files = /.DS_Store/'. To remove one, delete its line." } },
    convert: ({ option = lines }) => ({
      option: option.filter((line) => !lines.includes(line)),
      remove_option: Object.keys(options).filter((name) => !option.map(optionName).includes(optionName(name))),
    }),
  };
});
