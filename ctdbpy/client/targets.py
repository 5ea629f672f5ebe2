# SPDX-License-Identifier: GPL-3.0-or-later
"""Resolves and checks the node that a command targets."""

from __future__ import annotations

from typing import Any

from ctdbpy.client.connection import Connection
from ctdbpy.client.names import no_such_node, node_names
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.sites import wan_allowance_s
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import UNKNOWN_PNN, NodeFlag, flag_names
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import ReasonReport
from ctdbpy.wire.nodes import NodeEntry, NodeMap

#: The timeout for optional details within a site. Nodes that have not replied by then are omitted.
SHORT_TIMEOUT_S = 0.15


def short_timeout_s(connection: Connection) -> float:
    """`SHORT_TIMEOUT_S`, and the time that nodes at other sites need beyond that."""
    return SHORT_TIMEOUT_S + wan_allowance_s(connection)


def nodes_of(connection: Connection) -> list[NodeEntry]:
    """The nodes as this node's daemon knows them, without deleted ones."""
    nodemap: NodeMap = connection.ask(Control.GET_NODEMAP)
    return [node for node in nodemap.nodes if not node.flags & NodeFlag.DELETED]


def resolve_node(connection: Connection, pnn: int | None) -> int:
    """The number of the node to ask: `pnn`, or this node's for None.

    Raises ClientError if the node does not exist or is disconnected.
    """
    if pnn is None or pnn == connection.pnn:
        return connection.pnn
    for node in nodes_of(connection):
        if node.pnn == pnn:
            if node.flags & NodeFlag.DISCONNECTED:
                raise ClientError(f"cannot ask node {pnn}: it is {flag_names(NodeFlag(node.flags))}")
            return pnn
    raise unknown_node_error(connection, pnn)


def require_active(connection: Connection, what: str) -> None:
    """Raise ClientError if this node is stopped or banned: it cannot see the other nodes' records then."""
    flags = next((node.flags for node in nodes_of(connection) if node.pnn == connection.pnn), 0)
    if NodeFlag(flags) & (NodeFlag.STOPPED | NodeFlag.BANNED):
        raise ClientError(
            f"cannot {what}: this node is {flag_names(NodeFlag(flags))}; run this on another node"
        )


def unknown_node_error(connection: Connection, pnn: int) -> ClientError:
    """The error for a node that does not exist."""
    return no_such_node(pnn, (node.pnn for node in nodes_of(connection)), node_names(connection))


def reasons_of(connection: Connection, pnn: int = UNKNOWN_PNN) -> ReasonReport | None:
    """Why nodes are in their states. None from upstream's daemon, which keeps no reasons."""
    report: ReasonReport | None = connection.try_ask(Control.GET_REASONS, pnn)
    return report


def poll_connected(cluster: Cluster, opcode: Control, value: object = None) -> dict[int, Any]:
    """The decoded replies of the connected nodes that answer within `short_timeout_s`, sorted by pnn."""
    nodes = connected(cluster.nodes())
    replies = cluster.connection.ask_each(
        opcode, value, nodes=nodes, timeout_s=short_timeout_s(cluster.connection)
    )
    return dict(sorted(replies.items()))
