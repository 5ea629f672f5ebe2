// SPDX-License-Identifier: GPL-3.0-or-later
// Administrative actions. Disruptive ones need the same confirmation as in `ctdbctl`; the server supplies the
// text. Each request has an id, which makes retries idempotent.

import { byId, formatClock, isCluster, pluralize, h, formatLatency, timeElement, withNodeNames, nodeName, now, show } from "./dom.js";
import { mayAct } from "./cluster.js";
import { dialog, loadDialog, readFields, renderFields } from "./dialog.js";
import { LoggedOut, Refusal, actionOf, post, query, session } from "./session.js";

const BANS = [["5 minutes", 300], ["1 hour", 3600], ["1 day", 86400]];
const DRAIN_LIMITS = [["2 minutes", 120], ["15 minutes", 900], ["1 hour", 3600], ["8 hours", 28800], ["Do not wait", 0]];

// A finished task stays visible for this long.
const DONE_MS = 60_000;
const FAILED_MS = 600_000;
const SHOWN_MAX = 4;
const CLIENTS_NAMED_MAX = 10;
const TRIES = 4;

let state = { status: null, tasks: [] };
// By request id: the function that gets the finished task.
const awaited = new Map();

// `status` is the newest status, `tasks` the server's running and recent actions.
export function updateState(values) {
  state = { ...state, ...values };
  for (const task of state.tasks) if (task.state !== "running") awaited.get(task.id)?.(task);
}

// The id of the server process that the page follows.
let server = null;

const RESULT_UNKNOWN = "Another server answers now, which does not know the result. Check it before you retry.";

// After a failover or a restart, the new server knows nothing of the last one's tasks.
export function setServer(id) {
  if (id === server) return;
  server = id;
  const lost = state.tasks.filter((task) => task.state === "running")
    .map((task) => ({ ...task, state: "unknown", progress: RESULT_UNKNOWN, at: new Date(now()).toISOString() }));
  failed = [...lost, ...failed];
  state = { ...state, tasks: [] };
  for (const done of awaited.values()) done({ state: "unknown", progress: RESULT_UNKNOWN });
}

const nodeOf = (number) => state.status.nodes.find((node) => node.node === number);

export function menu(number) {
  const node = nodeOf(number);
  const offered = session.actions.filter((action) => action.is_for_nodes && isApplicable(action.name, node));
  const list = (actions) => h("ul", { class: "menu" }, actions.map((action) =>
    h("li", {},
      h("button", { type: "button", "data-act": action.name, "data-node": number }, USUAL[action.name]?.title ?? action.title),
      h("p", {}, USUAL[action.name]?.about ?? action.about))));
  const others = offered.filter((action) => !USUAL[action.name]);
  dialog(`${nodeName(node)}: what should happen?`, [
    list(offered.filter((action) => USUAL[action.name])),
    others.length > 0 && h("details", { id: "other-ways" }, h("summary", {}, "Other ways to take it out of service"), list(others)),
  ], []);
}

// The actions that the menu shows at once.
const USUAL = {
  drain: { title: "Start maintenance", about: "Drains the node: its clients move to the others when they have closed their files. You can then patch or restart it." },
  resume: {},
  "confirm-off": {},
};

function isApplicable(name, node) {
  if (node.state.includes("DISCONNECTED")) return name === "confirm-off";
  if (name === "confirm-off") return false;
  if (name === "shutdown") return true;
  if (name === "resume") return /STOPPED|DISABLED|BANNED/.test(node.state);
  if (name === "disable") return !/STOPPED|DISABLED|BANNED/.test(node.state);
  return !/STOPPED|BANNED/.test(node.state);
}

const NODE_FORMS = {
  ban: { fields: [{ name: "seconds", label: "For how long?", choices: BANS }] },
  "confirm-off": { hint: "Make sure first that it is off. A node that still runs may overwrite what clients write through other nodes from now on." },
  shutdown: { hint: "This page cannot start it again: that needs 'systemctl start ctdbpyd' on the node." },
  drain: { fields: [
    { name: "reason", label: "Reason", help: "Shown with your name. The node stays out of service until you resume it." },
    { name: "clients_limit_s", label: "How long to wait for SMB clients to close their files?", choices: DRAIN_LIMITS },
    { name: "give_up", label: "Then give up, and cut no client off", value: false, help: "Otherwise the clients that are left lose their locks and open files." },
    { name: "force", label: "Go on if no other node can serve an address", value: false },
  ] },
};

