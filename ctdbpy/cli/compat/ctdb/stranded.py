# SPDX-License-Identifier: GPL-3.0-or-later
"""Lets probes and Pacemaker's resource agent `ocf:heartbeat:CTDB` see a node that serves no client.

They only read this node's flags in `ctdb status` or `nodestatus`, and a suspension is no flag. After a
failed `monitor`, Pacemaker restarts the daemon or moves its resources. That helps if other nodes serve. It
harms a cluster that is about to go on by itself, and a restarted daemon forgets which node has to be fenced.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from ctdbpy.cli.compat.ctdb.tool import Tool, warn
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Code
from ctdbpy.config.paths import Paths
from ctdbpy.errors import CtdbpyError
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import SUSPENDED, ReasonReport
from ctdbpy.wire.nodes import NodeEntry

#: Ample for an election, and for a file system to free the cluster lock of a node that was fenced.
STRANDED_AFTER_S: Final = 30


def with_stranded_unhealthy(tool: Tool, nodes: Sequence[NodeEntry]) -> list[NodeEntry]:
    """These nodes, with this one UNHEALTHY if it is stranded. Warns if it has not served for long."""
    # With all nodes connected, they share the fault, and none is better than this one.
    is_apart = any(each.flags & (NodeFlag.DISCONNECTED | NodeFlag.DELETED) for each in tool.nodes)
    if not is_apart or tool.cmd_pnn != tool.pnn:
        return list(nodes)
    report = tool.connection.try_ask(Control.GET_REASONS, tool.pnn) or ReasonReport()
    leader = tool.connection.try_ask(Control.GET_LEADER)
    needs_repair = _involves(report, codes.QUORUM_COUNTS_DELETED) or _involves(report, codes.NODE_REMOVED)
    if needs_repair or report.recovering_ms >= 1000 * STRANDED_AFTER_S:
        _warn_of_outage(tool)
    members = [each for each in tool.nodes if not each.flags & NodeFlag.DELETED]
    misses_member = any(each.flags & NodeFlag.DISCONNECTED for each in members)
    is_unhealthy = needs_repair or (misses_member and is_stranded(report, members, leader))
    if not is_unhealthy or _waits_for_pacemaker():
        return list(nodes)
    return [
        replace(each, flags=each.flags | NodeFlag.UNHEALTHY) if each.pnn == tool.pnn else each
        for each in nodes
    ]


def is_stranded(report: ReasonReport, nodes: Sequence[NodeEntry], leader: int | None) -> bool:
    """Whether the node of this report has been suspended for long, and has no leader that could end that.

    A leader may take any time for a recovery or a fence. A restart ends no wait for newer databases.
    """
    has_leader = any(each.pnn == leader and not each.flags & NodeFlag.DISCONNECTED for each in nodes)
    is_suspended = any(each.kind == SUSPENDED for each in report.standing.entries)
    may_wait = has_leader or _involves(report, codes.DATABASES_STALE)
    return is_suspended and not may_wait and report.recovering_ms >= 1000 * STRANDED_AFTER_S


def _involves(report: ReasonReport, code: Code) -> bool:
    return any(each.condition.involves(code) for each in report.standing.entries if each.condition)


def _warn_of_outage(tool: Tool) -> None:
    """Upstream's output has no place for the cause and the repair, so they go to standard error."""
    # Imported late, because scripts run `ctdb` often.
    from ctdbpy.diagnosis.health.snapshot import find_outage

    with suppress(CtdbpyError):
        if outage := find_outage(tool.connection):
            warn(f"WARNING: {outage}")


def _waits_for_pacemaker() -> bool:
    """True under the agent while Pacemaker fences a node: the cluster lock may be waiting for that."""
    # Imported late, because scripts run `ctdb` often.
    from ctdbpy.config.schema.settings import is_written_by_agent
    from ctdbpy.system import pacemaker

    if not is_written_by_agent(Paths.from_environment(os.environ).conf):
        return False
    try:
        return pacemaker.is_fencing(pacemaker.query_status(), time.time() - STRANDED_AFTER_S)
    except CtdbpyError:
        return False
