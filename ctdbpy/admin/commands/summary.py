# SPDX-License-Identifier: GPL-3.0-or-later
"""What one node serves, and to whom. `ctdbctl status` shows it."""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.client.nodes import Cluster
from ctdbpy.nas.subject import READ_CLIENTS, READ_OVERVIEW
from ctdbpy.runtime.node_actions import ask_nodes

#: That of `nas.overview`. To import it would slow down the status.
_TIMEOUT_S: Final = 4.0
_PEER_TIMEOUT_S: Final = 1.5


@dataclass(frozen=True, slots=True)
class ServedPath(Answer):
    """A share, export or LUN, and the space on its file system.

    Attributes:
        protocol: `SMB`, `NFS` or `iSCSI`.
        share: The name by which clients know it. That of a LUN is TARGET/NUMBER.
        error: Why the space is unknown.
    """

    protocol: str
    share: str
    path: str
    size_bytes: int | None
    free_bytes: int | None
    error: str | None


@dataclass(frozen=True, slots=True)
class ConnectedHosts(Answer):
    """The addresses of the other hosts that have a TCP connection to one server."""

    protocol: str
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Overview(Answer):
    """What the queried node serves, and to whom.

    Attributes:
        shares: The first 20 of each protocol.
        share_count: The number of all shares, exports and LUNs.
        error: Why the node cannot tell. The other fields are then empty.
        silent_nodes: Those of the other nodes that have not named their clients.
    """

    shares: tuple[ServedPath, ...] = ()
    share_count: int = 0
    clients: tuple[ConnectedHosts, ...] = ()
    error: str | None = None
    silent_nodes: tuple[int, ...] = ()


@command("Shares", Role.VIEW)
def overview(cluster: Cluster, *, nodes: tuple[int, ...] = ()) -> Overview:
    """Show this node's shares, exports and LUNs, their space, and its clients, also in an outage.

    Args:
        nodes: Include the clients of these nodes.
    """
    connection, pnn = cluster.connection, cluster.connection.pnn
    results, errors = ask_nodes(
        connection, [pnn], READ_OVERVIEW.name, {}, min(_TIMEOUT_S, connection.timeout_s)
    )
    if errors:
        return Overview(error=errors[pnn])
    found = results[pnn]
    shares = tuple(
        ServedPath(
            protocol=row["protocol"],
            share=row["share"],
            path=row["path"],
            size_bytes=row.get("size_bytes"),
            free_bytes=row.get("free_bytes"),
            error=row.get("error"),
        )
        for row in found["rows"]
    )
    timeout_s = min(_PEER_TIMEOUT_S, connection.timeout_s)
    of_peers, errors = ask_nodes(connection, set(nodes) - {pnn}, READ_CLIENTS.name, {}, timeout_s)
    clients = _join_clients([found["clients"], *of_peers.values()])
    return Overview(shares, found["count"], clients, silent_nodes=tuple(sorted(errors)))


def _join_clients(of_nodes: list[dict[str, list[str]]]) -> tuple[ConnectedHosts, ...]:
    """A host that is connected to several nodes counts once."""
    by_protocol: dict[str, set[str]] = {}
    for clients in of_nodes:
        for protocol, hosts in clients.items():
            by_protocol.setdefault(protocol, set()).update(hosts)
    return tuple(
        ConnectedHosts(protocol, tuple(sorted(hosts, key=lambda each: int(ip_address(each)))))
        for protocol, hosts in by_protocol.items()
    )
