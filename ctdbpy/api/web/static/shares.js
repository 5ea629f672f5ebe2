// SPDX-License-Identifier: GPL-3.0-or-later
// SMB shares and NFS exports: whether they are served, how full they are, and the forms that change them.

import { accessButton, openAccess, renderChanges } from "./access.js";
import { formButton, openForm, withStored } from "./actions.js";
import { byId, cardTable, formatBytes, h, isCluster, note, pluralize, show, stateLabel, svg, timeElement, withNodeNames } from "./dom.js";
import { query } from "./session.js";
import { suggestUsers } from "./users.js";

const NEARLY_FULL_PERCENT = 90;
const TITLES = { shares: "SMB shares", exports: "NFS exports" };

// The last answers. After an error, the rows of the last good one stay, with their time.
const lists = { shares: { rows: [] }, exports: { rows: [] } };

export function setList(kind, answer) {
  lists[kind] = answer.error ? { ...lists[kind], error: answer.error } : { rows: answer[kind], at: answer.at };
}

const allRows = () => [...lists.shares.rows, ...lists.exports.rows];
// The [homes] of a distribution's smb.conf has no directory, no space and no buttons.
const isStockHomes = (row) => row.share?.toLowerCase() === "homes" && !row.is_managed && !row.path;
// Nobody has asked for Debian's [homes]. So it is hidden while it has a problem, as on a cluster without smbd.
const shownRows = () => allRows().filter((row) => !isStockHomes(row) || (isCluster() && !row.problem));
const isComplete = () => Object.values(lists).every((list) => list.at);
const placeholder = () => (Object.values(lists).some((list) => list.error) ? "Unknown" : "…");
const percentUsed = (row) => Math.floor(100 * (1 - row.free_bytes / row.size_bytes));
const spaceLevel = (row) => (row.is_full ? "ERROR" : percentUsed(row) >= NEARLY_FULL_PERCENT ? "WARNING" : "OK");
const freeSpace = (row) => `${formatBytes(row.free_bytes)} free of ${formatBytes(row.size_bytes)}`;

// The verdict is newer than the list and covers all nodes, so it comes first.
export function stateOf(row, { verdict, nodes }) {
  if (verdict.is_cut_off) return { level: "ERROR", words: "not served here" };
  const errors = verdict.findings.filter((each) => each.level === "ERROR");
  const hasAddress = nodes.some((node) => node.addresses.length);
  if (errors.some((each) => each.cause === "no_service" || (each.cause === "address_unserved" && !hasAddress))) return { level: "ERROR", words: "not served" };
  const own = verdict.findings.find((each) => each.subject === row.path && each.level !== "OK");
  const why = row.problem || withNodeNames(own?.text);
  if (own?.level === "ERROR" || row.problem) return { level: "ERROR", words: "failing", why };
  // The list shows each share that is full. But a check that hangs names only its first directory.
  const general = errors.find((each) => each.code !== "file_system_full" && (row.share || each.cause !== "domain"));
  if (general?.cause === "address_unserved") return { level: "ERROR", words: "partly served", why: withNodeNames(general.text) };
  if (general) return { level: "UNKNOWN", words: "may be failing", why: withNodeNames(general.text) };
  if (lists[row.share ? "shares" : "exports"].error) return { level: "UNKNOWN", words: "unknown", why };
  if (row.is_checked === false) return { level: "", words: "not checked", why: "It has no directory of its own." };
  return { level: why ? "WARNING" : "OK", words: "served", why };
}

// The tiles of the overview.
export function served(status) {
  const rows = shownRows();
  if (!rows.length) return { value: isComplete() ? "None yet" : placeholder() };
  const states = rows.map((row) => stateOf(row, status));
  const level = ["ERROR", "UNKNOWN"].find((each) => states.some((state) => state.level === each));
  if (!level) return { level: "OK", value: `${states.filter((state) => state.level).length} served`, detail: `${pluralize(rows.filter((row) => row.share).length, "SMB share")}, ${pluralize(lists.exports.rows.length, "NFS export")}` };
  const affected = rows.filter((row, index) => states[index].level === level);
  return { level, value: `${affected.length} of ${rows.length} ${stateOf(affected[0], status).words}`, detail: affected.map((row) => row.share ?? row.path).join(", ") };
}

export function fullest() {
  const [row] = allRows().filter((each) => each.size_bytes).sort((a, b) => percentUsed(b) - percentUsed(a));
  if (!row) return { value: isComplete() ? "–" : placeholder() };
  return { level: spaceLevel(row).replace("OK", ""), value: `${percentUsed(row)} % used`, detail: `${row.share ?? row.path}: ${formatBytes(row.free_bytes)} free` };
}

