// SPDX-License-Identifier: GPL-3.0-or-later
// The receivers of alerts, and the forms that change them.

import { formButton, openForm } from "./actions.js";
import { byId, cardTable, note, show, stateLabel, withNodeNames } from "./dom.js";

// After an error, the rows of the last good answer stay.
let list = { receivers: [] };

export function setReceivers(answer) {
  list = answer.error ? { ...list, error: answer.error } : answer;
}

export function showAlerts() {
  show(byId("alert-buttons"), formButton("alert-add", "Add receiver…"));
  show(byId("alert-list"),
    list.receivers.length > 0 && cardTable(["Receiver", "Kind", "State", ""], list.receivers.map(({ receiver, kind, is_failing }) => ({ key: receiver, cells: [
      receiver,
      kind,
      kind && !is_failing ? stateLabel("OK", "no failure") : stateLabel("WARNING", kind ? "failing" : "no URL"),
      [formButton("alert-test", "Test…", receiver), " ", formButton("alert-remove", "Remove…", receiver)],
    ] }))),
    list.error ? note(withNodeNames(list.error)) : list.at && !list.receivers.length && note("Nobody is told of faults yet."));
}

export const FORMS = {
  "alert-add": () => openForm("alert-add", { staysOpen: true, fields: [
    { name: "receiver", label: "Name", required: true },
    { name: "url", label: "URL", required: true, help: "A URL of Apprise: the scheme 'mailtos' is for mail, and 'jsons' for a webhook. The manual has examples. It is never shown again." },
  ] }),
  "alert-test": (receiver) => openForm("alert-test", { staysOpen: true, subject: receiver, values: { receiver } }),
  "alert-remove": (receiver) => openForm("alert-remove", { subject: receiver, values: { receiver } }),
};
