// SPDX-License-Identifier: GPL-3.0-or-later
// The overview fits one screen: what to repair, the nodes, and the last day.

import { h } from "../dom.js";
import { formatBytes, formatCount, formatDuration, formatRate, nodeName, now, pluralize, secondsSince } from "../format.js";
import { addressItems } from "../forms/addresses.js";
import { chart } from "../parts/chart.js";
import { describeDrain, watchDrains, withoutDrains } from "../parts/drain.js";
import { link, nodeLink, presentLevel, small, stateLabel, time, url } from "../parts/elements.js";
import { menuButton } from "../parts/menu.js";
import { isOutage, stateOfNode } from "../parts/states.js";
import { renderFindings } from "../parts/verdict.js";
import { isCluster, state, watch } from "../store.js";

const DAY_MS = 86_400_000;
const RANGE_MIN_MS = 600_000;
// The newest sample stands for the present until this many further ones are missing.
const CURRENT_STEPS = 3;

export function renderOverview() {
  const drains = watchDrains();
  const [first, ...more] = drains.length ? withoutDrains(state.status.verdict.findings) : state.status.verdict.findings;
  return [
    h("h1", { class: "unseen" }, "Overview"),
    first && renderFindings([first]),
    more.length > 0 && !state.lost && h("p", { class: "one-line", "data-key": "more" },
      link(`${formatCount(more.length)} more`, "events", "problems"), `: ${more.map((each) => each.text).join(" · ")}`),
    drains.map((drain) => h("p", { class: "finding", "data-key": `drain ${drain.node}` },
      h("span", {}, link(`Maintenance of ${nodeName(drain)}`, "nodes", "node", drain.node), ": ", describeDrain(drain)))),
    renderPicture(),
    renderGraphs(),
    h("div", { class: "tiles", "data-key": "tiles" }, [sharesTile(), problemTile(), backupTile()].map(renderTile)),
  ];
}

// -- the nodes, between the clients and the storage -------------------------------------------------------

export const watchSmbClients = () => {
  const { data, isCurrent } = watch("smb-clients", {}, 4);
  return isCurrent ? data.nodes : {};
};

function renderPicture() {
  const { nodes, unserved_addresses: unserved } = state.status;
  const counts = watchSmbClients();
  const addressesMax = nodes.length > 4 ? 1 : 4;
  const chips = (addresses) => [
    addresses.slice(0, addressesMax).map((address) => h("span", { "data-key": address }, menuButton(address, addressItems(address), address))),
    addresses.length > addressesMax && link(`${addresses.length - addressesMax} more`, "nodes", "addresses"),
  ];
  const renderNode = (node) => {
    const { level, words, why } = stateOfNode(node);
    const count = counts[node.node];
    return h("li", { class: `node ${presentLevel(level)}`, "data-key": `node ${node.node}`, title: state.lost ? null : why },
      h("p", {}, h("b", {}, nodeLink(node)), " ", isCluster() && small(node.name && `node ${node.node}`, node.site && `, ${node.site}`)),
      h("p", {}, stateLabel(level, words), " ", count !== undefined && (count > 0 || node.addresses.length > 0) && small(pluralize(count, "SMB client"))),
      h("div", { class: "chips" }, chips(node.addresses)));
  };
  return h("section", { id: "picture", class: "card", "data-key": "picture", "aria-label": isCluster() ? "Nodes" : "Server" },
    h("p", { class: "bus" }, link("Clients", "clients")),
    h("ul", { class: nodes.length > 4 && "many" }, nodes.map(renderNode),
      unserved.length > 0 && h("li", { class: `node unserved ${presentLevel("ERROR")}`, "data-key": "unserved" },
        h("p", {}, stateLabel("ERROR", state.status.verdict.is_cut_off ? "not served here" : "served by no node")), h("div", { class: "chips" }, chips(unserved)))),
    h("p", { class: "bus" }, link(isCluster() ? "Shared storage" : "Storage", "shares")));
}

