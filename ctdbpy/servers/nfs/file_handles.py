# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds exports whose file handles are not valid on all nodes. Clients get ESTALE when their address moves.

Managed exports have the same ids everywhere. Each node publishes those of its other exports in ctdb.tdb.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.options import script_options
from ctdbpy.runtime.script_database import Topic
from ctdbpy.servers.facts import compare
from ctdbpy.servers.facts.published import ExportFacts
from ctdbpy.servers.nfs.managed_exports import SCRIPT
from ctdbpy.servers.nfs.servers.base import NfsServer
from ctdbpy.servers.nfs.servers.selection import configured_server
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control

_EXPORT_IDS: Final = Topic("ctdbpy export ids", ExportFacts)


def find_risks(node: Node, connection: Connection) -> list[Condition]:
    """Compare this node's exports with another node's. It touches no file system. Raises CtdbpyError."""
    nodes = connection.ask(Control.GET_NODEMAP).nodes
    is_alone = sum(not each.flags & NodeFlag.DELETED for each in nodes) == 1
    if is_alone or not node.is_enabled(SCRIPT):
        _EXPORT_IDS.withdraw(connection)
        return []
    with script_options(node, SCRIPT) as nfs_node:
        server = configured_server(nfs_node)
        return [*_compare_ids(connection, server), *_find_fuse_exports(server)]


def _compare_ids(connection: Connection, server: NfsServer) -> list[Condition]:
    own = ExportFacts(connection.pnn, server.ids_by_hand())
    if not own.ids:
        _EXPORT_IDS.withdraw(connection)
        return []
    return compare.export_id_differences(own, _EXPORT_IDS.publish(connection, own))


def _find_fuse_exports(server: NfsServer) -> Iterator[Condition]:
    table = mounts.read_mounts()
    for export in server.exports():
        mount = mounts.containing_mount(export.directory, table)
        if mount is not None and mount.kind.partition(".")[0] == "fuse":
            yield codes.NFS_EXPORT_ON_FUSE(path=export.directory, kind=mount.kind)
