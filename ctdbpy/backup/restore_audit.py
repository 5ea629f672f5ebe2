# SPDX-License-Identifier: GPL-3.0-or-later
"""Records in the audit trail that the desired state was restored from a backup.

The trail lies in the same database, so a restore would otherwise erase all records since the backup.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Final

from ctdbpy.client import local_copies
from ctdbpy.client.connection import Connection
from ctdbpy.client.transactions import Values
from ctdbpy.errors import CheckError, ClientError
from ctdbpy.nas import history, store
from ctdbpy.nas.audit import trail
from ctdbpy.nas.audit.model import REMOVED, RESTORED, Change
from ctdbpy.runtime import log
from ctdbpy.servers.storage import share_database

RESTORE: Final = Change(f"database/{share_database.DATABASE}", RESTORED)


@contextmanager
def recorded(connection: Connection, database: str) -> Iterator[None]:
    """Keep the trail while the block restores a database, and add what that changes. Raises ClientError."""
    if database != share_database.DATABASE:
        yield
        return
    before: dict[bytes, bytes] = {}
    with suppress(ClientError):  # A damaged database is a reason to restore it.
        before = local_copies.read(connection, database)
    yield
    try:
        with share_database.transaction(connection) as started:
            # A cluster without a trail of its own goes on with that of the backup.
            for key, value in before.items():
                if key.startswith(trail.KEY_PREFIX):
                    started.store(key, value)
            changes = [RESTORE, *_restored_entries(before, started)]
            records = trail.append(started, changes, connection.pnn, connection.author)
    except ClientError as error:
        raise ClientError(f"'{database}' is restored, but with the backup's audit trail: {error}") from None
    log.start("restore")
    trail.log_records(records)


def _restored_entries(before: Mapping[bytes, bytes], after: Values) -> list[Change]:
    try:
        old, new = store.decode(lambda key: before.get(key, b"")), store.decode(after.fetch)
    except CheckError:
        return []
    changes = []
    for change in history.changes_between(old, new):
        action = REMOVED if new.value(change.key) is None else RESTORED
        changes.append(replace(change, action=action, reason=""))
    return changes
