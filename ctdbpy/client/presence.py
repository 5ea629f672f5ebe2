# SPDX-License-Identifier: GPL-3.0-or-later
"""Tells a persistent database that does not exist from one that this node cannot read.

A cluster lacks a database until its first use, and readers take that for "no records". But a node also lacks
one that was created while it was inactive or had a full disk, and one whose file it cannot open. It replaces
a corrupt file by an empty one. None of these says anything about the records.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.client.connection import Connection, answer_of
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

_PEER_TIMEOUT_S: Final = 1.0


class Unreadable(ClientError):
    """The database may have records, but this node has no usable copy."""


def local_path(connection: Connection, name: str) -> str | None:
    """The path of this node's copy; None if the database does not exist. Raises Unreadable, ClientError."""
    db_id = db_id_of(name)
    health = connection.control(Control.DB_GET_HEALTH, db_id)
    if health.status != 0:
        _check_absent_elsewhere(connection, name)
        # A recovery may have attached it since the first question.
        return connection.try_ask(Control.GETDBPATH, db_id)  # type: ignore[no-any-return]
    if problem := answer_of(Control.DB_GET_HEALTH, health):
        raise Unreadable(f"cannot read '{name}' on node {connection.pnn}: {problem}")
    return str(connection.ask(Control.GETDBPATH, db_id))


def may_exist(connection: Connection, name: str) -> bool:
    """False only if the database is known not to exist. Raises ClientError."""
    try:
        return local_path(connection, name) is not None
    except Unreadable:
        return True


def _check_absent_elsewhere(connection: Connection, name: str) -> None:
    if connection.control(Control.GET_RECMODE).status == RecoveryMode.NORMAL:
        # The last recovery has attached all databases here, and no later commit has succeeded without that.
        return
    peers = [pnn for pnn in connected(Cluster(connection).nodes()) if pnn != connection.pnn]
    replies = connection.controls(Control.GETDBPATH, db_id_of(name), nodes=peers, timeout_s=_PEER_TIMEOUT_S)
    if holders := [pnn for pnn, reply in replies.items() if reply.status == 0]:
        reason = f"node {min(holders)} has it, but this node gets it only in its next recovery"
    elif peers and not replies:
        reason = "it is not attached here, and no other node says whether it exists"
    else:
        return
    raise Unreadable(f"cannot read '{name}' on node {connection.pnn}: {reason}")
