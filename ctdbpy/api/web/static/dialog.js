// SPDX-License-Identifier: GPL-3.0-or-later
// The one modal dialog, and the fields of its forms.

import { byId, h, note, withNodeNames } from "./dom.js";

export function dialog(title, body, buttons, onSubmit) {
  const cancel = h("button", { type: "button", id: "ask-cancel" }, onSubmit ? "Cancel" : "Back");
  cancel.onclick = () => byId("ask").close();
  byId("ask-title").textContent = title;
  byId("ask-body").replaceChildren(...body.flat(2).filter(Boolean));
  byId("ask-buttons").replaceChildren(...buttons, cancel);
  byId("ask-form").onsubmit = (event) => {
    event.preventDefault();
    onSubmit?.();
  };
  if (!byId("ask").open) byId("ask").showModal();
  // A second Enter must not confirm a question that the user has not read.
  (byId("ask-body").querySelector("input, select, button") ?? cancel).focus();
}

// No password stays in the page.
byId("ask").addEventListener("close", () => byId("ask").open || byId("ask-body").replaceChildren());

// Shows the dialog while a request runs. Returns the answer, or null if it has failed or the user has left.
export async function loadDialog(title, request) {
  const waiting = note("Asking…");
  dialog(title, [waiting], []);
  const answer = await request.catch((error) => ({ error: error.message }));
  if (!waiting.isConnected || !byId("ask").open) return null;
  if (answer.error === undefined) return answer;
  dialog(title, [h("p", { role: "alert" }, withNodeNames(answer.error))], []);
  return null;
}

// A field is { name, label, help, value, required, type, choices, suggest }. A boolean value makes a checkbox,
// and an array a list with commas. `suggest` returns what could complete a text. A group is { title, fields },
// and is folded unless one of its fields is set.
export const renderFields = (fields) => fields.map((field) => (field.fields
  ? h("details", { open: field.fields.some(({ value }) => value === true || value?.length > 0) }, h("summary", {}, field.title), renderFields(field.fields))
  : renderField(field)));

function renderField({ name, label, help, value = "", required, type, choices, suggest }) {
  const id = `field-${name}`;
  const text = () => h("input", { id, type, required, list: suggest && `${id}-choices`, value: [value].flat().join(", "), autocomplete: "off", autocapitalize: "off", spellcheck: "false" });
  const input = choices ? [label, h("select", { id }, choices.map(([words, each]) => h("option", { value: each }, words)))]
    : typeof value === "boolean" ? [h("input", { id, type: "checkbox", checked: value }), " ", label]
    : [label, text()];
  return h("label", { class: "field" }, input, suggest && picker(input[1], suggest, Array.isArray(value)), help && h("small", {}, help));
}

// Offers completions of an input, or of the last item in it. One query runs at a time.
function picker(input, suggest, isList) {
  const options = h("datalist", { id: `${input.id}-choices` });
  let isAsking = false;
  input.onfocus = input.oninput = async () => {
    if (isAsking) return;
    isAsking = true;
    for (let asked = null; asked !== input.value;) {
      asked = input.value;
      const head = isList ? asked.match(/^(.*,\s*)?/)[0] : "";
      const found = await suggest(asked.slice(head.length));
      options.replaceChildren(...found.map((each) => h("option", { value: head + each })));
    }
    isAsking = false;
  };
  return options;
}

// The entries that are required or changed. So a form does not undo another administrator's change.
export function readFields(fields) {
  const entries = {};
  for (const { name, value = "", required, type, choices } of fields.flatMap((field) => field.fields ?? field)) {
    const input = byId(`field-${name}`);
    const entry = choices ? Number(input.value)
      : typeof value === "boolean" ? input.checked
      : Array.isArray(value) ? input.value.split(",").map((each) => each.trim()).filter(Boolean)
      : type === "password" ? input.value : input.value.trim();
    if (String(entry) !== String(value) || (required && !Array.isArray(value))) entries[name] = entry;
  }
  return entries;
}
