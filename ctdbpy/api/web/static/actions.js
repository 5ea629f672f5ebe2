// SPDX-License-Identifier: GPL-3.0-or-later
// What an administrator can order. Before something is taken away, the page asks what `ctdbctl` asks; the
// questions come from the server. An order has an id, so it is carried out once, however often it is sent.

import { byId, clockOf, counted, h, milliseconds, moment, named, nodeName, now, show } from "./dom.js";
import { mayAct } from "./cluster.js";
import { LoggedOut, Refusal, ask } from "./session.js";

const BANS = [["5 minutes", 300], ["1 hour", 3600], ["1 day", 86400]];

// An order stays on the page this long after it has ended.
const DONE_MS = 60_000;
const FAILED_MS = 600_000;
const SHOWN_MAX = 4;
const TRIES = 4;

let known = { actions: [], status: null, tasks: [] };

// `status` is the newest status, `actions` what the server offers, `tasks` the orders that it knows.
export function know(facts) {
  known = { ...known, ...facts };
}

const nodeOf = (number) => known.status.nodes.find((node) => node.node === number);
const actionOf = (name) => known.actions.find((action) => action.name === name);

// -- the dialog ---------------------------------------------------------------------------------------

function dialog(title, body, buttons) {
  byId("ask-title").textContent = title;
  byId("ask-body").replaceChildren(...body.flat(2).filter(Boolean));
  byId("ask-buttons").replaceChildren(...buttons, h("button", { value: "" }, buttons.length ? "Cancel" : "Close"));
  if (!byId("ask").open) byId("ask").showModal();
}

export function menu(number) {
  const node = nodeOf(number);
  const offered = known.actions.filter((action) => action.is_for_nodes && isFitting(action.name, node));
  dialog(`${nodeName(node)}: what should happen?`, [
    h("ul", { class: "menu" }, offered.map((action) =>
      h("li", {},
        h("button", { type: "button", "data-act": action.name, "data-node": number }, action.title),
        h("p", {}, action.about)))),
  ], []);
}

function isFitting(name, node) {
  if (node.state.includes("DISCONNECTED")) return name === "confirm-off";
  if (name === "confirm-off") return false;
  if (name === "shutdown") return true;
  if (name === "resume") return /STOPPED|DISABLED|BANNED/.test(node.state);
  if (name === "disable") return !/STOPPED|DISABLED|BANNED/.test(node.state);
  return !/STOPPED|BANNED/.test(node.state);
}

// Carries out an action, after the question if it has one.
export function act(name, number) {
  const action = actionOf(name);
  const node = nodeOf(number);
  if (!action || !node) return;
  if (!action.question) {
    byId("ask").close();
    order(name, { node: number });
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

export function actSurely(name, number) {
  const seconds = byId("seconds")?.value;
  const force = byId("force")?.checked;
  byId("ask").close();
  order(name, { node: number, ...(seconds && { seconds: Number(seconds) }), ...(force && { force }) });
}

// An action for the whole cluster.
export function askForAll(name) {
  const action = actionOf(name);
  dialog(action.title, [h("p", {}, action.about), name === "distribute" && h("p", { class: "note" }, "Clients of addresses that move connect again.")],
    [h("button", { type: "button", class: "main", "data-now": name }, action.title)]);
}

export function actForAll(name) {
  byId("ask").close();
  order(name, {});
}

// Why a node is in its state, and what it says about itself.
export async function aboutNode(number) {
  const node = nodeOf(number);
  let found;
  try {
    found = await ask("node", { node: number });
  } catch (error) {
    dialog(nodeName(node), [h("p", {}, error.message)], []);
    return;
  }
  const { why, running } = found;
  const profile = node.profile ?? {};
  const facts = [
    ["Address", node.address],
    ["Link to it", why.link],
    ["Runs since", running && moment(running.started_at)],
    ["Last recovery", running?.last_recovery_at && [moment(running.last_recovery_at), ` in ${milliseconds(running.last_recovery_seconds)}`]],
    ["Release", profile.version],
    ["Kernel", profile.kernel],
    ["Watchdog", profile.watchdog && `resets it after ${milliseconds(profile.watchdog / 1000)}`],
  ].filter(([, value]) => value);
  dialog(nodeName(node), [
    why.reasons.length
      ? why.reasons.map((each) => h("p", {}, h("b", {}, each.what.toLowerCase()), " since ", moment(each.since_at), ": ", named(each.reason)))
      : h("p", {}, "Nothing is wrong with it."),
    h("table", { class: "facts" }, h("tbody", {}, facts.map(([name, value]) => h("tr", {}, h("th", { scope: "row" }, name), h("td", {}, value))))),
  ], []);
}

// Why an address is where it is, and the nodes that could serve it.
export async function about(address) {
  let found;
  try {
    found = await ask("why", { address });
  } catch (error) {
    dialog(address, [h("p", {}, error.message)], []);
    return;
  }
  const { why, hosts } = found;
  const others = hosts.map(nodeOf).filter((node) => node && node.node !== why.node);
  dialog(address, [
    h("p", {}, why.node === null ? "No node serves it" : `It is on ${nodeName(nodeOf(why.node) ?? why)}`,
      why.decision ? [" since ", moment(why.decision.at)] : null, "."),
    why.decision ? h("p", {}, h("b", {}, "Why: "), named(why.decision.reason)) : null,
    why.hindrances ? h("p", {}, h("b", {}, "What hinders: "), named(why.hindrances)) : null,
    why.repair ? h("p", {}, h("b", {}, "Repair: "), named(why.repair)) : null,
    found.connections
      ? h("p", {}, h("b", {}, `${counted(found.connections, "connection")}: `), found.clients.join(", "))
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
  order("move", { address, node: number });
}

// -- orders --------------------------------------------------------------------------------------------

let failed = [];

async function order(action, facts) {
  const id = [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
  const body = { id, action, ...facts };
  try {
    await send(body);
  } catch (error) {
    const isClear = error instanceof Refusal || error instanceof LoggedOut;
    const told = isClear ? error.message : "This node does not answer, so it is not known whether this has begun. Look at the cluster before you order it again.";
    failed = [{ id, text: actionOf(action)?.title ?? "Move", state: "failed", progress: told, at: new Date(now()).toISOString() }, ...failed].slice(0, 5);
    showTasks();
  }
}

// If the connection breaks, the order may have arrived. It is sent again with its id, and still acts once.
async function send(body) {
  for (let tries = 1; ; tries++) {
    try {
      return await ask("act", body);
    } catch (error) {
      if (error instanceof Refusal || error instanceof LoggedOut || tries === TRIES) throw error;
      await new Promise((done) => setTimeout(done, 300 * tries));
    }
  }
}

export function showTasks() {
  const limits = { running: Infinity, done: DONE_MS, failed: FAILED_MS };
  const shown = [...failed, ...known.tasks].filter((task) => now() - Date.parse(task.at) < limits[task.state]).slice(0, SHOWN_MAX);
  show(byId("tasks"), shown.length
    ? h("ul", { class: "tasks" }, shown.map((task) =>
      h("li", { "data-key": task.id, class: task.state },
        h("time", {}, clockOf(task.at)), " ", h("b", {}, named(task.text)), task.by ? h("small", {}, ` by ${task.by} `) : " ",
        h("span", { role: task.state === "failed" ? "alert" : null }, named(task.progress.replace(/use --force (.*)/, "drain it again and choose 'Go on' $1"))),
        task.state === "running" ? h("progress", { "aria-label": "running" }) : null)))
    : null);
}
