# SPDX-License-Identifier: GPL-3.0-or-later
"""Data for the web UI's dialogs about one address or one node."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.admin.commands import addresses, nodes, reasons
from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.nodes import Running
from ctdbpy.admin.commands.reasons import AddressReason, NodeReasons
from ctdbpy.client.forwarding import why_not_kept
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.targets import nodes_of, short_timeout_s
from ctdbpy.errors import ClientError
from ctdbpy.wire.addresses import SockAddr
from ctdbpy.wire.controls import Control

#: The dialog lists this many clients of an address.
CLIENTS_MAX: Final = 10


@dataclass(frozen=True, slots=True)
class AddressDetails(Answer):
    """Why an address is on its node, and what moving it would affect.

    Attributes:
        hosts: Healthy nodes that could serve it, and are not suspended.
        connections: The known client connections.
        clients: The addresses of those clients, the busiest first.
        cuts_because: Why its SMB clients could not stay on their node in a move, if that is known.
    """

    why: AddressReason
    hosts: tuple[int, ...]
    connections: int = 0
    clients: tuple[str, ...] = ()
    cuts_because: str = ""


@dataclass(frozen=True, slots=True)
class NodeDetails(Answer):
    """Why a node is in its state. running: None if its daemon does not answer."""

    why: NodeReasons
    running: Running | None


def address_details(cluster: Cluster, *, address: str) -> AddressDetails:
    """Collect the placement reason, candidate nodes and clients of an address. Raises ClientError."""
    why = reasons.why_address(cluster, address=address)
    connection = cluster.connection
    unfit = {each.node for each in why.unfit_nodes}
    healthy = [node.pnn for node in nodes_of(connection) if node.pnn not in unfit]
    replies = connection.ask_each(
        Control.GET_PUBLIC_IP_INFO,
        SockAddr(why.address),
        nodes=healthy,
        timeout_s=short_timeout_s(connection),
    )
    hosts = sorted(pnn for pnn, info in replies.items() if any(each.link_state for each in info.ifaces))
    count: Counter[str] = Counter()
    obstacle = ""
    if why.node is not None:
        with suppress(ClientError):
            found = addresses.connections(cluster, address=why.address, node=why.node)
            count.update(each.client for each in found.connections)
            obstacle = why_not_kept(connection, why.node)
    clients = tuple(client for client, _ in count.most_common(CLIENTS_MAX))
    return AddressDetails(why, tuple(hosts), count.total(), clients, obstacle)


def node_details(cluster: Cluster, *, node: int) -> NodeDetails:
    """Why a node is in its state, and when its daemon started. Raises ClientError."""
    (why,) = reasons.why(cluster, node=node).nodes
    running = None
    with suppress(ClientError):
        running = nodes.uptime(cluster, node=node)
    return NodeDetails(why, running)
