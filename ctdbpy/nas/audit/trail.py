# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps the audit trail in the desired state's database, so that a change and its record commit together.

The trail is a ring of RECORDS_MAX keys, and a head that counts them. So a change writes two small records,
however long the trail is. Older releases neither read nor remove these keys.
"""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Protocol

from ctdbpy.client import local_copies
from ctdbpy.client.authors import Author
from ctdbpy.client.connection import Connection, TimeUp
from ctdbpy.client.databases import TDB_LOCK
from ctdbpy.errors import CtdbpyError
from ctdbpy.host.logging.lines import NOTICE
from ctdbpy.nas.audit import model
from ctdbpy.nas.audit.model import Change, Record
from ctdbpy.runtime.node import Node
from ctdbpy.servers.storage import share_database

log = logging.getLogger("ctdbpy.audit")

#: Part of the stored format, because it decides which key a record has.
RECORDS_MAX: Final = 5000
KEY_PREFIX: Final = b"audit/"
_HEAD_KEY: Final = KEY_PREFIX + b"head"
_LOCK_TIMEOUT_S: Final = 2.0


class Values(Protocol):
    """The values of a database, as a transaction has them."""

    def fetch(self, key: bytes) -> bytes: ...

    def store(self, key: bytes, value: bytes) -> None: ...


def append(values: Values, changes: Sequence[Change], pnn: int, author: Author | None) -> list[Record]:
    """Add changes to the trail. Returns their records, for `log_records` after the commit.

    author: None for what the node does by itself.
    """
    if not changes:
        return []
    author = author or Author(front_end=model.NODE)
    wall_us = time.time_ns() // 1000
    count, number = _decode_head(values.fetch(_HEAD_KEY))
    records = []
    for change in changes:
        number = max(number + 1, wall_us)
        record = model.bounded(Record(number, wall_us, pnn, author.user, author.front_end, change))
        values.store(_key(count), model.encode(record))
        records.append(record)
        count += 1
    values.store(_HEAD_KEY, json.dumps({"count": count, "number": number}).encode())
    return records


def log_records(records: Iterable[Record]) -> None:
    """Write a line for each record to this node's log."""
    for record in records:
        level = logging.WARNING if record.change.action == model.ROLLED_BACK else NOTICE
        log.log(level, "%s", record.text)


def record(node: Node, change: Change) -> None:
    """Record a change outside the desired state, such as a new password.

    That change cannot be taken back, so a failure is only logged, with what the record would have said.
    """
    try:
        with (
            node.connect() as connection,
            share_database.transaction(connection) as started,
        ):
            records = append(started, [change], connection.pnn, node.author)
    except CtdbpyError as error:
        author = node.author or Author(front_end=model.NODE)
        lost = Record(0, 0, 0, author.user, author.front_end, change)
        log.error("%s; cannot add that to the audit trail: %s", lost.text, error)
    else:
        log_records(records)


def read(connection: Connection, *, last: int = RECORDS_MAX, after: int = 0) -> list[Record]:
    """The `last` records with a number above `after`, the newest last. Raises ClientError.

    It reads this node's copy, also during a recovery or an outage.
    """
    if not TDB_LOCK.acquire(timeout=_LOCK_TIMEOUT_S):
        raise TimeUp("cannot read the audit trail: another request is using the databases")
    try:
        values = local_copies.read(connection, share_database.DATABASE)
    finally:
        TDB_LOCK.release()
    return decode(values, last=last, after=after)


def decode(values: Mapping[bytes, bytes], *, last: int = RECORDS_MAX, after: int = 0) -> list[Record]:
    """As `read`, from the values of the database. Damaged records are skipped."""
    count, _number = _decode_head(values.get(_HEAD_KEY, b""))
    records = []
    for age in range(min(count, last, RECORDS_MAX)):
        found = model.decode(values.get(_key(count - 1 - age), b""))
        if found is None:
            continue
        if found.number <= after:
            break
        records.append(found)
    return records[::-1]


def _key(index: int) -> bytes:
    return KEY_PREFIX + str(index % RECORDS_MAX).encode()


def _decode_head(data: bytes) -> tuple[int, int]:
    """How many records were ever added, and the last one's number. A damaged head begins a new trail."""
    try:
        head = json.loads(data)
        return int(head["count"]), int(head["number"])
    except (ValueError, KeyError, TypeError):
        return 0, 0
