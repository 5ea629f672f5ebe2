// SPDX-License-Identifier: GPL-3.0-or-later
// The backups of the cluster's settings and databases.

import { h } from "../dom.js";
import { formatBytes, nodeName } from "../format.js";
import { formItem } from "../forms/form.js";
import { commandItem } from "../forms/nodes.js";
import { directories } from "../forms/suggestions.js";
import { heading, loaded, marked, note, small, time } from "../parts/elements.js";
import { list } from "../parts/list.js";
import { button } from "../parts/menu.js";
import { isCluster, nodeOf, state, watch } from "../store.js";

export function renderBackups() {
  const found = watch("backups", {}, 30);
  const { has_key, schedule, nightly_has_secrets } = found.data ?? {};
  const create = formItem("backup-create", { inputs: { directory: directories, ...(has_key && { passphrase: false }) } });
  const setSchedule = formItem("backup-schedule", { inputs: { directory: directories }, values: { without_secrets: nightly_has_secrets === false } });
  return [
    heading("Backups", found.data && button(setSchedule), Boolean(schedule) && button(formItem("backup-unschedule")), button(create, "main")),
    h("section", { class: "card", id: "list", "data-key": "list" },
      note("A backup has the settings, users and databases. It does not have the files of the shares."),
      loaded(found, backupList)),
  ];
}

const placeOf = ({ nodes }) => (nodes.length === state.status.nodes.length ? "all" : nodes.map((number) => nodeName(nodeOf(number))).join(", "));
const contentOf = (backup) => `${backup.is_complete ? "complete" : "incomplete"}, ${backup.has_secrets ? "with" : "without"} passwords`;
const shellWord = (text) => (/^[\w./:@+-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

const restoreItem = ({ file, has_secrets }) => commandItem("backup-restore", "Restore", "A restore replaces the whole cluster, whose daemons have to be stopped:",
  `ctdbctl backup restore ${shellWord(file)}${has_secrets ? " --secrets KEY_FILE" : ""}`);

const backupList = ({ backups, schedule }) => [
  h("p", {}, schedule ? `A backup is made ${schedule}.` : "No nightly backup is set up."),
  list("backups", {
    rows: backups,
    what: "backups",
    empty: "There is no backup yet.",
    key: (each) => `${each.file} on ${placeOf(each)}`,
    menu: (each) => [restoreItem(each)],
    columns: [
      { title: "Made", value: (each) => each.at, cell: (each) => [time(each.at), small(each.is_nightly && "nightly")] },
      { title: "File", value: (each) => each.file },
      isCluster() && { title: "Nodes", value: placeOf },
      { title: "Content", value: contentOf, cell: (each) => marked(each.is_complete && each.has_secrets ? "OK" : "WARNING", contentOf(each)) },
      { title: "Size", isNumber: true, value: (each) => each.size_bytes, cell: (each) => formatBytes(each.size_bytes) },
    ],
  }),
];
