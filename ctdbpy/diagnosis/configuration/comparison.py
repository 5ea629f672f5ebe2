# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster-wide part of `config check`: configuration drift, errors of nodes, clocks and missing links."""

from __future__ import annotations

import re
import time
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.facts import ADDRESS, NODE, TUNABLE, changes, is_shared, needs_restart, parse_facts
from ctdbpy.config.parsing.notes import Ignored
from ctdbpy.config.schema.nodes import PORT_DEFAULT
from ctdbpy.diagnosis.checks.findings import Finding, Level, doubtful, finding, format_nodes, invalid
from ctdbpy.diagnosis.checks.network import diagnose_port
from ctdbpy.diagnosis.checks.peers import Clocks, clock_ahead_s
from ctdbpy.diagnosis.checks.registry import Scope, check, run_checks
from ctdbpy.diagnosis.health.reasons import condition_of
from ctdbpy.nas.subject import FIND_OPENED_FOLDERS
from ctdbpy.runtime.node_actions import ask_nodes
from ctdbpy.wire.constants import UNKNOWN_PNN, NodeFlag
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.extensions import (
    GIVEN_FILE,
    TROUBLE,
    ConfigurationOperation,
    ConfigurationReport,
    ConfigurationRequest,
    ReasonReport,
)
from ctdbpy.wire.nodes import NodeEntry

#: At most this many changes are listed for one node.
CHANGES_LISTED_MAX: Final = 5
#: Clients need these event scripts on every node that can host their address.
_SERVICE_SCRIPTS: Final = ("49.winbind", "50.samba", "60.nfs", "61.nlm-forward", "70.iscsi")
_SEARCH_TIMEOUT_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class NodeReports:
    """The reports of the connected nodes. is_file: They are not about the files in use."""

    connection: Connection
    nodes: Collection[NodeEntry]
    reports: Mapping[int, ConfigurationReport]
    is_file: bool