export function showShares(status) {
  const rows = shownRows();
  const hasUnlistedHomes = allRows().some((row) => isStockHomes(row) && !row.problem && !rows.includes(row));
  show(byId("share-buttons"), formButton("share-add", "Add share…"), formButton("export-add", "Add NFS export…"), formButton("lun-add", "Add iSCSI LUN…"));
  show(byId("share-list"),
    rows.length ? cardTable(["Share", "State", "Space", "Access", ""], rows.map((row) => renderRow(row, status))) : isComplete() && note("Nothing is shared yet."),
    hasUnlistedHomes && note("By smb.conf, users who have a home directory on this host can also open that."),
    Object.entries(lists).map(([kind, list]) => list.error
      ? note(TITLES[kind], list.at ? [" as of ", timeElement(list.at)] : " are unknown", `: ${withNodeNames(list.error)}`)
      : !list.at && note(`Asking for the ${TITLES[kind]}…`)));
}

function renderRow(row, status) {
  const [kind, name] = row.share ? ["share", row.share] : ["export", row.path];
  const state = stateOf(row, status);
  return { key: `${kind} ${name}${row.is_managed || row.share ? "" : ` ${row.export_id} ${row.clients}`}`, cells: [
    [name, h("span", { class: "badge" }, row.share ? "SMB" : "NFS"), featuresOf(row).map((each) => h("span", { class: "badge" }, each)), row.share && h("small", {}, [row.network_path, row.path, row.comment].filter(Boolean).join(" · "))],
    [stateLabel(state.level, state.words), state.why && h("small", {}, state.why)],
    row.size_bytes
      ? [(row.quota_bytes || spaceLevel(row) !== "OK") && svg("svg", { class: "usage", "aria-hidden": "true" }, svg("rect", { class: spaceLevel(row), width: `${percentUsed(row)}%`, height: "100%" })),
        h("small", {}, `${row.quota_bytes ? "Quota" : "File system"}: ${percentUsed(row)} % used, ${freeSpace(row)}`)]
      : "–",
    [accessOf(row), row.share && h("div", {}, accessButton(name), " ", row.is_managed && !row.purposes.includes("homes")
      && [formButton("share-grant", "Grant…", name), " ", formButton("share-revoke", "Revoke…", name)])],
    row.is_managed
      ? [formButton(`${kind}-set`, "Change…", name), " ", row.share && !row.purposes.includes("homes") ? formButton("share-rename", "Rename…", name) : null, " ",
        row.snapshots ? formButton(`${kind}-snapshot`, "Snapshot…", name) : null, " ",
        row.share && (isCluster() || row.is_continuous) ? formButton("share-continuous", "Availability…", name) : null, " ", formButton(`${kind}-remove`, "Remove…", name)]
      : [h("small", {}, "made by hand"), row.share && row.is_checked ? formButton("share-adopt", "Adopt…", name) : null],
  ] };
}

const featuresOf = (row) => [row.admits_guests && "guests", row.is_continuous && "continuous", row.is_durable && "durable", row.writes_through && !row.is_continuous && "write-through", ...(row.purposes ?? []), row.sec, row.snapshots && "snapshots", row.quota_bytes && "quota"].filter(Boolean);

// In Samba's lists, %S is the share's name. For [homes], that is the name of its user.
const nameIn = (row) => (name) => name.replace("%S", row.share.toLowerCase() === "homes" ? "its owner" : row.share);

function accessOf(row) {
  if (!row.share) {
    const hasOwnOptions = row.clients.some((each) => each.includes("("));
    return [row.is_read_only ? "read-only" : hasOwnOptions ? "by client" : "read, write", h("small", {}, row.clients.join(", "))];
  }
  const lines = [
    ["may connect", row.admits_all ? ["all users"] : row.allow],
    ["group of the directory", row.group ? [`@${row.group}`] : []],
    [row.is_read_only ? "read" : "write", row.write],
    ["read", row.read],
    ["refused", row.deny],
    ["only from", row.hosts_allow],
  ].filter(([, names]) => names.length);
  const summary = row.access.replace(/^ro\b/, "read-only").replace(/^rw only/, "read; write only").replace(/^rw/, "read, write");
  return [summary, lines.map(([what, names]) => h("small", {}, `${what}: ${names.map(nameIn(row)).join(", ")}`))];
}

// -- forms ----------------------------------------------------------------------------------------------

