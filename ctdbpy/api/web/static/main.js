// SPDX-License-Identifier: GPL-3.0-or-later
// Logs in, follows the server's messages, and dispatches user input to the modules.

import * as actions from "./actions.js";
import * as alerts from "./alerts.js";
import * as changes from "./changes.js";
import * as clients from "./clients.js";
import { showNodes, showTitle, showVerdict } from "./cluster.js";
import { byId, formatClock, isCluster, setNodes, nodeName, setClock, h, show } from "./dom.js";
import * as domain from "./domain.js";
import * as graphs from "./graphs.js";
import * as incidents from "./incidents.js";
import * as luns from "./luns.js";
import { showScripts } from "./scripts.js";
import { follow, logIn, logOut, session, popLinkToken } from "./session.js";
import * as shares from "./shares.js";
import { showDatabases, showFences } from "./storage.js";
import * as users from "./users.js";

let status = null;
let seenAt = null;
let runs = [];
let hot = [];
let isDrawScheduled = false;

// Draws once for all messages that arrive together.
function draw() {
  if (isDrawScheduled) return;
  isDrawScheduled = true;
  setTimeout(() => {
    isDrawScheduled = false;
    if (!status || document.hidden) return;
    showVerdict(status);
    showOverview();
    actions.showTasks();
    shares.showShares(status);
    luns.showLuns();
    clients.showClients();
    users.showUsers();
    alerts.showAlerts();
    domain.showDomain(status);
    showNodes(status, graphs.newest());
    incidents.showIncidents(status.nodes);
    changes.showChanges();
    graphs.showGraphs(status.nodes);
    graphs.showHot(hot);
    showScripts(runs, status.nodes);
  });
}

function showOverview() {
  const tiles = [
    ["Load", "#clients", clients.load()],
    ["Shares", "#shares", shares.served(status)],
    ["Fullest share", "#shares", shares.fullest()],
    ["Last problem", "#incidents", incidents.lastProblem()],
  ];
  show(byId("overview"), tiles.map(([title, href, { level, value, detail }]) =>
    h("a", { href, class: level, "data-key": title }, h("span", {}, title), h("b", {}, value), h("small", {}, detail))));
}

const HANDLERS = {
  hello(data) {
    Object.assign(session, data.session, { actions: data.actions });
    actions.setServer(data.server);
  },
  status(data) {
    status = data;
    setNodes(status.nodes);
    document.body.classList.toggle("cluster", isCluster());
    actions.updateState({ status });
    // Another node may see the cluster differently, for example if a cable is pulled.
    const own = status.nodes.find((node) => node.this_node);
    byId("about").textContent = `${isCluster() ? `as ${nodeName(own)} sees it · ` : ""}${session.name} may ${session.role}`;
  },
  alive(data) {
    setClock(data.at);
    if (data.problem) return showLost(data.problem);
    seenAt = data.at;
    byId("stale").hidden = true;
    document.body.classList.remove("stale");
    if (status) showTitle(status.verdict);
  },
  verdict: showTitle,
  events: (data) => incidents.add(data.events),
  changes: changes.setChanges,
  timeline: incidents.setTimeline,
  shares: (data) => shares.setList("shares", data),
  exports: (data) => shares.setList("exports", data),
  luns: luns.setLuns,
  clients: clients.setClients,
  users: users.setAccounts,
  "local-groups": users.setAccounts,
  alerts: alerts.setReceivers,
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

function showLost(why) {
  const other = `The page tries again${isCluster() ? "; 'ctdbctl page' on another node opens that node's view" : ""}.`;
  const message = seenAt ? `What you see is from ${formatClock(seenAt)}. ${other} Reason: ${why}` : `${other} Reason: ${why}`;
  byId("stale").hidden = false;
  byId("stale").textContent = message;
  document.body.classList.add("stale");
  document.title = "? UNKNOWN: this node does not answer";
}

// A browser may freeze a hidden tab. Its title must not go on saying OK.
document.addEventListener("freeze", () => {
  document.title = "? UNKNOWN: the browser has paused this tab";
});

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
      }, showLost);
    }
    byId("ask").close();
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

// -- user input ---------------------------------------------------------------------------------------------

document.addEventListener("click", (event) => {
  const button = event.target.closest("button");
  if (!button) return;
  const { act, menu, address, move, node, only, about, all, form, subject, file, dismiss } = button.dataset;
  if (about) actions.showNodeDetails(Number(about));
  else if (all) actions.confirmClusterAction(all);
  else if (form) ({ ...shares.FORMS, ...luns.FORMS, ...users.FORMS, ...alerts.FORMS, ...domain.FORMS })[form](subject);
  else if (file) clients.explainFile(file);
  else if (act) actions.act(act, Number(node));
  else if (dismiss) actions.dismiss(dismiss);
  else if (menu) actions.menu(Number(menu));
  else if (address) actions.about(address);
  else if (move) actions.move(move, Number(node));
  else if (only) graphs.toggle(Number(only));
  else if (button.id === "domain-refresh") domain.refresh();
  else if (button.id === "logout") logOut().then(() => location.reload());
  draw();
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