const HOLDERS_NAMED_MAX = 5;

// What cutting the clients off would break, from an answer with holders; "" if nothing.
function describeHolders(found) {
  if (found.error) return `It is not known which locks this breaks: ${withNodeNames(found.error)}.`;
  const names = found.holders.slice(0, HOLDERS_NAMED_MAX).map((each) => `'${each.path}' of ${each.user} at ${each.client} (${each.holds.join(", ")})`);
  const more = found.total > names.length ? ` and ${found.total - names.length} more` : "";
  const broken = found.total > 0 && `This breaks SMB locks and writers: ${names.join(", ")}${more}.`;
  return [broken, ...found.warnings.map(withNodeNames)].filter(Boolean).join(" ");
}

const DISTRIBUTE_FORM = {
  hint: "SMB clients of addresses that move stay on their node, and are forwarded. Other clients connect again.",
  fields: [{ name: "now", label: "Let no address wait, and cut off forwarded SMB clients", value: false }],
  caution: async ({ now }) => (now ? [describeHolders(await query("distribute-holders", {}))] : []),
};

// Runs an action on a node, after a confirmation if it needs one.
export function act(name, number) {
  const action = actionOf(name);
  const node = nodeOf(number);
  if (!action || !node) return;
  if (action.question) {
    openForm(name, { ...NODE_FORMS[name], subject: nodeName(node), values: { node: number, ...(name === "ban" && { seconds: 0 }) } });
  } else {
    byId("ask").close();
    submit(name, { node: number });
  }
}

export function confirmClusterAction(name) {
  openForm(name, name === "distribute" ? DISTRIBUTE_FORM : {});
}

// Shows an action's question and `fields`, and runs it with `values` and what `convert` makes of the entries.
// With `staysOpen`, the form waits for the result, so that a refusal loses no input.
// `caution` returns what the user has to know about some entries. The action then needs a second click.
// With `preview`, which renders the answer of a dry run, the action runs only with entries whose dry run is shown.
export async function openForm(name, { subject, values = {}, fields = [], hint, question, staysOpen, preview, caution, convert = (entries) => entries, onDone }) {
  const action = actionOf(name);
  const title = subject ? `${action.title}: ${subject}` : action.title;
  const ask = () => post("question", { ...values, action: name });
  const asksServer = action.question && !question;
  let asked = asksServer ? await loadDialog(title, ask()) : { text: question };
  if (!asked) return;
  const consequence = h("div");
  const result = h("p", { id: "ask-result", role: "alert" });
  const button = h("button", { class: asked.text ? "danger" : "main", "data-sure": name });
  const showQuestion = () => {
    // The form asks for the length of a ban.
    const text = asked.text?.replace(`. WARNING: ${asked.warning}`, "").replace(" for 0 s", "");
    show(consequence, h("p", {}, text ? `${text[0].toUpperCase()}${withNodeNames(text).slice(1)}.` : action.about),
      asked.warning && h("p", { class: "lost", role: "alert" }, h("b", {}, "Warning: "), `${withNodeNames(asked.warning)}.`));
    button.textContent = asked.warning ? `${action.title} anyway` : action.title;
  };
  showQuestion();

  const effects = h("div", { id: "ask-preview", "aria-live": "polite" });
  const inputs = h("div", {}, renderFields(fields));
  let previewed = null;
  const dropPreview = () => {
    previewed = null;
    effects.replaceChildren();
    button.textContent = "Show what changes";
  };
  const showPreview = async (entries) => {
    const waiting = h("progress", { "aria-label": "checking the files" });
    result.textContent = "";
    effects.replaceChildren(waiting);
    const answer = await query(name, { ...values, ...entries });
    // The user may have changed an entry meanwhile.
    if (!waiting.isConnected) return;
    if (answer.error) {
      dropPreview();
      result.textContent = withNodeNames(answer.error);
    } else {
      previewed = JSON.stringify(entries);
      show(effects, preview(answer));
      button.textContent = action.title;
    }
  };
  if (preview) {
    inputs.oninput = dropPreview;
    dropPreview();
  }

  let cautioned = null;
  if (caution) inputs.oninput = () => {
    cautioned = null;
    effects.replaceChildren();
    showQuestion();
  };
  const showCautions = (texts, entries) => {
    cautioned = JSON.stringify(entries);
    show(effects, texts.map((text) => h("p", { class: "lost", role: "alert" }, h("b", {}, "Warning: "), text)));
    effects.scrollIntoView({ block: "nearest" });
    button.textContent = `${action.title} anyway`;
  };

  dialog(title, [consequence, hint && h("p", { class: "note" }, hint), inputs, effects, result], [button], async () => {
    const entries = convert(readFields(fields));
    button.disabled = true;
    // Another node may have failed while the question was open.
    const before = asked.warning;
    if (asksServer) asked = await ask().catch(() => asked);
    const cautions = (await caution?.(entries))?.filter(Boolean) ?? [];
    if (!button.isConnected || !byId("ask").open) return;
    if (asked.warning && asked.warning !== before) {
      showQuestion();
    } else if (cautions.length && cautioned !== JSON.stringify(entries)) {
      showCautions(cautions, entries);
    } else if (preview && previewed !== JSON.stringify(entries)) {
      await showPreview(entries);
    } else {
      if (staysOpen) result.replaceChildren(h("progress", { "aria-label": "running" }));
      else byId("ask").close();
      const task = await submit(name, { ...values, ...entries });
      result.textContent = task.state === "done" ? "" : withNodeNames(task.progress);
      result.scrollIntoView({ block: "nearest" });
      if (task.state === "done" && button.isConnected) byId("ask").close();
      if (task.state === "done") onDone?.();
    }
    button.disabled = false;
  });
}

