# SPDX-License-Identifier: GPL-3.0-or-later
"""Which nodes are in planned maintenance. This also works while the databases are frozen."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from ctdbpy.client.connection import Connection
from ctdbpy.client.presence import Unreadable, local_path
from ctdbpy.errors import StoreError
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.maintenance import DATABASE, Maintenance
from ctdbpy.wire.nodes import NodeEntry
from ctdbpy.wire.records import db_id_of

OUT_OF_SERVICE = NodeFlag.PERMANENTLY_DISABLED | NodeFlag.STOPPED | NodeFlag.DISCONNECTED


def maintenance_of(connection: Connection, nodes: Iterable[NodeEntry]) -> dict[int, Maintenance]:
    """By pnn, the known maintenance of those nodes that are disabled, stopped or disconnected.

    This serves diagnoses, so it asks no other node. If this node cannot read the records, no node's absence
    is excused.
    """
    absent = [node for node in nodes if node.flags & OUT_OF_SERVICE]
    path = connection.try_ask(Control.GETDBPATH, db_id_of(DATABASE)) if absent else None
    if path is None:
        return {}
    # Imported here because it loads libtdb, which most commands do not need.
    from ctdbpy.store.maintenance import read_maintenance

    return {
        node.pnn: record for node in absent if (record := read_maintenance(Path(path), node.address.host))
    }


def find_record(connection: Connection, node: NodeEntry) -> Maintenance | None:
    """A node's record, whatever its state. The copy of an inactive node lacks changes since it left.

    Raises ClientError, also if this node cannot read the records.
    """
    path = local_path(connection, DATABASE)
    if path is None:
        return None
    from ctdbpy.store.maintenance import fetch_maintenance

    try:
        return fetch_maintenance(Path(path), node.address.host)
    except StoreError as error:
        raise Unreadable(f"cannot read '{DATABASE}' on node {connection.pnn}: {error}") from error
