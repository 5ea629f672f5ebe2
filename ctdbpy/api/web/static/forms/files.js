// SPDX-License-Identifier: GPL-3.0-or-later
// The actions on open files.

import { h } from "../dom.js";
import { loadDialog, openDialog } from "../parts/dialog.js";
import { item } from "../parts/menu.js";
import { query } from "../store.js";
import { formItem, openForm } from "./form.js";

export function fileItems({ path, handle, client }) {
  const closeItem = (name, words, handles) => item("close") && { name, words, run: () => close(path, handles) };
  return [
    { name: "why-file", words: "Why it is locked…", run: () => explain(path) },
    client && closeItem("close", "Close for this client…", [handle]),
    closeItem("close-all", "Close for all clients…", []),
  ];
}

export const nfsClientItems = ({ client }) => [formItem("free-locks", { subject: client, values: { client } })];

async function explain(path) {
  const why = await loadDialog(path, query("why-file", { path }));
  if (why) openDialog(path, h("ul", { class: "bullets" }, why.because.map((each) => h("li", {}, each))));
}

// Closes only the handles that the question has named.
async function close(path, handles) {
  const plan = await loadDialog(path, query("plan-close", { path, handles }));
  if (plan) openForm("close", { subject: path, question: plan.question, values: { path: plan.path, handles: plan.handles } });
}