const choices = async (name, values) => (await query(name, values)).choices ?? [];
export const suggestDirectories = (prefix) => choices("directories", { prefix });
const suggestGroups = (part) => choices("groups", { part });
const suggestNames = async (text) => [...suggestUsers(text), ...(await suggestGroups(text.replace(/^@/, ""))).map((each) => `@${each}`)];

const pathField = () => ({ name: "path", label: "Directory", required: true, suggest: suggestDirectories, help: `${isCluster() ? "On the cluster file system. " : ""}It is created if needed.` });
const OWNERS = [
  { name: "owner", label: "Owner (optional)" },
  { name: "group", label: "Group that can write (optional)", suggest: suggestGroups, help: "Owner and group apply to a new or empty directory." },
];
const ACCOUNT = { name: "account", label: "User or @group", required: true };
const INCLUDE_OTHERS = { name: "include_others", label: "Go on if other users gain or lose, too (--include-others)", value: false };
const NEW_SHARE = { admits_guests: false, writes_through: false, hosts_allow: [], stored_allow: [], stored_read: [], stored_write: [], read: [], purposes: [], is_read_only: false, is_browseable: true, has_acls: true, snapshots: "" };
const storageFields = (row) => [
  { name: "quota", label: "Quota", value: row.quota_bytes ? formatBytes(row.quota_bytes) : "", help: "Such as 500G. Needs CephFS or GlusterFS." },
  { name: "snapshots", label: "Snapshots to keep", value: row.snapshots, help: "Such as hourly=24,daily=7. A lower count deletes some. Needs CephFS." },
];
const shareFields = (row) => [
  { name: "comment", label: "Description (optional)", value: row.comment },
  { name: "write", label: "Who may write", value: row.stored_write, suggest: suggestNames, help: "Users and @groups, with commas between them." },
  { name: "read", label: "Who may read", value: row.stored_read, suggest: suggestNames, help: "If both are empty, all users may connect." },
  { name: "keeps_files", label: "Leave the permissions of existing files as they are", value: false, help: "New names may then be unable to use these files." },
  { title: "Purposes", fields: [
    ...(row.share ? [] : [{ name: "homes", label: "Home directories", value: false, help: "Each user gets a private directory. Name the share 'homes'." }]),
    { name: "macos", label: "For Macs", value: row.purposes.includes("macos") },
    { name: "time_machine", label: "For Time Machine", value: row.purposes.includes("time machine") },
    { name: "audit", label: "Keep an audit log", value: row.purposes.includes("audit") },
  ] },
  { title: "Quota and Previous Versions", fields: storageFields(row) },
  { title: "More", fields: [
    ...(row.share ? [] : OWNERS),
    { name: "allow", label: "Who else may connect", value: row.stored_allow, suggest: suggestNames, help: "This grants no access to files." },
    { name: "read_only", label: "Read-only", value: row.is_read_only },
    // In a cluster, a new share writes through anyway.
    ...(row.share || !isCluster() ? [{ name: "write_through", label: "Write through", value: row.writes_through, help: "No acknowledged write is lost in a power failure. Writes are slower." }] : []),
    { name: "guest", label: "Admit guests, without a password", value: row.admits_guests },
    { name: "hosts_allow", label: "Only these clients", value: row.hosts_allow, help: "Addresses or networks, such as 192.0.2.0/24; or ALL." },
    { name: "hidden", label: "Hidden in the list of shares", value: !row.is_browseable },
    { name: "no_acls", label: "Keep no Windows ACLs and streams", value: !row.has_acls },
  ] },
];
const shareEntries = ({ hidden, no_acls, keeps_files, ...entries }) =>
  ({ ...entries, with_files: !keeps_files, ...(hidden !== undefined && { browseable: !hidden }), ...(no_acls !== undefined && { acls: !no_acls }) });
const withShare = (name, open) => withStored(name, "shares", (row) => row.share === name, open);
const withExport = (path, open) => withStored(path, "exports", (row) => row.is_managed && row.path === path, open);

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

function changedShare({ hosts_allow, ...entries }) {
  return {
    ...shareEntries(entries),
    ...(hosts_allow && (hosts_allow.length ? { hosts_allow } : { remove_option: ["hosts allow"] })),
    allow_all: entries.allow?.length === 0, no_readers: entries.read?.length === 0, no_writers: entries.write?.length === 0,
  };
}

