# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares the configurations of nodes: different settings, clocks that differ, errors that they report."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.admin.health.verdict import TROUBLE
from ctdbpy.client.connection import Connection
from ctdbpy.config.facts import ADDRESS, NODE, TUNABLE, changes, is_shared, parse_facts
from ctdbpy.wire.constants import UNKNOWN_PNN
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.extensions import GIVEN_FILE
from ctdbpy.wire.structures import ConfigurationReport, ConfigurationRequest, ReasonReport

#: Clocks may differ by this much without a warning: logs of nodes can still be read side by side.
CLOCK_SKEW_MAX_S: Final = 1.0
#: At most this many changes are listed for one node.
CHANGES_LISTED_MAX: Final = 5


@dataclass(frozen=True, slots=True)
class Finding:
    """An error that has to be corrected (`error`), or a hint (`warning`)."""

    level: str
    text: str

    @property
    def is_error(self) -> bool:
        return self.level == "error"

    def as_data(self) -> dict[str, str]:
        """The finding as JSON data."""
        return {"level": self.level, "text": self.text}


def error(text: str) -> Finding:
    return Finding("error", text)


def warning(text: str) -> Finding:
    return Finding("warning", text)


def reported_warnings(connection: Connection) -> Iterator[Finding]:
    """Warnings that the nodes report themselves, such as an interface without a link."""
    reply = connection.control(Control.GET_REASONS, UNKNOWN_PNN)
    if reply.status == 0:
        report: ReasonReport = decode_reply(Control.GET_REASONS, reply.data)
        for each in report.standing.entries:
            if each.kind == TROUBLE:
                yield warning(f"node {each.pnn}: {each.text}")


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
            findings.append(error(f"node {pnn}: does not answer within {connection.timeout_s:g} s"))
        elif reply.status != 0:
            findings.append(
                warning(f"node {pnn}: its configuration is not known: its daemon is not ctdbpyd, or is older")
            )
        else:
            reports[pnn] = decode_reply(Control.CONFIGURE, reply.data)
    return reports, findings


def skewed_clocks(
    reports: Mapping[int, ConfigurationReport], began_us: int, ended_us: int
) -> Iterator[Finding]:
    """Warn of nodes whose clock differs from this node's.

    began_us, ended_us: This node's time before and after the nodes were asked.
    """
    for pnn, report in reports.items():
        ahead_s = clock_ahead_s(report.wall_us, began_us, ended_us)
        if abs(ahead_s) > CLOCK_SKEW_MAX_S:
            direction = "ahead of" if ahead_s > 0 else "behind"
            yield warning(
                f"node {pnn}: its clock is {abs(ahead_s):.1f} s {direction} this node's; run NTP on all nodes"
            )


def clock_ahead_s(wall_us: int, began_us: int, ended_us: int) -> float:
    """How far another host's clock is ahead, if it showed `wall_us` between these times of this host."""
    return max(wall_us - ended_us, 0) / 1e6 or min(wall_us - began_us, 0) / 1e6


def reported_errors(
    reports: Mapping[int, ConfigurationReport], said: Collection[str], file: Path | None
) -> Iterator[Finding]:
    """Errors that nodes find in the files. Nodes with the same error share a finding.

    Errors that are already in `said` are left out.
    """
    by_line: dict[tuple[bool, str], list[int]] = {}
    for pnn, report in reports.items():
        for line in report.problems.splitlines():
            by_line.setdefault((True, with_file_name(line, file)), []).append(pnn)
        for line in report.notes.splitlines():
            by_line.setdefault((" is ignored" in line, with_file_name(line, file)), []).append(pnn)
    for (is_error, line), pnns in by_line.items():
        if line not in said:
            yield Finding("error" if is_error else "warning", f"{_format_nodes(pnns)}: {line}")


def with_file_name(line: str, file: Path | None) -> str:
    """Put the administrator's name of the file into a node's message. The node only knows its text."""
    if file is None:
        return line
    return re.sub(rf"(?<![^ ']){GIVEN_FILE}(?=:\d)", lambda _found: str(file), line)


def compare(reports: Mapping[int, ConfigurationReport], *, is_file: bool) -> Iterator[Finding]:
    """Differences between the nodes, and between a node and its own files."""
    running = {pnn: parse_facts(report.running) for pnn, report in reports.items()}
    yield from _differences(running, "run with")
    if not is_file:
        in_files = {pnn: parse_facts(report.found) for pnn, report in reports.items() if report.found}
        drifted = set(_differing_names(running))
        yield from (
            finding
            for name, finding in _named_differences(in_files, "have files with")
            if name not in drifted
        )
        for pnn, facts in in_files.items():
            changed = list(changes(running[pnn], facts))
            if changed:
                listed = "; ".join(
                    f"{name}: {after or 'none'} instead of {before or 'none'}"
                    for name, before, after in changed[:CHANGES_LISTED_MAX]
                )
                more = (
                    f"; and {len(changed) - CHANGES_LISTED_MAX} more"
                    if len(changed) > CHANGES_LISTED_MAX
                    else ""
                )
                yield warning(f"node {pnn}: its files differ from what it runs with: {listed}{more}")
    yield from _check_addresses(running)


def _differing_names(facts: Mapping[int, Mapping[str, str]]) -> Iterator[str]:
    return (name for name, _finding in _named_differences(facts, ""))


def _differences(facts: Mapping[int, Mapping[str, str]], verb: str) -> Iterator[Finding]:
    return (finding for _name, finding in _named_differences(facts, verb))


def _named_differences(facts: Mapping[int, Mapping[str, str]], verb: str) -> Iterator[tuple[str, Finding]]:
    names = dict.fromkeys(name for each in facts.values() for name in each if is_shared(name))
    for name in names:
        by_value: dict[str, list[int]] = {}
        for pnn, each in facts.items():
            # A node reports all settings and tunables that its release has. It cannot be given another one.
            if name in each or not name.startswith(("[", TUNABLE)):
                by_value.setdefault(each.get(name, "none"), []).append(pnn)
        if len(by_value) > 1:
            listed = ", ".join(f"'{value}' on {_format_nodes(pnns)}" for value, pnns in by_value.items())
            yield name, error(f"nodes {verb} a different {name}: {listed}; make it the same on all nodes")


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
            listed = ", ".join(f"'{prefix}' on {_format_nodes(pnns)}" for prefix, pnns in by_prefix.items())
            yield error(f"public address {address} has different prefix lengths: {listed}")
        if address in private:
            yield error(f"public address {address} is the private address of node {private[address]}")
    single_node = [address for address, by_prefix in hosts.items() if sum(map(len, by_prefix.values())) == 1]
    if len(running) > 1 and single_node:
        yield warning(
            f"only one node may host {', '.join(single_node)}: no other node can take over when it fails"
        )


def _format_nodes(pnns: Collection[int]) -> str:
    return ("node " if len(pnns) == 1 else "nodes ") + ", ".join(map(str, sorted(pnns)))