// Reads a list again, and gives `open` the row that `find` picks from it, and the values that tie a request to that
// row. The cluster refuses the request if the entry has changed since.
export async function withStored(title, list, find, open) {
  const answer = await loadDialog(title, query(list, {}));
  if (!answer) return;
  const row = answer[list].find(find);
  if (row) open(row, row.revision === null ? {} : { if_revision: row.revision });
  else dialog(title, [h("p", { role: "alert" }, "It was removed meanwhile.")], []);
}

// Why a node is in its state, and what it reports about itself.
export async function showNodeDetails(number) {
  const node = nodeOf(number);
  const details = await loadDialog(nodeName(node), post("node", { node: number }));
  if (!details) return;
  const { why, running } = details;
  const profile = node.profile ?? {};
  const values = [
    ["Address", isCluster() && node.address],
    ["Link to it", isCluster() && why.link],
    ["Runs since", running && timeElement(running.started_at)],
    ["Last recovery", isCluster() && running?.last_recovery_at && [timeElement(running.last_recovery_at), ` in ${formatLatency(running.last_recovery_seconds)}`]],
    ["Release", profile.version],
    ["Kernel", profile.kernel],
    ["Watchdog", profile.watchdog && `resets it after ${formatLatency(profile.watchdog / 1000)}`],
  ].filter(([, value]) => value);
  dialog(nodeName(node), [
    why.reasons.length
      ? why.reasons.map((each) => h("p", {}, h("b", {}, each.what.toLowerCase()), " since ", timeElement(each.since_at), ": ", withNodeNames(each.reason)))
      : h("p", {}, "Nothing is wrong with it."),
    h("table", { class: "facts" }, h("tbody", {}, values.map(([name, value]) => h("tr", {}, h("th", { scope: "row" }, name), h("td", {}, value))))),
  ], []);
}