const exportFields = (row) => [
  { name: "clients", label: "Clients", value: row.clients, required: true, help: "Hosts or networks, such as 192.0.2.0/24, with commas between them. One may have the options of /etc/exports instead of those below: backup(ro,no_root_squash)." },
  { name: "read_only", label: "Read-only", value: row.is_read_only },
  { name: "root_squash", label: "Treat root on the clients as nobody (root squash)", value: row.root_squash },
  { name: "privileged_port", label: "Admit only ports below 1024, so that users cannot claim to be others", value: row.privileged_port ?? false },
  { title: "Kerberos, versions and groups", fields: [
    { name: "sec", label: "Security", value: row.sec, suggest: () => ["sys", "krb5", "krb5i", "krb5p"], help: "krb5p encrypts, and needs a domain. sys turns Kerberos off." },
    { name: "versions", label: "Version of NFS", value: row.versions?.join(","), help: "3, 4 or all." },
    ...(row.path ? [{ name: "manage_gids", label: "The server looks up each user's groups", value: row.manage_gids ?? false }] : []),
  ] },
  { title: "Quota and snapshots", fields: storageFields(row) },
];

const isEverybody = (client) => /^\*(\(|$)/.test(client);

export const FORMS = {
  "share-add": () => openForm("share-add", {
    staysOpen: true,
    fields: [{ name: "share", label: "Name", required: true }, pathField(), ...shareFields(NEW_SHARE)],
    // Without the tick, the cluster chooses by what the directory has.
    convert: (entries) => shareEntries({ ...entries, no_acls: entries.no_acls || undefined }),
  }),
  "share-set": (share) => withShare(share, (row, basis) => openForm("share-set", {
    staysOpen: true, subject: share, values: { share, ...basis },
    fields: shareFields(row), convert: changedShare, caution: (entries) => listCautions(row, entries),
  })),
  "share-rename": (share) => withShare(share, (_row, basis) => openForm("share-rename", {
    staysOpen: true, subject: share, values: { share, ...basis },
    fields: [{ name: "name", label: "New name", required: true }],
    question: "its clients are disconnected, and need the new name. All its settings and permissions stay",
  })),
  "share-adopt": (share) => openForm("share-adopt", { staysOpen: true, subject: share, values: { shares: [share] } }),
  "share-access": (share) => openAccess(share, suggestNames),
  "share-grant": (share) => withShare(share, (_row, basis) => openForm("share-grant", {
    staysOpen: true, preview: renderChanges, subject: share, values: { share, ...basis },
    fields: [
      { ...ACCOUNT, suggest: suggestNames },
      { name: "read_only", label: "Only let them read", value: false },
      { name: "include_closed", label: "Also let them into closed folders (--include-closed)", value: false },
      INCLUDE_OTHERS,
    ],
  })),
  "share-revoke": (share) => withShare(share, (row, basis) => openForm("share-revoke", {
    staysOpen: true, preview: renderChanges, subject: share, values: { share, ...basis },
    fields: [{ ...ACCOUNT, suggest: () => ["write", "read", "allow"].flatMap((each) => row[each]) }, INCLUDE_OTHERS],
  })),
  "share-snapshot": (share) => openForm("share-snapshot", { subject: share, values: { share } }),
  "share-continuous": (share) => withShare(share, (row) => openForm("share-continuous", {
    staysOpen: true, subject: share, values: { share, off: row.is_continuous },
    fields: row.is_continuous ? [] : [
      { name: "durable", label: "Only for planned moves (durable handles)", value: false, help: "smbd does not restart, and writes are not synced." },
    ],
    question: row.is_continuous
      ? "this turns it off: open files will no longer survive the loss of a node. Have clients close their files first"
      : "this turns it on: open files and locks will survive the loss of a node. For the first such share smbd restarts, which ends all SMB connections",
  })),
  "share-remove": (share) => withShare(share, (_row, basis) => openForm("share-remove", { subject: share, values: { share, ...basis } })),
  "export-add": () => openForm("export-add", { staysOpen: true, fields: [pathField(), ...OWNERS, ...exportFields({ clients: [], is_read_only: false, root_squash: true, privileged_port: true })] }),
  "export-set": (path) => withExport(path, (row, basis) => openForm("export-set", {
    staysOpen: true, subject: path, values: { path, ...basis }, fields: exportFields(row),
    caution: ({ clients = [] }) => [clients.some(isEverybody) && !row.clients.some(isEverybody) && "any host may mount this export."],
  })),
  "export-snapshot": (path) => openForm("export-snapshot", { subject: path, values: { path } }),
  "export-remove": (path) => withExport(path, (_row, basis) => openForm("export-remove", { subject: path, values: { path, ...basis } })),
};
