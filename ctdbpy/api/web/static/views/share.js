// SPDX-License-Identifier: GPL-3.0-or-later
// The page of one share or export: its settings, access, clients, space and snapshots.

import { h } from "../dom.js";
import { capitalize } from "../format.js";
import { exportItems } from "../forms/exports.js";
import { shareItems } from "../forms/shares.js";
import { renderAccess } from "../parts/access.js";
import { card, facts, heading, link, loaded, note, small, spaceBar, time } from "../parts/elements.js";
import { list } from "../parts/list.js";
import { button, menuButton } from "../parts/menu.js";
import { renderState, stateOfServed } from "../parts/states.js";
import { session } from "../session.js";
import { watch } from "../store.js";
import { clientList } from "./clients.js";

const yesNo = (value) => (value === null ? null : value ? "yes" : "no");

export const featuresOf = (row) => [row.admits_guests && "guests", row.is_continuous && "continuous", row.is_durable && "durable", ...(row.purposes ?? []), row.sec, row.snapshots && "snapshots", row.quota_bytes && "quota"].filter(Boolean);

// Pairs of a right and those who have it by the share's lists. The files' permissions count, too.
export function accessOfShare(row) {
  // In Samba's lists, %S is the share's name. For [homes], that is the name of its user.
  const resolve = (name) => name.replace("%S", row.share.toLowerCase() === "homes" ? "its owner" : row.share);
  const named = [...row.write, ...row.read];
  const ofOthers = row.is_read_only ? "read" : row.access === "rw" && !named.length ? "read and write" : "may connect";
  return [
    [row.is_read_only ? "read" : "write", row.write],
    ["read only", row.read],
    [ofOthers, row.admits_all ? ["everybody"] : row.allow.filter((name) => !named.includes(name))],
    ["group of the directory", row.group ? [`@${row.group}`] : []],
    ["refused", row.deny],
    ["only from", row.hosts_allow],
  ].filter(([, names]) => names.length).map(([what, names]) => [what, names.map(resolve)]);
}

export const accessOfExport = (row) => (row.is_read_only ? "read-only" : row.clients.some((each) => each.includes("(")) ? "by client" : "read, write");

const breadcrumb = (words, kind) => h("p", { class: "note", "data-key": "back" }, link(`← ${words}`, "shares", kind));
// Each card shows the buttons of its own subject, and the heading's menu has all.
const buttons = (items, ...names) => items.filter((each) => names.includes(each?.name)).map((each) => button(each));

export function renderShare(name) {
  const found = watch("share", { share: name }, 30);
  const items = found.data ? shareItems(found.data.share) : [];
  const render = ({ share: row, clients, client_count }) => [
    h("div", { class: "columns", "data-key": "columns" },
      card("settings", "Settings", buttons(items, "share-set", "share-options", "share-adopt"), facts([
        ["State", renderState(stateOfServed(row, "smb", found.isCurrent))],
        ["Clients open", row.network_path],
        ["Directory", row.path],
        ["Description", row.comment],
        ["Space", spaceBar(row)],
        ["Features", featuresOf(row).join(", ")],
        ["Listed for clients", yesNo(row.is_browseable)],
        ["Writes through", yesNo(row.writes_through)],
        ["Windows ACLs", row.is_managed && yesNo(row.has_acls)],
        ["VFS modules", row.modules.join(", ")],
        ["Samba options", Object.keys(row.options).length > 0 && Object.entries(row.options).map(([option, value]) => h("div", {}, h("code", {}, `${option} = ${value}`)))],
        ["Made by hand", !row.is_managed && "Adopt it to change it here."],
      ])),
      h("div", { class: "stack" },
        card("lists", "Access", buttons(items, "share-grant", "share-revoke"), facts(accessOfShare(row).map(([what, names]) => [capitalize(what), names.join(", ")]))),
        row.is_managed && snapshotCard({ share: row.share }, buttons(items, "share-snapshot")))),
    card("connected", "Clients", [], clientList(`clients of ${row.share}`, clients, client_count)),
    session.role === "administer" && card("access", "Who has access", [], renderAccess(row.share)),
  ];
  return [breadcrumb("SMB shares", "smb"), heading(name, menuButton(name, items, "Actions ▾")), loaded(found, render)];
}

export function renderExport(path) {
  const found = watch("exports");
  const rows = found.data?.exports.filter((each) => each.path === path) ?? [];
  const items = rows.length ? exportItems(rows[0]) : [];
  const render = ([row]) => h("div", { class: "columns", "data-key": "columns" },
    card("settings", "Settings", buttons(items, "export-set", "export-adopt"), facts([
      ["State", renderState(stateOfServed(row, "nfs", found.isCurrent))],
      ["Clients mount", row.mount_path || row.path],
      ["Space", spaceBar(row)],
      ["Access", rows.map((each) => h("div", {}, `${accessOfExport(each)}: ${each.clients.join(", ")}`))],
      ["Root squash", yesNo(row.root_squash)],
      ["Only ports below 1024", yesNo(row.privileged_port)],
      ["Security", row.sec],
      ["Versions of NFS", row.versions.join(", ") || "all"],
      ["Made by hand", !row.is_managed && "Adopt it to change it here."],
    ])),
    row.is_managed && snapshotCard({ path }, buttons(items, "export-snapshot")));
  return [
    breadcrumb("NFS exports", "nfs"),
    heading(path, menuButton(path, items, "Actions ▾")),
    loaded(found, () => (rows.length ? render(rows) : note("There is no such export."))),
  ];
}

function snapshotCard(subject, actions) {
  const render = ({ snapshots, schedule, reason }) => (reason ? note(`${capitalize(reason)}.`) : [
    note(schedule ? `It keeps ${schedule}.` : "It has no schedule; its settings can give it one."),
    list(`snapshots ${subject.share ?? subject.path}`, {
      rows: snapshots,
      what: "snapshots",
      empty: "There is no snapshot yet.",
      key: (each) => each.name,
      columns: [
        { title: "Taken", value: (each) => `${each.at} ${each.path}`, cell: (each) => [time(each.at) ?? each.name, small(each.path)] },
        { title: "Kind", value: (each) => each.kind },
      ],
    }),
  ]);
  return card("snapshots", "Snapshots", actions, loaded(watch("snapshots", subject), render));
}
