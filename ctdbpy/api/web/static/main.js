// SPDX-License-Identifier: GPL-3.0-or-later
// Logs in, follows the server's messages, and dispatches user input to the modules.

import * as actions from "./actions.js";
import { showNodes, showVerdict } from "./cluster.js";
import { byId, formatClock, setNodeNames, nodeName, setClock } from "./dom.js";
import * as graphs from "./graphs.js";
import * as incidents from "./incidents.js";
import { showScripts } from "./scripts.js";
import { follow, logIn, logOut, session, popLinkToken } from "./session.js";
import { showDatabases, showFences } from "./storage.js";

let status = null;
let seenAt = null;
let runs = [];
let hot = [];
let isDrawScheduled = false;
// By node: its last change of state, until there is a status that is newer. So a lost node is shown at once.
const changes = new Map();

function withChanges(node) {
  const change = changes.get(node.node);
  return change ? { ...node, state: change.state, reason: change.text, since_at: change.at } : node;
}

// Draws once for all messages that arrive together.
function draw() {
  if (isDrawScheduled) return;
  isDrawScheduled = true;
  // Not requestAnimationFrame: it pauses in a hidden tab, whose title has to show the verdict, too.
  setTimeout(() => {
    isDrawScheduled = false;
    if (!status) return;
    const shown = changes.size ? { ...status, nodes: status.nodes.map(withChanges) } : status;
    showVerdict(shown);
    actions.showTasks();
    showNodes(shown, graphs.newest());
    incidents.showIncidents(status.nodes);
    graphs.showGraphs(status.nodes);
    graphs.showHot(hot);
    showScripts(runs, status.nodes);
  });
}

const HANDLERS = {
  hello(data) {
    Object.assign(session, data.session);
    actions.updateState({ actions: data.actions });
  },
  status(data) {
    status = data;
    setNodeNames(status.nodes);
    actions.updateState({ status });
    // Another node may see the cluster differently, for example if a cable is pulled.
    const own = status.nodes.find((node) => node.this_node);
    byId("about").textContent = `as ${nodeName(own)} sees it · ${session.name} may ${session.role}`;
  },
  alive(data) {
    setClock(data.at);
    if (data.problem) state(false, data.problem);
    else seenAt = data.at;
    for (const [node, change] of changes) if (change.at < data.at) changes.delete(node);
    if (!data.problem && document.body.classList.contains("stale")) state(true, "");
  },
  events(data) {
    incidents.add(data.events);
    for (const event of data.events) {
      if (event.kind === "flags" && seenAt && event.at > seenAt) changes.set(event.node, event);
    }
  },
  figures(data) {
    graphs.add(data.samples);
    hot = data.hot_records ?? hot;
  },
  scripts(data) {
    runs = data.runs;
  },
  fences: showFences,
  databases: showDatabases,
  tasks: (data) => actions.updateState({ tasks: data.tasks }),
};

function state(isLive, why) {
  const other = "The page tries again; 'ctdbctl page' on another node opens that node's view.";
  const message = seenAt ? `What you see is from ${formatClock(seenAt)}. ${other} Reason: ${why}` : `${other} Reason: ${why}`;
  byId("stale").hidden = isLive;
  byId("stale").textContent = isLive ? "" : message;
  document.body.classList.toggle("stale", !isLive);
}

async function run() {
  const token = popLinkToken();
  let why = "";
  if (token) why = await logIn(token).then(() => "", (error) => error.message);
  for (;;) {
    if (!why) {
      byId("login").hidden = true;
      byId("page").hidden = false;
      why = await follow((kind, data) => {
        HANDLERS[kind]?.(data);
        draw();
      }, state);
    }
    byId("page").hidden = true;
    byId("login").hidden = false;
    byId("login-why").textContent = why;
    document.title = "ctdbpy: log in";
    byId("token").focus();
    why = await nextLogin();
  }
}

function nextLogin() {
  return new Promise((done) => {
    byId("login-form").addEventListener("submit", async (event) => {
      event.preventDefault();
      const token = byId("token").value.trim();
      byId("token").value = "";
      done(await logIn(token).then(() => "", (error) => error.message));
    }, { once: true });
  });
}

// -- user input --------- -----------------------------------------------------------------------------------

document.addEventListener("click", (event) => {
  const button = event.target.closest("button");
  if (!button) return;
  const { act, sure, menu, address, move, node, only, about, all, now } = button.dataset;
  if (about) actions.showNodeDetails(Number(about));
  else if (all) actions.confirmClusterAction(all);
  else if (now) actions.runClusterAction(now);
  else if (act) actions.act(act, Number(node));
  else if (sure) actions.runConfirmed(sure, Number(node));
  else if (menu) actions.menu(Number(menu));
  else if (address) actions.about(address);
  else if (move) actions.move(move, Number(node));
  else if (only) {
    graphs.toggle(Number(only));
    draw();
  } else if (button.id === "logout") logOut().then(() => location.reload());
});

document.addEventListener("change", (event) => {
  if (event.target.id === "range") {
    incidents.setRange(event.target.value);
    draw();
  }
});

for (const kind of ["pointermove", "pointerleave"]) {
  byId("graphs").addEventListener(kind, (event) => {
    const plot = event.target.closest?.("svg");
    const box = plot?.getBoundingClientRect();
    graphs.hoverAt(box && kind === "pointermove" ? (event.clientX - box.left) / box.width : null);
    draw();
  });
}

// Another link may be opened in a tab that shows this page already.
addEventListener("hashchange", () => location.hash.startsWith("#login=") && location.reload());

run();
