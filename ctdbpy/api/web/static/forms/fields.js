// SPDX-License-Identifier: GPL-3.0-or-later
// The inputs of a form. The server describes them, from the command's definition (`Field` in actions.py).
//
// The page adds to a field: `value`, which it begins with; `choices`, as [words, value]; `suggest(text)`, which
// returns what could complete a text; and `isLines`, for a list whose items may contain commas.

import { byId, h } from "../dom.js";

const YES_NO = [["Automatic", null], ["Yes", true], ["No", false]];

const idOf = (field) => `field-${field.name}`;
const choicesOf = (field) => field.choices ?? (field.kind === "flag" && field.value === null ? YES_NO : null);

// A section is folded unless the stored entry has a setting in it.
export function renderFields(fields) {
  const sections = Map.groupBy(fields, (field) => field.section);
  return [...sections].map(([title, members]) => (title
    ? h("details", { open: members.some((field) => field.isSet) }, h("summary", {}, title), members.map(renderField))
    : members.map(renderField)));
}

function renderField(field) {
  const id = idOf(field);
  const separator = field.isLines ? " One on each line." : " Put commas between several.";
  const text = field.help + (field.kind === "list" ? separator : "");
  const help = text && h("small", { id: `${id}-help` }, text);
  const common = { id, "aria-describedby": help ? help.id : null };
  const label = h("label", { for: id }, field.label, field.is_required && h("small", {}, " required"));
  if (field.kind === "flag" && !choicesOf(field)) {
    return h("div", { class: "field flag" }, h("input", { ...common, type: "checkbox", checked: field.value }), label, help);
  }
  return h("div", { class: "field" }, label, renderInput(field, common), help);
}

function renderInput(field, common) {
  if (choicesOf(field)) return h("select", common, choicesOf(field).map(([words, value]) => h("option", { selected: value === field.value }, words)));
  const typed = { ...common, required: field.is_required, autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
  if (field.isLines) return h("textarea", { ...typed, rows: 3 }, field.value.join("\n"));
  if (field.kind === "number") return h("input", { ...typed, type: "number", min: 0, value: field.value || null });
  if (field.kind === "secret") return renderSecret(h("input", { ...typed, type: "password" }), field);
  const input = h("input", { ...typed, value: [field.value ?? ""].flat().join(", "), list: field.suggest && `${common.id}-choices` });
  return [input, field.suggest && renderSuggestions(input, field)];
}

function renderSecret(input, field) {
  const toggle = ({ currentTarget }) => {
    input.type = input.type === "password" ? "text" : "password";
    currentTarget.setAttribute("aria-pressed", String(input.type === "text"));
  };
  return h("div", { class: "secret" }, input, h("button", { type: "button", "aria-pressed": "false", "aria-label": `Show: ${field.label}`, onclick: toggle }, "Show"));
}

// Offers completions of an input, or of the last item in it. One query runs at a time.
function renderSuggestions(input, field) {
  const options = h("datalist", { id: `${input.id}-choices` });
  let isAsking = false;
  input.onfocus = input.oninput = async () => {
    if (isAsking) return;
    isAsking = true;
    for (let asked = null; asked !== input.value;) {
      asked = input.value;
      const head = field.kind === "list" ? asked.match(/^(.*,\s*)?/)[0] : "";
      const found = await field.suggest(asked.slice(head.length));
      options.replaceChildren(...found.map((each) => h("option", { value: head + each })));
    }
    isAsking = false;
  };
  return options;
}

// The entries that are required or changed. So a form does not undo another administrator's change.
export function readFields(fields) {
  const entries = fields.map((field) => [field, readField(field)]);
  const isChanged = (field, entry) => JSON.stringify(entry) !== JSON.stringify(field.value ?? "");
  const given = entries.filter(([field, entry]) => entry !== null && (field.is_required || isChanged(field, entry)));
  return Object.fromEntries(given.map(([field, entry]) => [field.name, entry]));
}

function readField(field) {
  const input = byId(idOf(field));
  if (choicesOf(field)) return choicesOf(field)[input.selectedIndex][1];
  switch (field.kind) {
    case "flag": return input.checked;
    case "number": return input.value === "" ? null : input.valueAsNumber;
    case "secret": return input.value;
    // An NFS client has its options in parentheses, with commas between them.
    case "list": return input.value.split(field.isLines ? "\n" : /,(?![^(]*\))/).map((each) => each.trim()).filter(Boolean);
    default: return input.value.trim();
  }
}
