# SPDX-License-Identifier: GPL-3.0-or-later
"""The results of the `monitor` event scripts on each node, for the web UI."""

from __future__ import annotations

from dataclasses import dataclass

from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.scripts import ScriptRun, to_script_runs
from ctdbpy.admin.commands.targets import SHORT_TIMEOUT_S
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.wire.controls import Control, decode_reply


@dataclass(frozen=True, slots=True)
class NodeRun(Answer):
    """The last `monitor` event of a node."""

    node: int
    scripts: tuple[ScriptRun, ...]
    name: str | None = None


@dataclass(frozen=True, slots=True)
class NodeRuns(Answer):
    """The script results of each node. Nodes that do not answer, or have run none, are missing."""

    runs: tuple[NodeRun, ...]


def monitor_results(cluster: Cluster) -> NodeRuns:
    """Ask all nodes for the results of the `monitor` event."""
    nodes = connected(cluster.nodes())
    replies = cluster.connection.controls(
        Control.GET_SCRIPTS, "monitor", nodes=nodes, timeout_s=SHORT_TIMEOUT_S
    )
    return NodeRuns(
        tuple(
            NodeRun(pnn, to_script_runs(decode_reply(Control.GET_SCRIPTS, reply.data)))
            for pnn, reply in sorted(replies.items())
            if reply.status == 0
        )
    )
