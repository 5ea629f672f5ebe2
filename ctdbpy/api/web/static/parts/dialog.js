// SPDX-License-Identifier: GPL-3.0-or-later
// The one modal dialog.

import { byId, h, show } from "../dom.js";
import { capitalize } from "../format.js";
import { note } from "./elements.js";

const element = byId("ask");

export const closeDialog = () => element.close();

// True while the dialog shows this element. The user may have left it, or have opened another.
export const isShown = (part) => part.isConnected && element.open;

export function openDialog(title, body, buttons = [], onSubmit = null) {
  const cancel = h("button", { type: "button", id: "ask-cancel", onclick: closeDialog }, onSubmit ? "Cancel" : "Close");
  byId("ask-title").textContent = title;
  byId("ask-body").replaceChildren(h("div", {}, body));
  byId("ask-result").replaceChildren();
  byId("ask-buttons").replaceChildren(...buttons.filter(Boolean), cancel);
  byId("ask-form").onsubmit = (event) => {
    event.preventDefault();
    onSubmit?.();
  };
  if (!element.open) element.showModal();
  // A second Enter must not confirm a question that the user has not read.
  (byId("ask-body").querySelector("input, select, textarea") ?? cancel).focus();
}

// Shows what has become of the dialog's request, beside its buttons.
export const showResult = (...content) => show(byId("ask-result"), content);
export const showRefusal = (text) => showResult(h("p", { class: "callout ERROR" }, capitalize(text)));

// Shows the dialog while a query runs. Returns the answer, or null if it has failed or the user has left.
export async function loadDialog(title, request) {
  const waiting = note("Loading…");
  openDialog(title, waiting);
  const answer = await request;
  if (!isShown(waiting)) return null;
  if (answer.error === undefined) return answer;
  waiting.remove();
  showRefusal(answer.error);
  return null;
}

element.addEventListener("close", () => {
  if (element.open) return;
  // No password stays in the page.
  byId("ask-body").replaceChildren();
  // The row whose menu has opened the dialog may be gone.
  if (document.activeElement === document.body) byId("view").focus({ preventScroll: true });
});
