// SPDX-License-Identifier: GPL-3.0-or-later
// Administrative actions. Disruptive ones need the same confirmation as in `ctdbctl`; the server supplies the
// text. Each request has an id, which makes retries idempotent.

import { byId, formatClock, pluralize, h, formatLatency, timeElement, withNodeNames, nodeName, now, show } from "./dom.js";
import { mayAct } from "./cluster.js";
import { LoggedOut, Refusal, post } from "./session.js";

const BANS = [["5 minutes", 300], ["1 hour", 3600], ["1 day", 86400]];

// A finished task stays visible for this long.
const DONE_MS = 60_000;
const FAILED_MS = 600_000;
const SHOWN_MAX = 4;
const TRIES = 4;

let state = { actions: [], status: null, tasks: [] };

// `status` is the newest status, `actions` what the server offers, `tasks` its running and recent actions.
export function updateState(values) {
  state = { ...state, ...values };
}

const nodeOf = (number) => state.status.nodes.find((node) => node.node === number);
const actionOf = (name) => state.actions.find((action) => action.name === name);

// -- the dialog ---------------------------------------------------------------------------------------

function dialog(title, body, buttons) {
  byId("ask-title").textContent = title;
  byId("ask-body").replaceChildren(...body.flat(2).filter(Boolean));
  byId("ask-buttons").replaceChildren(...buttons, h("button", { value: "" }, buttons.length ? "Cancel" : "Close"));
  if (!byId("ask").open) byId("ask").showModal();
}

export function menu(number) {
  const node = nodeOf(number);
  const offered = state.actions.filter((action) => action.is_for_nodes && isApplicable(action.name, node));
  dialog(`${nodeName(node)}: what should happen?`, [
    h("ul", { class: "menu" }, offered.map((action) =>
      h("li", {},
        h("button", { type: "button", "data-act": action.name, "data-node": number }, action.title),
        h("p", {}, action.about)))),
  ], []);
}

function isApplicable(name, node) {
  if (node.state.includes("DISCONNECTED")) return name === "confirm-off";
  if (name === "confirm-off") return false;
  if (name === "shutdown") return true;
  if (name === "resume") return /STOPPED|DISABLED|BANNED/.test(node.state);
  if (name === "disable") return !/STOPPED|DISABLED|BANNED/.test(node.state);
  return !/STOPPED|BANNED/.test(node.state);
}

// Runs an action, after a confirmation if it needs one.
export function act(name, number) {
  const action = actionOf(name);
  const node = nodeOf(number);
  if (!action || !node) return;
  if (!action.question) {
    byId("ask").close();
    submit(name, { node: number });
    return;
  }
  const question = action.question.replace(" for {seconds} s", "").replace("{node}", `node ${number}${node.name ? ` (${node.name})` : ""}`);
  const choice = {
    ban: () => h("p", {}, h("label", {}, "For how long? ", h("select", { id: "seconds" }, BANS.map(([words, value]) => h("option", { value }, words))))),
    "confirm-off": () => h("p", {}, "Make sure first that it is off. A node that still runs may overwrite what clients write through other nodes from now on."),
    shutdown: () => h("p", {}, "This page cannot start it again: that needs 'systemctl start ctdbpyd' on the node."),
    drain: () => h("p", {}, h("label", {}, h("input", { id: "force", type: "checkbox" }), " Go on if clients stay, or if no other node can serve an address")),
  }[name]?.();
  dialog(`${action.title}: ${nodeName(node)}`, [h("p", {}, `${question}.`), choice], [
    h("button", { class: "danger", type: "button", "data-sure": name, "data-node": number }, `${action.title} ${nodeName(node)}`),
  ]);
}

export function runConfirmed(name, number) {
  const seconds = byId("seconds")?.value;
  const force = byId("force")?.checked;
  byId("ask").close();
  submit(name, { node: number, ...(seconds && { seconds: Number(seconds) }), ...(force && { force }) });
}

