# SPDX-License-Identifier: GPL-3.0-or-later
"""Names of nodes from cluster.yaml, and the errors for nodes that do not exist."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from ctdbpy.client.connection import Connection
from ctdbpy.errors import ClientError, NotFound
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.nodes import NodeMap
from ctdbpy.wire.profiles import Profiles


def node_names(connection: Connection) -> dict[int, str]:
    """Node names by pnn, as this node's daemon knows them. Nodes without a name are missing."""
    return node_texts(connection, "name")


def node_sites(connection: Connection) -> dict[int, str]:
    """The site of each node by pnn. Empty in a single-site cluster."""
    return node_texts(connection, "site")


def node_texts(connection: Connection, field: str) -> dict[int, str]:
    """One field of the answer to GET_NODE_NAMES, by pnn. Nodes without it are missing."""
    found: Profiles = connection.try_ask(Control.GET_NODE_NAMES) or Profiles()
    return {each.pnn: each.get(field) for each in found.entries if each.get(field)}


def find_node(connection: Connection, name: str) -> int:
    """The number of the node with this name, ignoring case. Raises ClientError."""
    names = node_names(connection)
    for pnn, known in names.items():
        if known.lower() == name.lower():
            return pnn
    nodemap: NodeMap = connection.ask(Control.GET_NODEMAP)
    present = (node.pnn for node in nodemap.nodes if not node.flags & NodeFlag.DELETED)
    raise no_such_node(f"'{name}'", present, names)


def no_such_node(asked: object, present: Iterable[int], names: Mapping[int, str]) -> ClientError:
    """The error for a node that does not exist. Its text lists the existing nodes."""
    known = [f"{pnn} ({names[pnn]})" if names.get(pnn) else str(pnn) for pnn in sorted(present)]
    plural = "" if len(known) == 1 else "s"
    return NotFound(f"there is no node {asked}; this cluster has node{plural} {', '.join(known)}")


def format_pnns(pnns: Iterable[int]) -> str:
    return ", ".join(map(str, sorted(pnns)))
