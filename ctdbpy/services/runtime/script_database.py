# SPDX-License-Identifier: GPL-3.0-or-later
"""JSON records in ctdb.tdb, which 00.ctdb attaches for the event scripts. Functions raise CtdbpyError."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import attach, read_locked
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.quorum import profiles_of
from ctdbpy.client.transactions import Transaction
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.profiles import PLANNED_CHANGES
from ctdbpy.wire.records import RecordHeader

DATABASE: Final = "ctdb.tdb"
_TIMEOUT_S: Final = 10.0

_Part = TypeVar("_Part", bound=Mapping[str, Any])


def read(connection: Connection, key: bytes) -> list[Any]:
    """A list in this node's copy."""
    with read_locked(connection, attach(connection, DATABASE, DbFlag.PERSISTENT)) as tdb:
        return list(json.loads(bytes(tdb.fetch(key) or b"")[RecordHeader.SIZE :] or "[]"))


def update(connection: Connection, key: bytes, change: Callable[[list[Any]], list[Any]]) -> list[Any]:
    """Change a list in one transaction, and return it."""
    database = attach(connection, DATABASE, DbFlag.PERSISTENT)
    with Transaction(connection, database, limit_s=_TIMEOUT_S) as transaction:
        items = change(json.loads(transaction.fetch(key) or "[]"))
        transaction.store(key, json.dumps(items).encode())
    return items


def exchange(connection: Connection, key: bytes, own: _Part) -> tuple[list[_Part], bool]:
    """Publish this node's part of a list, which has its `pnn`.

    Returns the parts of the `members`, the latest change last, and whether this has replaced an earlier part.
    """
    before = parts = read(connection, key)
    if own not in parts:
        parts = update(connection, key, lambda latest: [*(e for e in latest if e["pnn"] != own["pnn"]), own])
    pnns = {connection.pnn, *members(connection)}
    return [e for e in parts if e["pnn"] in pnns], any(e["pnn"] == own["pnn"] and e != own for e in before)


def members(connection: Connection) -> set[int]:
    """The nodes that keep their part of a record current: the active ones, except those of older releases."""
    profiles = profiles_of(connection)
    return {
        pnn
        for pnn in active(Cluster(connection).nodes())
        if pnn == connection.pnn or (pnn in profiles and PLANNED_CHANGES in profiles[pnn].features)
    }
