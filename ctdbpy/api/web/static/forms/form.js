// SPDX-License-Identifier: GPL-3.0-or-later
// The form of an action. It asks the same question as `ctdbctl`, and stays open until its job has succeeded, so
// that a refusal loses no input.

import { byId, h, show } from "../dom.js";
import { capitalize } from "../format.js";
import { closeDialog, isShown, loadDialog, openDialog, showRefusal, showResult } from "../parts/dialog.js";
import { note, warning } from "../parts/elements.js";
import { jobResult, jobState, startJob } from "../parts/jobs.js";
import { item } from "../parts/menu.js";
import { actionOf, post } from "../session.js";
import { query } from "../store.js";
import { readFields, renderFields } from "./fields.js";

// After a new question or warning, the form ignores its button for this long: a double click has not read it.
const READING_MS = 700;

// The item of a button or menu that opens a form.
export const formItem = (name, options) => item(name, () => openForm(name, options));

// Reads an entry again before its form opens. `find` picks it from the answer of the query, and `toOptions` makes
// the form's options of it. The cluster refuses the request if the entry changes while the form is open.
export const storedItem = (name, [queryName, values], find, toOptions) => item(name, async () => {
  const answer = await loadDialog(actionOf(name).title, query(queryName, values));
  if (!answer) return;
  const row = find(answer);
  if (!row) return openDialog(actionOf(name).title, h("p", {}, "It was removed meanwhile."));
  const options = toOptions(row);
  openForm(name, { ...options, values: { ...options.values, ...(row.revision !== null && { if_revision: row.revision }) } });
});

// Options:
//   subject    what the form is about, for its title
//   values     arguments to send; a field of the same name begins with its value
//   stored     what the entry has now; a field begins with that, and is sent only if the user changes it
//   inputs     by name, what to add to a field (see fields.js); false leaves it out
//   question   replaces that of the command
//   hint       stands below the question
//   convert    turns the entries into arguments
//   caution    returns the warnings for these arguments; the action then needs a second click
//   preview    renders the answer of a dry run; the action runs only with entries whose dry run is shown
//   onStart    closes the form, and is called, as soon as the job reports progress
//   onDone     gets the arguments of a job that has succeeded
export async function openForm(name, options = {}) {
  const form = new Form(actionOf(name), options);
  // Other forms get their question when they are filled in.
  if (form.asks && !form.fields.some((field) => field.is_required && !field.value)) {
    form.question = await loadDialog(form.title, form.ask(options.values));
    if (!form.question) return;
  }
  form.open();
}

class Form {
  constructor(action, options) {
    const { subject, values = {}, stored = {}, inputs = {}, question } = options;
    this.action = action;
    this.options = options;
    this.title = subject ? `${action.title}: ${subject}` : action.title;
    this.asks = action.has_question && !question;
    this.question = question && { text: question };
    this.fields = action.fields.filter((field) => inputs[field.name] !== false).map((field) => {
      const own = stored[field.name];
      const value = values[field.name] ?? own ?? field.default ?? (field.kind === "list" ? [] : null);
      return { ...field, value, isSet: Array.isArray(own) && own.length > 0, ...inputs[field.name] };
    });
    // The arguments whose warnings or dry run the user has seen, as JSON.
    this.reviewed = null;
    // The arguments for which a changed question has stopped the form, as JSON.
    this.reasked = null;
    this.isBusy = false;
    this.about = h("div", { tabindex: -1 });
    this.effects = h("div", { id: "ask-preview", tabindex: -1 });
    this.button = h("button", { "data-submit": action.name });
  }

  open() {
    const inputs = h("div", { oninput: () => this.dropReview(), onchange: () => this.updateQuestion() }, renderFields(this.fields));
    const hints = [this.options.hint].flat().filter(Boolean).map((text) => note(text));
    this.dropReview();
    openDialog(this.title, [this.about, hints, inputs, this.effects], [this.button], () => this.submit());
  }

  ask(values) {
    // A question names the defaults, too.
    const defaults = this.fields.filter((field) => field.value !== null && field.kind !== "secret").map((field) => [field.name, field.value]);
    return post("question", { ...Object.fromEntries(defaults), ...values, action: this.action.name }).catch((error) => ({ error: error.message }));
  }

