# SPDX-License-Identifier: GPL-3.0-or-later
"""Forwarded clients: SMB clients that have stayed on their node when their address has moved."""

from __future__ import annotations

from collections.abc import Iterable

from ctdbpy.client.addresses import forwarding_nodes
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.wire.addresses import SockAddr
from ctdbpy.wire.controls import Control
from ctdbpy.wire.forwarding import CutRequest, KeptClients


def kept_by_node(connection: Connection, nodes: Iterable[int], timeout_s: float) -> dict[int, KeptClients]:
    """The clients that these nodes keep. Nodes that are older, or do not answer in time, are left out."""
    able = forwarding_nodes(connection).intersection(nodes)
    return connection.ask_each(Control.GET_KEPT_CLIENTS, nodes=sorted(able), timeout_s=timeout_s)


def why_not_kept(connection: Connection, pnn: int) -> str:
    """Why a planned move from a node will cut its SMB clients off, as far as is known in advance; or ""."""
    able = forwarding_nodes(connection)
    reached = connected(Cluster(connection).nodes())
    if pnn not in reached:
        return f"node {pnn} cannot be reached"
    if pnn not in able:
        return f"node {pnn} runs an older release"
    leader = connection.try_ask(Control.GET_LEADER)
    if leader in reached and leader not in able:
        return "the leader runs an older release"
    if connection.try_ask(Control.GET_TUNABLE, "ConnectionDraining", destnode=pnn) == 0:
        return "ConnectionDraining is 0"
    return ""


def cut(connection: Connection, pnn: int, address: str, reason: str) -> None:
    """Begin to end the connections that a node keeps at an address. Raises ClientError.

    With the address "", all end. A draining node then also ends the clients of its own addresses.
    """
    request = CutRequest(SockAddr(address), reason)
    connection.ask(Control.CUT_CLIENTS, request, destnode=pnn)
