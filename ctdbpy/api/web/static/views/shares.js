// SPDX-License-Identifier: GPL-3.0-or-later
// The lists of SMB shares, NFS exports and iSCSI LUNs.

import { h } from "../dom.js";
import { formatBytes, someOf } from "../format.js";
import { addExportItem, exportItems } from "../forms/exports.js";
import { addLunItem, lunItems, lunName } from "../forms/luns.js";
import { addShareItem, shareItems } from "../forms/shares.js";
import { badge, heading, link, loaded, note, percentUsed, small, spaceBar, tabs } from "../parts/elements.js";
import { list } from "../parts/list.js";
import { button } from "../parts/menu.js";
import { renderState, stateOfServed } from "../parts/states.js";
import { isCluster, watch } from "../store.js";
import { accessOfExport, accessOfShare, featuresOf, renderExport, renderShare } from "./share.js";

const TABS = [["SMB shares", "shares", "smb"], ["NFS exports", "shares", "nfs"], ["iSCSI LUNs", "shares", "iscsi"]];
const NAMES_MAX = 4;

export function renderShares(kind = "smb", name, part) {
  if (name) return kind === "nfs" ? renderExport(name) : renderShare(name, part);
  const [addItem, content] = ({ nfs: exportList, iscsi: lunList }[kind] ?? shareList)();
  return [heading("Shares", button(addItem, "main")), tabs(kind, TABS), h("section", { class: "card", id: "list", "data-key": "list" }, content)];
}

const stateColumn = (service, { isCurrent }) => ({
  title: "State",
  value: (row) => stateOfServed(row, service, isCurrent).words,
  cell: (row) => renderState(stateOfServed(row, service, isCurrent)),
});
const spaceColumn = { title: "Space", isNumber: true, value: percentUsed, cell: spaceBar };
const badgesOf = (row) => [!row.is_managed && "made by hand", ...featuresOf(row)].filter(Boolean);

// The [homes] of a distribution's smb.conf has no directory, no space and no actions.
const isStockHomes = (row) => row.share.toLowerCase() === "homes" && !row.is_managed && !row.path;

function shareList() {
  const found = watch("shares");
  const render = ({ shares }) => {
    // Nobody has asked for that share. So it is hidden while it has a problem, as on a cluster without smbd.
    const rows = shares.filter((row) => !isStockHomes(row) || (isCluster() && !row.problem));
    const hasUnlistedHomes = !isCluster() && shares.some((row) => isStockHomes(row) && !row.problem);
    const columns = [
      {
        title: "Share",
        value: (row) => [row.share, row.path, row.comment, ...badgesOf(row)].join("\n"),
        cell: (row) => [link(row.share, "shares", "smb", row.share), badgesOf(row).map(badge), small([row.path, row.comment].filter(Boolean).join(" · "))],
      },
      stateColumn("smb", found),
      spaceColumn,
      {
        title: "Access",
        value: (row) => accessOfShare(row).flat(2).join(" "),
        cell: (row) => accessOfShare(row).map(([what, names]) => h("div", {}, `${what}: ${someOf(names, NAMES_MAX)}`)),
      },
    ];
    return [
      list("shares", { rows, columns, key: (row) => row.share, menu: shareItems, what: "shares", empty: "Nothing is shared by SMB yet." }),
      hasUnlistedHomes && note("By smb.conf, users who have a home directory on this host can also open that."),
    ];
  };
  return [addShareItem(), loaded(found, render)];
}

function exportList() {
  const found = watch("exports");
  const columns = [
    { title: "Export", value: (row) => [row.path, ...badgesOf(row)].join("\n"), cell: (row) => [link(row.path, "shares", "nfs", row.path), badgesOf(row).map(badge)] },
    stateColumn("nfs", found),
    spaceColumn,
    { title: "Access", value: (row) => row.clients.join(" "), cell: (row) => [accessOfExport(row), small(someOf(row.clients, NAMES_MAX))] },
  ];
  // Exports that were made by hand may have one path.
  const key = (row) => (row.is_managed ? row.path : `${row.path} for ${row.clients}`);
  return [addExportItem(), loaded(found, ({ exports }) => list("exports", { rows: exports, columns, key, menu: exportItems, what: "exports", empty: "Nothing is exported by NFS yet." }))];
}

function lunList() {
  const found = watch("luns");
  const columns = [
    { title: "LUN", value: (lun) => `${lun.target} ${lun.number} ${lun.file}`, cell: (lun) => [lunName(lun), !lun.is_managed && badge("made by hand"), small(lun.file)] },
    stateColumn("iscsi", found),
    { title: "Size", isNumber: true, value: (lun) => lun.size_bytes, cell: (lun) => formatBytes(lun.size_bytes) },
    { title: "Address", value: (lun) => ({ "0.0.0.0": "any IPv4 address", "::": "any IPv6 address" })[lun.address] ?? lun.address },
    { title: "Access", value: (lun) => lun.initiators.join(" "), cell: (lun) => [lun.is_read_only ? "read-only" : "read, write", small(someOf(lun.initiators, NAMES_MAX))] },
  ];
  return [addLunItem(found.data?.luns ?? []), loaded(found, ({ luns }) => list("luns", { rows: luns, columns, key: lunName, menu: lunItems, what: "LUNs", empty: "No disk is served by iSCSI yet." }))];
}