// Why an address is where it is, and the nodes that could serve it.
export async function about(address) {
  const details = await loadDialog(address, post("why", { address }));
  if (!details) return;
  const { why, hosts } = details;
  const others = hosts.map(nodeOf).filter((node) => node && node.node !== why.node);
  const effect = details.cuts_because
    ? `If you move it, its clients are cut off and connect again, because ${withNodeNames(details.cuts_because)}.`
    : "If you move it, its SMB clients stay on their node, and are forwarded. Other clients connect again.";
  dialog(address, [
    h("p", {}, why.node === null ? "No node serves it" : `It is on ${nodeName(nodeOf(why.node) ?? why)}`,
      why.decision ? [" since ", timeElement(why.decision.at)] : null, "."),
    why.decision ? h("p", {}, h("b", {}, "Why: "), withNodeNames(why.decision.reason)) : null,
    why.hindrances ? h("p", {}, h("b", {}, "Blocked by: "), withNodeNames(why.hindrances)) : null,
    why.repair ? h("p", {}, h("b", {}, "Repair: "), withNodeNames(why.repair)) : null,
    details.connections
      ? h("p", {}, h("b", {}, `${pluralize(details.connections, "connection")}: `), details.clients.join(", "))
      : null,
    why.forwarded.map((each) => h("p", {}, h("b", {}, `Forwarded to ${nodeName(each)}: `), each.clients.slice(0, CLIENTS_NAMED_MAX).join(", "),
      each.clients.length > CLIENTS_NAMED_MAX && ` and ${each.clients.length - CLIENTS_NAMED_MAX} more`)),
    mayAct() && isCluster()
      ? h("p", { class: "note" }, others.length ? `${effect} A later distribution may move it once more.` : "No other healthy node can serve it.")
      : null,
    mayAct() && others.length > 0 && !details.cuts_because && renderFields([{ name: "now", label: "Cut its SMB clients off instead", value: false }]),
  ], mayAct() ? others.map((node) =>
    h("button", { type: "button", class: "main", "data-move": address, "data-node": node.node }, `Move to ${nodeName(node)}`)) : []);
}

// A move that cuts clients off first names what it breaks. The dialog has no checkbox if each move does.
export async function move(address, number) {
  const checkbox = byId("field-now");
  const values = { address, node: number, ...(checkbox?.checked && { now: true }) };
  if (checkbox?.checked ?? true) {
    const asked = query("holders", { address }).then((found) => ({ broken: describeHolders(found) }));
    const answer = await loadDialog(address, asked);
    if (!answer) return;
    if (answer.broken) return openForm("move", { subject: `${address} to ${nodeName(nodeOf(number))}`, question: answer.broken.replace(/\.$/, ""), values });
  }
  byId("ask").close();
  submit("move", values);
}

// -- requests --------------------------------------------------------------------------------------------

let failed = [];

// Starts an action, and returns its task when it has ended.
async function submit(action, values) {
  const id = [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
  const body = { id, action, ...values, server };
  const ended = new Promise((done) => awaited.set(id, done));
  try {
    await send(body);
    return await ended;
  } catch (error) {
    const wasRejected = error instanceof Refusal || error instanceof LoggedOut;
    const message = wasRejected ? error.message : "This node does not answer, so it is not known whether this has begun. Look at the cluster before you retry.";
    failed = [{ id, text: actionOf(action).title, state: "failed", progress: message, at: new Date(now()).toISOString() }, ...failed].slice(0, 5);
    showTasks();
    return failed[0];
  } finally {
    awaited.delete(id);
  }
}

// If the connection breaks, the request may have arrived. A retry with the same id is safe: another server refuses it.
async function send(body) {
  for (let tries = 1; ; tries++) {
    try {
      return await post("act", body);
    } catch (error) {
      if (error instanceof Refusal || error instanceof LoggedOut || tries === TRIES) throw error;
      await new Promise((done) => setTimeout(done, 300 * tries));
    }
  }
}

const dismissed = new Set();
export const dismiss = (id) => dismissed.add(id);

export function showTasks() {
  const limits = { running: Infinity, done: DONE_MS, failed: FAILED_MS, unknown: FAILED_MS };
  const shown = [...failed, ...state.tasks].filter((task) => !dismissed.has(task.id) && now() - Date.parse(task.at) < limits[task.state]).slice(0, SHOWN_MAX);
  show(byId("tasks"), shown.length
    ? h("ul", { class: "tasks" }, shown.map((task) =>
      h("li", { "data-key": task.id, class: task.state },
        task.state !== "running" && h("button", { type: "button", "data-dismiss": task.id, "aria-label": "Dismiss" }, "×"),
        h("time", {}, formatClock(task.at)), " ", h("b", {}, withNodeNames(task.text)), task.by ? h("small", {}, ` by ${task.by} `) : " ",
        h("span", { role: task.state === "failed" ? "alert" : null }, withNodeNames(task.progress)),
        task.warning && h("p", { class: "state ERROR" }, `Warning: ${withNodeNames(task.warning)}`),
        task.state === "running" ? h("progress", { "aria-label": "running" }) : null)))
    : null);
}

// The button that opens an action's form, if the session may run the action.
export const formButton = (name, words, subject) =>
  actionOf(name) && h("button", { type: "button", "data-key": name, "data-form": name, "data-subject": subject, "aria-label": subject && `${actionOf(name).title} ${subject}` }, words);
