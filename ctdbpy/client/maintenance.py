# SPDX-License-Identifier: GPL-3.0-or-later
"""Which nodes are in planned maintenance. This also works while the databases are frozen."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from ctdbpy.client.connection import Connection
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.maintenance import DATABASE, Maintenance
from ctdbpy.wire.nodes import NodeEntry
from ctdbpy.wire.records import db_id_of

OUT_OF_SERVICE = NodeFlag.PERMANENTLY_DISABLED | NodeFlag.STOPPED | NodeFlag.DISCONNECTED


def maintenance_of(connection: Connection, nodes: Iterable[NodeEntry]) -> dict[int, Maintenance]:
    """By pnn, the maintenance of those nodes that are disabled, stopped or disconnected."""
    return {
        node.pnn: record
        for node in nodes
        if node.flags & OUT_OF_SERVICE and (record := find_record(connection, node))
    }


def find_record(connection: Connection, node: NodeEntry) -> Maintenance | None:
    """A node's record, whatever its state. The copy of an inactive node lacks changes since it left."""
    db_id = db_id_of(DATABASE)
    if not any(each.db_id == db_id for each in connection.ask(Control.GET_DBMAP).entries):
        return None
    # Imported here because it loads libtdb, which most commands do not need.
    from ctdbpy.store.maintenance import read_maintenance

    return read_maintenance(Path(connection.ask(Control.GETDBPATH, db_id)), node.address.host)