// -- the last day -----------------------------------------------------------------------------------------

function renderGraphs() {
  const usage = watch("usage", {}, 30);
  const { samples = [], step_s = 60, warnings = [] } = usage.data ?? {};
  const end_ms = Math.ceil(now() / 10_000) * 10_000;
  const first_ms = samples.length ? Date.parse(samples[0].at) : end_ms;
  const common = {
    samples,
    step_s,
    problem: usage.error ?? warnings.join("; "),
    end_ms,
    begin_ms: Math.max(end_ms - DAY_MS, Math.min(first_ms, end_ms - RANGE_MIN_MS)),
    isCurrent: usage.isCurrent && samples.length > 0 && secondsSince(samples.at(-1).at) < CURRENT_STEPS * step_s,
  };
  const line = (name, field) => ({ name, value: (sample) => sample[field] });
  const size = Math.max(0, ...samples.map((sample) => sample.size_bytes ?? 0));
  return h("div", { class: "charts", "data-key": "charts" },
    chart("Throughput", { ...common, format: formatRate, isBytes: true, lines: [line("read", "read_bytes_per_s"), line("write", "write_bytes_per_s")] }),
    chart("Clients", { ...common, format: formatCount, lines: [line("connections", "clients")] }),
    chart("Space", { ...common, format: formatBytes, isBytes: true, top: size, lines: [line("used", "used_bytes")] }));
}

// -- tiles ------------------------------------------------------------------------------------------------

const renderTile = ({ title, href, level = "", value, detail, isLoading }) => h("a", { href, "aria-busy": isLoading && !state.lost && "true", class: `card ${presentLevel(level)}`, "data-key": title },
  h("span", {}, title), h("b", {}, state.lost ? "Unknown" : value), !state.lost && small(detail));

const pending = ({ error }) => ({ value: error ? "Unknown" : "…", detail: error, isLoading: !error });

function sharesTile() {
  const tile = { title: "Shares, exports and LUNs", href: url("shares") };
  const found = watch("overview", {}, 120);
  if (isOutage()) return { ...tile, level: "ERROR", value: state.status.verdict.is_cut_off ? "Not served here" : "Not served" };
  if (!found.isCurrent) return { ...tile, ...pending(found) };
  const count = found.data.share_count;
  const problem = state.status.verdict.findings.find((each) => each.level === "ERROR" && each.services.length);
  if (problem) return { ...tile, level: "ERROR", value: count > 1 ? "Some are failing" : "Failing", detail: problem.text };
  return count ? { ...tile, value: `${formatCount(count)} served` } : { ...tile, value: "None yet", detail: "Add the first share" };
}

function problemTile() {
  const tile = { title: "Last problem", href: url("events") };
  if (!state.timeline) return { ...tile, value: "…" };
  const found = state.timeline.incidents.find((each) => each.is_problem);
  if (!found) return { ...tile, value: "None", detail: ["since ", time(state.timeline.periods[0]?.at)] };
  return { ...tile, level: found.is_over ? "" : found.level, value: `${found.label}, ${incidentLength(found)}`, detail: [time(found.began_at), `: ${found.text}`] };
}

export const incidentLength = (incident) => (incident.is_over ? formatDuration(incident.seconds) : `${formatDuration(secondsSince(incident.began_at))} so far`);

function backupTile() {
  const tile = { title: "Last backup of the settings", href: url("backups") };
  const found = watch("backups", {}, 300);
  if (!found.isCurrent) return { ...tile, ...pending(found) };
  const [last] = found.data.backups;
  if (!last) return { ...tile, value: found.data.warnings.length ? "None found" : "None yet" };
  return { ...tile, value: `${formatDuration(Math.ceil(secondsSince(last.at) / 60) * 60).replace(" 0 s", "")} ago`, detail: last.file };
}
