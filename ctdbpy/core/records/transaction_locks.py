# SPDX-License-Identifier: GPL-3.0-or-later
"""Aborts transactions whose lock was lost because the other nodes recovered without this node.

A client takes a lock in g_lock.tdb before it reads, and does not check it again before it commits.

Source: docs/decisions/024.
"""

from __future__ import annotations

import re

from ctdbpy.core.effects import DropClient, JobKind
from ctdbpy.core.jobs import Jobs
from ctdbpy.core.state import State
from ctdbpy.wire.codecs import U32, U64
from ctdbpy.wire.records import RecordHeader, db_id_of
from ctdbpy.wire.sites import LOCKS, transaction_lock_key


async def record_lock_owners(state: State, jobs: Jobs) -> None:
    """Record which clients hold a transaction lock, before the leader wipes this node's frozen copy."""
    locks = state.databases.get(db_id_of(LOCKS))
    for database in [each for each in state.databases.values() if not each.is_volatile]:
        if locks is None or not locks.is_frozen:
            return
        key = transaction_lock_key(database.db_id)
        outcome = await jobs.start(JobKind.FETCH, locks.db_id, key, session=locks.session).ended
        lock = outcome.data[RecordHeader.SIZE :]
        if not lock and not (outcome.data and RecordHeader.unpack(outcome.data).dmaster == state.pnn):
            # The lock has not been here since the last wipe, so its holder has not released it.
            continue
        for client in state.clients.values():
            if client.pid and _is_held_by(lock, client.pid, state.pnn):
                client.transactions.add(database.db_id)
            else:
                client.transactions.discard(database.db_id)


def abort_transactions(state: State) -> None:
    """Disconnect the recorded lock owners. Other nodes may have changed the records that they have read."""
    for client in state.clients.values():
        for db_id in sorted(client.transactions):
            name = state.databases[db_id].name
            reason = f"its lock for a transaction on {name!r} has ended with this node's lease"
            state.emit(DropClient(client.client_id, reason))
        client.transactions.clear()


def _is_held_by(lock: bytes, pid: int, pnn: int) -> bool:
    """Samba and the `ctdb` tool have different formats. Both contain a server id: pid, task id, pnn."""
    return bool(re.search(re.escape(U64.pack(pid)) + b".{4}" + re.escape(U32.pack(pnn)), lock, re.DOTALL))