def check_nodes(
    connection: Connection, scope: Scope, text: str, file: Path | None = None, known: Collection[str] = ()
) -> list[Finding]:
    """Have all nodes check the cluster file `text`, or their own files if it is "". Raises ClientError.

    file: Its name for messages. known: Errors that were reported already.
    """
    request = ConfigurationRequest(
        ConfigurationOperation.CHECK if text else ConfigurationOperation.READ, text
    )
    nodes = Cluster(connection).nodes()
    began_us = time.time_ns() // 1000
    reports, findings = request_reports(connection, request, connected(nodes))
    findings += skewed_clocks(reports, began_us, time.time_ns() // 1000, scope)
    findings += reported_errors(reports, known, file)
    return findings + run_checks(NodeReports(connection, nodes, reports, bool(text or file)), scope)


@check(NodeReports, Scope.CONFIG | Scope.CONFIG_API)
def _check_drift_and_warnings(cluster: NodeReports) -> Iterator[Finding]:
    yield from compare(cluster.reports, is_file=cluster.is_file)
    yield from reported_warnings(cluster.connection)


@check(NodeReports, Scope.CONFIG)
def _check_links(cluster: NodeReports) -> Iterator[Finding]:
    """Missing links, from this node and between other nodes."""
    connection, reachable = cluster.connection, connected(cluster.nodes)
    report = cluster.reports.get(connection.pnn)
    port = int(parse_facts(report.running if report else "").get("[cluster] port", PORT_DEFAULT))
    known = {node.pnn: node for node in cluster.nodes if not node.flags & NodeFlag.DELETED}
    own = known[connection.pnn].address.host
    for pnn, node in known.items():
        if pnn not in reachable:
            diagnosis = diagnose_port(own, node.address.host, port)
            yield finding(codes.LINK_MISSING(peer=pnn, diagnosis=diagnosis))
    maps = connection.ask_each(Control.GET_NODEMAP, nodes=[pnn for pnn in reachable if pnn != connection.pnn])
    for pnn, nodemap in sorted(maps.items()):
        for node in nodemap.nodes:
            if node.pnn in reachable and node.flags & NodeFlag.DISCONNECTED and node.pnn != pnn:
                yield finding(
                    codes.LINK_MISSING_ELSEWHERE(node=pnn, peer=node.pnn, address=node.address.host)
                )


@check(NodeReports, Scope.CONFIG | Scope.CONFIG_API)
def _check_services(cluster: NodeReports) -> Iterator[Finding]:
    """Nodes that can take over an address, but do not run a service that its clients use elsewhere."""
    # The last `monitor` of other nodes is old, or has ended at the script that failed.
    healthy = [node.pnn for node in cluster.nodes if not node.flags and node.pnn in cluster.reports]
    runs = cluster.connection.ask_each(Control.GET_SCRIPTS, "monitor", nodes=healthy)
    scripts = {
        pnn: {each.name for each in run.scripts if not each.result}
        for pnn, run in sorted(runs.items())
        if not run.summary
    }
    addresses = {
        pnn: {name for name in parse_facts(cluster.reports[pnn].running) if name.startswith(ADDRESS)}
        for pnn in scripts
    }
    for script in _SERVICE_SCRIPTS:
        having = [pnn for pnn in scripts if script in scripts[pnn]]
        served = {address for pnn in having for address in addresses[pnn]}
        if lacking := [pnn for pnn in scripts if pnn not in having and addresses[pnn] & served]:
            yield finding(codes.SCRIPT_NOT_EVERYWHERE(script=script, lacking=lacking, having=having))


@check(NodeReports, Scope.CONFIG_IN_USE | Scope.CONFIG_API)
def _check_opened_folders(cluster: NodeReports) -> Iterator[Finding]:
    """Closed folders that have the grants of their parent. All nodes see the same ones, so one searches."""
    if cluster.is_file:
        return
    connection = cluster.connection
    results, errors = ask_nodes(connection, [connection.pnn], FIND_OPENED_FOLDERS.name, {}, _SEARCH_TIMEOUT_S)
    if errors and _serves_smb(connection):
        yield finding(codes.FOLDERS_NOT_SEARCHED(error=errors[connection.pnn]))
    for found in results.values():
        for each in found["folders"]:
            yield finding(
                codes.FOLDER_OPENED(share=each["share"], path=each["path"], names=", ".join(each["names"]))
            )
        if shares := found["unsearched"]:
            yield finding(codes.FOLDERS_NOT_SEARCHED(error=f"the time ran out at the share {shares[0]!r}"))


def _serves_smb(connection: Connection) -> bool:
    run = connection.try_ask(Control.GET_SCRIPTS, "monitor")
    return run is not None and any(each.name == "50.samba" and not each.result for each in run.scripts)


def reported_warnings(connection: Connection) -> Iterator[Finding]:
    """Warnings that the nodes report themselves, such as an interface without a link."""
    report = connection.try_ask(Control.GET_REASONS, UNKNOWN_PNN) or ReasonReport()
    for each in report.standing.entries:
        is_fault = condition_of(each).code not in (
            codes.GRANT_RUNNING,
            codes.NFS_LOCKS_REFUSED,
        )
        if each.kind == TROUBLE and is_fault:
            # The fault is not the configuration's, so it is no error here.
            condition = replace(condition_of(each), level=Level.WARNING)
            yield finding(condition, text=f"node {each.pnn}: {condition}", reporters=(each.pnn,))


def request_reports(
    connection: Connection, request: ConfigurationRequest, nodes: Collection[int]
) -> tuple[dict[int, ConfigurationReport], list[Finding]]:
    """The report of each node, and a finding for each node that sends none."""
    replies = connection.controls(Control.CONFIGURE, request, nodes=nodes)
    reports: dict[int, ConfigurationReport] = {}
    findings = []
    for pnn in sorted(nodes):
        reply = replies.get(pnn)
        if reply is None:
            findings.append(finding(codes.NODE_NOT_ANSWERING(node=pnn, seconds=connection.timeout_s)))
        elif reply.status != 0:
            findings.append(finding(codes.NODE_NOT_CHECKED(node=pnn)))
        else:
            reports[pnn] = decode_reply(Control.CONFIGURE, reply.data)
    return reports, findings


def find_pending_restart(connection: Connection) -> list[Condition]:
    """Settings in this node's files that it uses only after a restart. Raises ClientError."""
    request = ConfigurationRequest(ConfigurationOperation.READ)
    report = request_reports(connection, request, [connection.pnn])[0].get(connection.pnn)
    if report is None or not report.found:
        return []
    changed = changes(parse_facts(report.running), parse_facts(report.found))
    names = [name for name, _before, _after in changed if needs_restart(name)]
    return [codes.RESTART_PENDING(settings=", ".join(names))] if names else []


def skewed_clocks(
    reports: Mapping[int, ConfigurationReport], began_us: int, ended_us: int, scope: Scope = Scope.CONFIG
) -> list[Finding]:
    """Check the clocks in reports that were made between these two times of this node."""
    ahead = {f"node {pnn}": clock_ahead_s(each.wall_us, began_us, ended_us) for pnn, each in reports.items()}
    return run_checks(Clocks("this node", ahead), scope)


def reported_errors(
    reports: Mapping[int, ConfigurationReport], said: Collection[str], file: Path | None
) -> Iterator[Finding]:
    """Errors that nodes find in the files. Nodes with the same error share a finding.

    Errors that are already in `said` are left out.
    """
    by_finding: dict[Finding, list[int]] = {}
    for pnn, report in reports.items():
        ignored = report.ignored.splitlines()
        found = [invalid(with_file_name(line, file)) for line in report.problems.splitlines()]
        for line in report.notes.splitlines():
            text = with_file_name(line, file)
            found.append(doubtful(Ignored(text) if line in ignored else text))
        for each in found:
            by_finding.setdefault(each, []).append(pnn)
    for each, pnns in by_finding.items():
        if each.text not in said:
            yield replace(each, text=f"{format_nodes(pnns)}: {each.text}")


def with_file_name(line: str, file: Path | None) -> str:
    """Put the administrator's name of the file into a node's message. The node only knows its text."""
    if file is None:
        return line
    return re.sub(rf"(?<![^ ']){GIVEN_FILE}(?=:\d)", lambda _found: str(file), line)


def compare(reports: Mapping[int, ConfigurationReport], *, is_file: bool) -> Iterator[Finding]:
    """Differences between the nodes, and between a node and its own files."""
    running = {pnn: parse_facts(report.running) for pnn, report in reports.items()}
    in_files = {pnn: parse_facts(each.found) for pnn, each in reports.items() if each.found and not is_file}
    drifted = dict(_differences(running, "run with"))
    yield from drifted.values()
    yield from (each for name, each in _differences(in_files, "have files with") if name not in drifted)
    for pnn, facts in in_files.items():
        changed = changes(running[pnn], facts)
        texts = [
            f"{name}: {after or 'none'} instead of {before or 'none'}" for name, before, after in changed
        ]
        if len(texts) > CHANGES_LISTED_MAX:
            texts[CHANGES_LISTED_MAX:] = [f"and {len(texts) - CHANGES_LISTED_MAX} more"]
        if texts:
            yield finding(codes.FILES_NOT_LOADED(node=pnn, changes="; ".join(texts)))
    yield from _check_addresses(running)


def _differences(facts: Mapping[int, Mapping[str, str]], verb: str) -> Iterator[tuple[str, Finding]]:
    names = dict.fromkeys(name for each in facts.values() for name in each if is_shared(name))
    for name in names:
        by_value: dict[str, list[int]] = {}
        for pnn, each in facts.items():
            # A node reports all settings and tunables that its release has. It cannot be given another one.
            if name in each or not name.startswith(("[", TUNABLE)):
                by_value.setdefault(each.get(name, "none"), []).append(pnn)
        if len(by_value) > 1:
            listed = ", ".join(f"'{value}' on {format_nodes(pnns)}" for value, pnns in by_value.items())
            yield name, finding(codes.SETTINGS_DIFFER(verb=verb, setting=name, values=listed))


def _check_addresses(running: Mapping[int, Mapping[str, str]]) -> Iterator[Finding]:
    """Public addresses with different prefix lengths, that are also private, or that fit on one node only."""
    private = {
        value.split(" ")[0]: name.removeprefix(NODE)
        for facts in running.values()
        for name, value in facts.items()
        if name.startswith(NODE)
    }
    hosts: dict[str, dict[str, list[int]]] = {}
    for pnn, facts in running.items():
        for name, value in facts.items():
            if name.startswith(ADDRESS):
                prefix = value.split(" ")[0]
                hosts.setdefault(name.removeprefix(ADDRESS), {}).setdefault(prefix, []).append(pnn)
    for address, by_prefix in hosts.items():
        if len(by_prefix) > 1:
            listed = ", ".join(f"'{prefix}' on {format_nodes(pnns)}" for prefix, pnns in by_prefix.items())
            yield finding(codes.ADDRESS_PREFIXES_DIFFER(address=address, values=listed))
        if address in private:
            yield finding(codes.ADDRESS_IS_PRIVATE(address=address, peer=private[address]))
    single_node = [address for address, by_prefix in hosts.items() if sum(map(len, by_prefix.values())) == 1]
    if len(running) > 1 and single_node:
        yield finding(codes.ADDRESS_WITHOUT_FAILOVER(addresses=", ".join(single_node)))
