# SPDX-License-Identifier: GPL-3.0-or-later
"""Which cluster keys the nodes have, as this node's daemon knows it.

Only key ids are available: a daemon never reveals a key to a client.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from ctdbpy.client.connection import Connection
from ctdbpy.client.quorum import profiles_of
from ctdbpy.wire.cluster_keys import order
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.link_security import LinkStates
from ctdbpy.wire.nodes import NodeMap


@dataclass(frozen=True, slots=True)
class NodeKeys:
    """The ids of one node's cluster keys, the active key first.

    knows_keys: False for a node that cannot be reached, and for a release without cluster keys.
    links: Which of its links are secure, if it reports that.
    """

    pnn: int
    address: str
    is_connected: bool
    knows_keys: bool
    ids: tuple[str, ...] = ()
    links: LinkStates | None = None


def keys_of(connection: Connection) -> tuple[NodeKeys, ...]:
    """The key ids of all nodes that are not deleted."""
    nodemap: NodeMap = connection.ask(Control.GET_NODEMAP)
    profiles = profiles_of(connection)
    found = []
    for node in nodemap.nodes:
        if node.flags & NodeFlag.DELETED:
            continue
        profile = profiles.get(node.pnn)
        knows_keys = profile is not None and "keys" in dict(profile.fields)
        is_connected = not node.flags & NodeFlag.DISCONNECTED
        ids = profile.keys if profile is not None else ()
        links = (
            LinkStates.parse(profile.get("security"), profile.get("links")) if profile is not None else None
        )
        found.append(NodeKeys(node.pnn, node.address.host, is_connected, knows_keys, ids, links))
    return tuple(found)


def newer_than(ids: Collection[str], nodes: Iterable[NodeKeys]) -> NodeKeys | None:
    """The node with the newest keys, if they are newer than these ones."""
    newest = max(nodes, key=lambda node: order(node.ids), default=None)
    return newest if newest is not None and order(newest.ids) > order(tuple(ids)) else None


def unsigned_at(connection: Connection, nodes: Collection[int]) -> dict[int, tuple[int, ...]]:
    """Map each node to the peers whose unsigned heartbeats it accepts, if it reports them."""
    return {
        pnn: tuple(each.pnn for each in senders.entries if each.get("signed") == "no")
        for pnn, senders in connection.ask_each(Control.GET_HEARTBEATS, nodes=nodes).items()
    }