  readArguments() {
    const { values, convert = (entries) => entries } = this.options;
    return { ...values, ...convert(readFields(this.fields)) };
  }

  async updateQuestion() {
    if (!this.asks || !this.question || !byId("ask-form").checkValidity()) return;
    const request = (this.lastRequest = this.ask(this.readArguments()));
    const answer = await request;
    if (request !== this.lastRequest || answer.error || this.isBusy) return;
    this.question = answer;
    this.showQuestion();
  }

  showQuestion() {
    const { text, warning: danger } = this.question || {};
    show(this.about,
      h("p", {}, text ? `${capitalize(text.replace(`. WARNING: ${danger}`, ""))}.` : this.action.about),
      danger && warning(`${danger}.`));
    const needsPreview = this.options.preview && !this.reviewed;
    const isRisky = danger || (this.reviewed && !this.options.preview);
    this.button.className = text || isRisky ? "danger" : "main";
    this.button.textContent = needsPreview ? "Show what changes" : `${this.action.title}${isRisky ? " anyway" : ""}`;
  }

  dropReview() {
    this.reviewed = null;
    this.effects.replaceChildren();
    this.showQuestion();
  }

  async submit() {
    if (this.isBusy) return;
    this.setBusy(true);
    showResult(h("progress", { "aria-label": "checking" }));
    const values = this.readArguments();
    if ((await this.isQuestionKnown(values)) && (await this.isReviewed(values)) && isShown(this.button)) await this.run(values);
    this.setBusy(false);
  }

  setBusy(isBusy) {
    this.isBusy = isBusy;
    // A disabled button would lose the focus.
    this.button.setAttribute("aria-disabled", String(isBusy));
  }

  // The entries, or the cluster, may have changed since the question was shown.
  async isQuestionKnown(values) {
    if (!this.asks) return true;
    const [seen, answer] = [this.question, await this.ask(values)];
    if (!isShown(this.button)) return false;
    if (answer.error) return showRefusal(answer.error) ?? false;
    // The files that a question names may change all the time, so only a new warning stops the form twice.
    const json = JSON.stringify(values);
    const hasNewWarning = answer.warning && answer.warning !== seen?.warning;
    if (answer.text === seen?.text || (this.reasked === json && !hasNewWarning)) return true;
    Object.assign(this, { question: answer, reasked: json });
    showResult(note("Read the text at the top, and confirm it."));
    await this.haveRead(this.about);
    return false;
  }

  // Takes the focus from the button and the fields, so that a second Enter confirms nothing.
  async haveRead(part) {
    this.showQuestion();
    part.focus();
    await new Promise((done) => setTimeout(done, READING_MS));
  }

  async isReviewed(values) {
    const { preview, caution } = this.options;
    const json = JSON.stringify(values);
    if (this.reviewed === json || !(preview || caution)) return true;
    const answer = preview ? await query(this.action.name, values) : (await caution(values)).filter(Boolean);
    if (!preview && !answer.length) return true;
    if (!isShown(this.button)) return false;
    showResult();
    if (answer.error) {
      showRefusal(answer.error);
    } else if (JSON.stringify(this.readArguments()) === json) {
      this.reviewed = json;
      show(this.effects, preview ? preview(answer) : answer.map(warning));
      await this.haveRead(this.effects);
    }
    return false;
  }

  async run(values) {
    const cancel = byId("ask-cancel");
    const job = await startJob(this.action.name, values, (running) => {
      if (!isShown(this.button)) return;
      // The command has passed its first checks.
      if (running.progress && this.options.onStart) return this.finish();
      cancel.textContent = "Close; the job goes on";
      showResult(h("p", {}, jobState(running), " ", jobResult(running)));
    });
    if (!isShown(this.button)) return;
    if (job.state === "done") return this.finish(values);
    cancel.textContent = "Cancel";
    showRefusal(job.progress);
  }

  finish(values) {
    closeDialog();
    this.options.onStart?.();
    if (values) this.options.onDone?.(values);
  }
}
