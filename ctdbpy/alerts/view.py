# SPDX-License-Identifier: GPL-3.0-or-later
"""The conditions that one node sees, as far as they deserve an alert. This module does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.diagnosis.checks.findings import Cause, Finding, Level
from ctdbpy.diagnosis.health import verdict
from ctdbpy.diagnosis.health.verdict import Snapshot
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.extensions import SUSPENDED

OUTAGE: Final = "outage"
#: Before the key of a node's other states. A node that comes back goes through those, and is lost until then.
LOST: Final = "lost "
_NODE_CAUSES: Final = (
    *(Cause.NODE_BANNED, Cause.NODE_STOPPED),
    *(Cause.NODE_DISABLED, Cause.NODE_UNHEALTHY, Cause.NODE_SUSPENDED),
)


@dataclass(frozen=True, slots=True)
class View:
    """findings: by a key that stays the same while the words change.

    is_complete: False in an outage or a recovery, when a condition that is missing may still hold.
    unchecked: the nodes whose health checks do not run to their end, so that their reports are missing.
    is_in_service: this node is, so it knows the most.
    """

    findings: Mapping[str, Finding] = field(default_factory=dict)
    is_complete: bool = True
    unchecked: Collection[int] = ()
    is_in_service: bool = True


def view_of(snapshot: Snapshot) -> View:
    """An outage is one condition: the lost nodes and addresses are a part of it."""
    found: dict[str, Finding] = {}
    for each in verdict.evaluate(snapshot).findings:
        if each.level is not Level.OK:
            found.setdefault(_key_of(each), each)
    is_in_service = snapshot.pnn in snapshot.active and not snapshot.reported(snapshot.pnn, SUSPENDED)
    if OUTAGE in found or snapshot.is_recovering:
        outage = {OUTAGE: found[OUTAGE]} if OUTAGE in found else {}
        return View(outage, is_complete=False, is_in_service=is_in_service)
    unchecked = [each.pnn for each in snapshot.nodes if each.flags & (NodeFlag.INACTIVE | NodeFlag.UNHEALTHY)]
    return View(found, unchecked=unchecked, is_in_service=is_in_service)


def _key_of(found: Finding) -> str:
    if found.cause is Cause.NO_SERVICE:
        return OUTAGE
    if found.cause is Cause.NODE_DISCONNECTED:
        return f"{LOST}node {found.node}"
    if found.cause in _NODE_CAUSES:
        return f"node {found.node}"
    return f"{found.condition.code.name} {found.condition.subject}"
