# SPDX-License-Identifier: GPL-3.0-or-later
"""The results of the `monitor` event scripts on each node, for the web UI."""

from __future__ import annotations

from dataclasses import dataclass

from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.scripts import ScriptRun, runs_of
from ctdbpy.admin.commands.targets import PATIENCE_S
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


def on_all_nodes(cluster: Cluster) -> NodeRuns:
    """Ask all nodes for the results of the `monitor` event."""
    nodes = connected(cluster.nodes())
    replies = cluster.connection.controls(Control.GET_SCRIPTS, "monitor", nodes=nodes, timeout_s=PATIENCE_S)
    return NodeRuns(
        tuple(
            NodeRun(pnn, runs_of(decode_reply(Control.GET_SCRIPTS, reply.data)))
            for pnn, reply in sorted(replies.items())
            if reply.status == 0
        )
    )
