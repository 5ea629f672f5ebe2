# SPDX-License-Identifier: GPL-3.0-or-later
"""Forwarded clients: SMB clients that have stayed on their node when their address has moved."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.client import forwarding
from ctdbpy.client.connection import TimeUp
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.targets import short_timeout_s

#: The daemon ends connections within 3 s.
_CUT_TIMEOUT_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class ForwardedClients(Answer):
    """The SMB clients that `node` still serves at an address which another node has.

    Attributes:
        clients: Their addresses.
        is_draining: The node is being drained, so they leave as soon as they have no open file.
    """

    address: str
    node: int
    clients: tuple[str, ...]
    is_draining: bool = False
    name: str | None = None


@dataclass(frozen=True, slots=True)
class ForwardedList(Answer):
    """The forwarded clients of all nodes that answer."""

    forwarded: tuple[ForwardedClients, ...] = ()


@command("Addresses", Role.VIEW)
def forwarded(cluster: Cluster) -> ForwardedList:
    """Show the SMB clients that have stayed on their node when their address has moved."""
    return ForwardedList(tuple(collect(cluster)))


def collect(cluster: Cluster) -> list[ForwardedClients]:
    """The forwarded clients of the active nodes."""
    connection = cluster.connection
    by_node = forwarding.kept_by_node(connection, active(cluster.nodes()), short_timeout_s(connection))
    return [
        ForwardedClients(
            each.address.host, pnn, tuple(client.host for client in each.clients), bool(kept.is_draining)
        )
        for pnn, kept in sorted(by_node.items())
        for each in kept.addresses
        if each.clients
    ]


def cut(
    cluster: Cluster, is_chosen: Callable[[ForwardedClients], bool], command_line: str
) -> list[ForwardedClients]:
    """Cut some forwarded clients off, and wait until they are gone. Returns them. Raises ClientError."""
    chosen = list(filter(is_chosen, collect(cluster)))
    for each in chosen:
        forwarding.cut(cluster.connection, each.node, each.address, f"asked for by {command_line}")
    if chosen:
        # The caller's answer shows those that are left.
        with suppress(TimeUp):
            Cluster(cluster.connection, limit_s=_CUT_TIMEOUT_S, progress=cluster.progress).until(
                "the forwarded clients are cut off", lambda: not any(map(is_chosen, collect(cluster))) or None
            )
    return chosen


def describe(found: Iterable[ForwardedClients]) -> str:
    """How many clients stay on which nodes; "" if there are none."""
    counts: Counter[int] = Counter()
    for each in found:
        counts[each.node] += len(each.clients)
    parts = [
        f"{count} SMB {'client stays' if count == 1 else 'clients stay'} on node {pnn}"
        for pnn, count in sorted(counts.items())
    ]
    return f"{' and '.join(parts)}, forwarded until idle" if parts else ""