// An action for the whole cluster.
export function confirmClusterAction(name) {
  const action = actionOf(name);
  dialog(action.title, [h("p", {}, action.about), name === "distribute" && h("p", { class: "note" }, "Clients of addresses that move connect again.")],
    [h("button", { type: "button", class: "main", "data-now": name }, action.title)]);
}

export function runClusterAction(name) {
  byId("ask").close();
  submit(name, {});
}

// Why a node is in its state, and what it reports about itself.
export async function showNodeDetails(number) {
  const node = nodeOf(number);
  let details;
  try {
    details = await post("node", { node: number });
  } catch (error) {
    dialog(nodeName(node), [h("p", {}, error.message)], []);
    return;
  }
  const { why, running } = details;
  const profile = node.profile ?? {};
  const values = [
    ["Address", node.address],
    ["Link to it", why.link],
    ["Runs since", running && timeElement(running.started_at)],
    ["Last recovery", running?.last_recovery_at && [timeElement(running.last_recovery_at), ` in ${formatLatency(running.last_recovery_seconds)}`]],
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
  let details;
  try {
    details = await post("why", { address });
  } catch (error) {
    dialog(address, [h("p", {}, error.message)], []);
    return;
  }
  const { why, hosts } = details;
  const others = hosts.map(nodeOf).filter((node) => node && node.node !== why.node);
  dialog(address, [
    h("p", {}, why.node === null ? "No node serves it" : `It is on ${nodeName(nodeOf(why.node) ?? why)}`,
      why.decision ? [" since ", timeElement(why.decision.at)] : null, "."),
    why.decision ? h("p", {}, h("b", {}, "Why: "), withNodeNames(why.decision.reason)) : null,
    why.hindrances ? h("p", {}, h("b", {}, "Blocked by: "), withNodeNames(why.hindrances)) : null,
    why.repair ? h("p", {}, h("b", {}, "Repair: "), withNodeNames(why.repair)) : null,
    details.connections
      ? h("p", {}, h("b", {}, `${pluralize(details.connections, "connection")}: `), details.clients.join(", "))
      : null,
    mayAct()
      ? h("p", { class: "note" }, others.length
        ? "If you move it, its clients connect again. A later distribution may move it once more."
        : "No other healthy node can serve it.")
      : null,
  ], mayAct() ? others.map((node) =>
    h("button", { type: "button", class: "main", "data-move": address, "data-node": node.node }, `Move to ${nodeName(node)}`)) : []);
}

export function move(address, number) {
  byId("ask").close();
  submit("move", { address, node: number });
}

// -- requests --------------------------------------------------------------------------------------------

let failed = [];

async function submit(action, values) {
  const id = [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
  const body = { id, action, ...values };
  try {
    await send(body);
  } catch (error) {
    const wasRejected = error instanceof Refusal || error instanceof LoggedOut;
    const message = wasRejected ? error.message : "This node does not answer, so it is not known whether this has begun. Look at the cluster before you retry.";
    failed = [{ id, text: actionOf(action)?.title ?? "Move", state: "failed", progress: message, at: new Date(now()).toISOString() }, ...failed].slice(0, 5);
    showTasks();
  }
}

// If the connection breaks, the request may have arrived. A retry with the same id is safe.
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

export function showTasks() {
  const limits = { running: Infinity, done: DONE_MS, failed: FAILED_MS };
  const shown = [...failed, ...state.tasks].filter((task) => now() - Date.parse(task.at) < limits[task.state]).slice(0, SHOWN_MAX);
  show(byId("tasks"), shown.length
    ? h("ul", { class: "tasks" }, shown.map((task) =>
      h("li", { "data-key": task.id, class: task.state },
        h("time", {}, formatClock(task.at)), " ", h("b", {}, withNodeNames(task.text)), task.by ? h("small", {}, ` by ${task.by} `) : " ",
        h("span", { role: task.state === "failed" ? "alert" : null }, withNodeNames(task.progress.replace(/use --force (.*)/, "drain it again and choose 'Go on' $1"))),
        task.state === "running" ? h("progress", { "aria-label": "running" }) : null)))
    : null);
}
