# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps the audit trail in the desired state's database, so that a change and its record commit together.

The trail is a ring of RECORDS_MAX keys, and a head that counts them. So a change writes two small records,
however long the trail is. Older releases neither read nor remove these keys.

A change in another store gets its record afterwards, by `record`. That never creates the desired state's
database, because nodes that have it begin to reconcile. Until it exists, the ring is in ctdb.tdb.
"""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from ctdbpy.client import local_copies
from ctdbpy.client.authors import Author
from ctdbpy.client.connection import Connection, TimeUp
from ctdbpy.client.databases import TDB_LOCK, attach
from ctdbpy.client.presence import Unreadable, may_exist
from ctdbpy.client.targets import require_active
from ctdbpy.client.transactions import Transaction, Values
from ctdbpy.errors import CtdbpyError
from ctdbpy.host.logging.lines import NOTICE
from ctdbpy.nas.audit import model
from ctdbpy.nas.audit.model import Change, Record
from ctdbpy.runtime import script_database
from ctdbpy.runtime.node import Node
from ctdbpy.servers.storage import share_database
from ctdbpy.wire.constants import DbFlag

log = logging.getLogger("ctdbpy.audit")

#: Part of the stored format, because it decides which key a record has.
RECORDS_MAX: Final = 5000
KEY_PREFIX: Final = b"audit/"
_HEAD_KEY: Final = KEY_PREFIX + b"head"
_LOCK_TIMEOUT_S: Final = 2.0
_WRITE_TIMEOUT_S: Final = 10.0
#: The databases that may have a ring. That of the first is older.
DATABASES: Final = (script_database.DATABASE, share_database.DATABASE)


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


def record(node: Node, changes: Sequence[Change]) -> str:
    """Record changes outside the desired state, such as a new password. Returns why that failed, or "".

    They cannot be taken back, so a failure is only logged, with what the records would have said.
    """
    if not changes:
        return ""
    try:
        with node.connect(timeout_s=_WRITE_TIMEOUT_S) as connection, _transaction(connection) as started:
            records = append(started, changes, connection.pnn, node.author)
    except (CtdbpyError, OSError) as error:
        author = node.author or Author(front_end=model.NODE)
        for change in changes:
            lost = Record(0, 0, 0, author.user, author.front_end, change)
            log.error("%s; cannot add that to the audit trail: %s", lost.text, error)
        return str(error)
    log_records(records)
    return ""


def record_submitted(node: Node, *, changes: list[dict[str, Any]]) -> str:
    """`record` as a node action, for `submission`."""
    return record(node, [model.change_from(each) for each in changes])


def _transaction(connection: Connection) -> Transaction:
    require_active(connection, "commit")
    has_desired_state = may_exist(connection, share_database.DATABASE)
    name = share_database.DATABASE if has_desired_state else script_database.DATABASE
    return Transaction(connection, attach(connection, name, DbFlag.PERSISTENT), limit_s=_WRITE_TIMEOUT_S)


def read(connection: Connection, *, last: int = RECORDS_MAX, after: int = 0) -> list[Record]:
    """The `last` records with a number above `after`, the newest last. Raises ClientError.

    It reads this node's copy, also during a recovery or an outage.
    """
    if not TDB_LOCK.acquire(timeout=_LOCK_TIMEOUT_S):
        raise TimeUp("cannot read the audit trail: another request is using the databases")
    try:
        rings = [local_copies.read(connection, share_database.DATABASE)]
        # An unreadable ctdb.tdb must not hide the main ring.
        with suppress(Unreadable):
            rings.insert(0, local_copies.read(connection, script_database.DATABASE))
    finally:
        TDB_LOCK.release()
    records = [each for ring in rings for each in decode(ring, last=last, after=after)]
    return records[-min(last, RECORDS_MAX) :]


def decode(values: Mapping[bytes, bytes], *, last: int = RECORDS_MAX, after: int = 0) -> list[Record]:
    """As `read`, from the values of one database. Damaged records are skipped."""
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
