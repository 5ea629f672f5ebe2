# SPDX-License-Identifier: GPL-3.0-or-later
"""Typed records in ctdb.tdb, which 00.ctdb attaches for the event scripts. Nodes publish their facts here.

Each node has a copy, so reading asks no other node. Writing is a transaction of the whole cluster, so a node
writes only what has changed.

Functions raise ClientError or StoreError while the database is out of reach, as during a recovery, and
CheckError for a record that is damaged.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, Final, Generic, Protocol, TypeVar

from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import attach, read_locked
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.quorum import profiles_of
from ctdbpy.client.transactions import Transaction, Values
from ctdbpy.errors import CheckError
from ctdbpy.runtime import typed_json
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import PLANNED_CHANGES
from ctdbpy.wire.records import RecordHeader, db_id_of

DATABASE: Final = "ctdb.tdb"
_TIMEOUT_S: Final = 10.0

T = TypeVar("T")


class OfNode(Protocol):
    """An item that belongs to one node."""

    @property
    def pnn(self) -> int: ...


F = TypeVar("F", bound=OfNode)


class Record(Generic[T]):
    """A list under one key, stored as JSON. Its items have a type that `typed_json` knows."""

    def __init__(self, key: str, kind: type[T]) -> None:
        self._key = key
        self._decode = typed_json.decoder(kind)

    def read(self, connection: Connection) -> list[T]:
        """The list in this node's copy of the database."""
        with read_locked(connection, attach(connection, DATABASE, DbFlag.PERSISTENT)) as tdb:
            stored = bytes(tdb.fetch(self._key.encode()) or b"")
        _, items = self._parse(stored[RecordHeader.SIZE :])
        return items

    def update(self, connection: Connection, change: Callable[[list[T]], list[T]]) -> list[T]:
        """Change the list in one transaction, and return the new one."""
        database = attach(connection, DATABASE, DbFlag.PERSISTENT)
        with Transaction(connection, database, limit_s=_TIMEOUT_S) as transaction:
            return self.update_in(transaction, change)

    def update_in(self, values: Values, change: Callable[[list[T]], list[T]]) -> list[T]:
        """Like `update`, in a transaction that has begun, or in a backup of the database."""
        old_forms, old_items = self._parse(values.fetch(self._key.encode()))
        items = change(list(old_items))
        forms = []
        for item in items:
            if item in old_items:
                # Its node may run another release, with more or fewer fields, and would write it again.
                forms.append(old_forms[old_items.index(item)])
            else:
                forms.append(typed_json.encode(item))
        values.store(self._key.encode(), json.dumps(forms).encode())
        return items

    def _parse(self, stored: bytes | None) -> tuple[list[Any], list[T]]:
        """The items as they are stored, and as values. To skip a damaged one could ignore a node's claim."""
        try:
            forms = list(json.loads(stored or b"[]"))
            return forms, [self._decode(each) for each in forms]
        except (ValueError, TypeError) as error:
            raise CheckError(f"cannot read the record {self._key!r} of {DATABASE}: {error}") from None


class Topic(Record[F]):
    """A record in which each node has one item, with its own facts."""

    def publish(self, connection: Connection, own: F) -> list[F]:
        """Store this node's facts if they have changed, and return those of all `members`.

        The node whose facts have been the same for the longest time comes first.
        """
        before = nodes = self.read(connection)
        if own not in before:
            nodes = self.update(connection, lambda latest: [*_without(latest, own.pnn), own])
        pnns = {own.pnn, *members(connection)}
        current = [each for each in nodes if each.pnn in pnns]

        if any(each.pnn == own.pnn and each != own for each in before):
            # An administrator changes one node after the other. A warning ends when all have compared again.
            for peer in _without(current, own.pnn):
                connection.tell(Control.CHECK_HEALTH, destnode=peer.pnn)
        return current

    def withdraw(self, connection: Connection) -> None:
        """Remove this node's facts, if it has any."""
        if any(each.pnn == connection.pnn for each in self.read(connection)):
            self.update(connection, lambda latest: _without(latest, connection.pnn))


def seqnum(connection: Connection) -> int | None:
    """A number that changes with each commit. None until 00.ctdb has attached the database."""
    number: int | None = connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(DATABASE))
    return number


def members(connection: Connection) -> set[int]:
    """The nodes that keep their part of a record current: the active ones, except those of older releases."""
    profiles = profiles_of(connection)
    return {
        pnn
        for pnn in active(Cluster(connection).nodes())
        if pnn == connection.pnn or (pnn in profiles and PLANNED_CHANGES in profiles[pnn].features)
    }


def _without(nodes: list[F], pnn: int) -> list[F]:
    return [each for each in nodes if each.pnn != pnn]
