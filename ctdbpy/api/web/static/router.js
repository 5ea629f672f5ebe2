// SPDX-License-Identifier: GPL-3.0-or-later
// Each view has a URL of its own behind the #, such as #/shares/smb/projects.

import { byId, h, show } from "./dom.js";
import { nodeName } from "./format.js";
import { heading, note } from "./parts/elements.js";
import { logOut, session } from "./session.js";
import { isCluster, nodeOf, redraw, state } from "./store.js";
import { renderBackups } from "./views/backups.js";
import { renderClients } from "./views/clients.js";
import { renderEvents } from "./views/events.js";
import { renderNodes } from "./views/nodes.js";
import { renderOverview } from "./views/overview.js";
import { renderSettings } from "./views/settings.js";
import { renderShares } from "./views/shares.js";
import { renderUsers } from "./views/users.js";

// A view gets the further parts of the URL.
const VIEWS = new Map([
  ["overview", { title: "Overview", render: renderOverview }],
  ["shares", { title: "Shares", render: renderShares }],
  ["users", { title: "Users", render: renderUsers }],
  ["clients", { title: "Clients", render: renderClients }],
  ["nodes", { title: "Nodes", singleTitle: "Server", render: renderNodes }],
  ["backups", { title: "Backups", render: renderBackups }],
  ["events", { title: "Events", render: renderEvents }],
  ["settings", { title: "Settings", render: renderSettings }],
]);

function currentPath() {
  try {
    return location.hash.split("/").slice(1).map(decodeURIComponent);
  } catch {
    return [location.hash];
  }
}

export function showView() {
  const [first, ...rest] = currentPath();
  const name = first || "overview";
  show(byId("navigation"), renderLinks(name), renderSession());
  if (!state.status) return show(byId("view"), note("Waiting for the node…"));
  const content = VIEWS.get(name)?.render(...rest) ?? heading("There is no such view");
  show(byId("view"), h("div", { "data-key": location.hash || name, class: `view-${name}` }, content));
}

const renderLinks = (current) => h("ul", {}, [...VIEWS].map(([name, { title, singleTitle = title }]) =>
  h("li", {}, h("a", { href: `#/${name}`, "aria-current": name === current && "page" }, isCluster() ? title : singleTitle))));

// Another node may see the cluster differently, for example if a cable is pulled.
const renderSession = () => h("div", { id: "about" },
  h("p", {}, session.name && [h("b", {}, session.name), ` may ${session.role}`]),
  isCluster() && h("p", { "data-key": "node" }, `as ${nodeName(nodeOf(state.status.this_node))} sees it`),
  h("button", { type: "button", id: "logout", "data-key": "logout", onclick: leave }, "Log out"));

async function leave() {
  const answer = await logOut().catch((error) => ({ warning: `This browser has logged out, but the nodes have not confirmed it: ${error.message}` }));
  byId("login-why").textContent = answer.warning ?? "";
}

addEventListener("hashchange", () => {
  byId("ask").close();
  byId("view").scrollTo(0, 0);
  byId("view").focus({ preventScroll: true });
  redraw();
});
