# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks of what must agree between hosts: clocks and versions."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from ctdbpy.conditions import codes
from ctdbpy.diagnosis.checks.findings import Finding, finding
from ctdbpy.diagnosis.checks.registry import Scope, check

#: Kerberos allows five minutes. File times and logs are confusing long before.
CLOCK_SKEW_MAX_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Clocks:
    """ahead_s: By host, how far its clock is certainly ahead of that of `reference`."""

    reference: str
    ahead_s: Mapping[str, float]


@dataclass(frozen=True, slots=True)
class Versions:
    """By component, then by the number or name of a node: the version there."""

    components: Mapping[str, Mapping[Any, object]]


@check(Clocks, Scope.CONFIG | Scope.CONFIG_API | Scope.INIT | Scope.QUALIFY)
def _check_skew(clocks: Clocks) -> Iterator[Finding]:
    for host, ahead_s in clocks.ahead_s.items():
        if abs(ahead_s) > CLOCK_SKEW_MAX_S:
            direction = "ahead of" if ahead_s > 0 else "behind"
            seconds = f"{abs(ahead_s):.1f}"
            yield finding(
                codes.CLOCK_SKEW(host=host, seconds=seconds, direction=direction, reference=clocks.reference)
            )


@check(Versions, Scope.INIT | Scope.QUALIFY)
def _check_versions(versions: Versions) -> Iterator[Finding]:
    for name, by_node in versions.components.items():
        if values := differing_values(by_node):
            yield finding(codes.VERSIONS_DIFFER(component=name, versions=", ".join(values)))


def clock_ahead_s(wall_us: int, began_us: int, ended_us: int) -> float:
    """How far another host's clock is ahead, if it showed `wall_us` between these times of this host."""
    return max(wall_us - ended_us, 0) / 1e6 or min(wall_us - began_us, 0) / 1e6


def differing_values(by_node: Mapping[Any, object]) -> list[str]:
    """Each value with its nodes, such as "4.17 on node 0, 1". Empty if all nodes agree."""
    nodes: dict[object, list[str]] = {}
    for node, value in by_node.items():
        nodes.setdefault(value, []).append(str(node))
    return [f"{value} on node {', '.join(names)}" for value, names in nodes.items() if len(nodes) > 1]
