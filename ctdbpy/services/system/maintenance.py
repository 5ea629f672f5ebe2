# SPDX-License-Identifier: GPL-3.0-or-later
"""Writes maintenance records. This is a node action, because only an active node can commit."""

from __future__ import annotations

import time
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import attach
from ctdbpy.client.maintenance import OUT_OF_SERVICE, find_record
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import CtdbpyError
from ctdbpy.services.runtime import configured
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.maintenance import DATABASE, TEXT_MAX, Maintenance, record_key

_TIMEOUT_S: Final = 10.0


def run(event: ScriptEvent) -> None:
    """At `startup`: a node that was drained without a reason serves again, so its maintenance is over."""
    try:
        with _connect(event) as connection:
            node = Cluster(connection).node(connection.pnn)
            record = find_record(connection, node)
            if record and not record.reason and not node.flags & OUT_OF_SERVICE:
                _store(connection, node.pnn, b"")
    except CtdbpyError as error:
        event.warnings.append(f"WARNING: cannot check whether this node's maintenance is over: {error}")


# These actions need no trust: a peer on a link without TLS can stop nodes and commit records anyway.
@action("maintenance.begin", script="00.ctdb", needs_trust=False)
def begin(event: ScriptEvent, *, node: int, reason: str, by: str) -> None:
    """Record a node's maintenance. A repeated drain without a reason keeps the first record."""
    with _connect(event) as connection:
        entry = Cluster(connection).node(node)
        if reason or not (entry.flags & OUT_OF_SERVICE and find_record(connection, entry)):
            record = Maintenance(reason[:TEXT_MAX], by[:TEXT_MAX], time.time_ns() // 1000)
            _store(connection, node, record.pack())


@action("maintenance.end", script="00.ctdb", needs_trust=False)
def end(event: ScriptEvent, *, node: int) -> None:
    """Delete a node's record."""
    with _connect(event) as connection:
        _store(connection, node, b"")


def _connect(event: ScriptEvent) -> Connection:
    return Connection(configured.paths(event).socket, timeout_s=_TIMEOUT_S)


def _store(connection: Connection, pnn: int, value: bytes) -> None:
    key = record_key(Cluster(connection).node(pnn).address.host)
    database = attach(connection, DATABASE, DbFlag.PERSISTENT)
    with Transaction(connection, database, limit_s=_TIMEOUT_S) as transaction:
        transaction.store(key, value)
