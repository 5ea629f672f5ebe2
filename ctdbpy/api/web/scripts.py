# SPDX-License-Identifier: GPL-3.0-or-later
"""The results of the `monitor` event scripts on each node, for the web UI."""

from __future__ import annotations

from dataclasses import dataclass

from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.scripts import ScriptRun, to_script_runs
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.targets import poll_connected
from ctdbpy.wire.controls import Control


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
    replies = poll_connected(cluster, Control.GET_SCRIPTS, "monitor")
    return NodeRuns(tuple(NodeRun(pnn, to_script_runs(status)) for pnn, status in replies.items()))
