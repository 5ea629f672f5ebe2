# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps transactions on remote nodes correct, although commits reach these nodes late.

A transaction must not begin with old records. Its client first takes the lock of the database, which is a
record, and migrates through an lmaster. Each lmaster announces a commit to remote members before it confirms
that commit. So the notice arrives before the lock, and the remote node withholds the lock from its clients
until it has the commit. The commit itself comes from the leader (`sites.commit_replication`).

Source: docs/decisions/020.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from typing import Final, TypeVar

from ctdbpy.core.messaging.requests import ControlReply, refuse
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.records.commit_numbers import number_after, read_commit_number
from ctdbpy.core.records.serving import EarlyServing
from ctdbpy.core.state import Database, State
from ctdbpy.wire.sites import CommitNotice, transaction_lock_key
from ctdbpy.wire.srvids import SRVID_COMMITTED

#: How often a node that waits for a commit checks whether a copy of the database has brought it.
_POLL_S: Final = 0.05

T = TypeVar("T")


@dataclass(eq=False, repr=False)
class RemoteCommits:
    """On the main site: announces commits. On a remote node: stores them in order, and waits for them."""

    _state: State
    _runner: Runner
    _serving: EarlyServing
    #: Called with each commit that this node of the main site has stored, in their order.
    _on_stored: Callable[[Database, bytes], None]

    def __post_init__(self) -> None:
        #: By database: resolved when the last action that was queued with `run_in_order` has ended.
        self._queue_tails: dict[int, Promise[None]] = {}
        #: By database: its generation when a commit may have been stored into the wrong copy.
        self._suspect_generations: dict[int, int] = {}
        #: By database: notices of commits that are not here yet, oldest first.
        self._notices: dict[int, list[CommitNotice]] = {}
        self._next_stored: Promise[None] = Promise()

    def begin(self) -> None:
        """Listen to notices."""
        self._state.listen(SRVID_COMMITTED, self._on_notice)

    async def run_in_order(self, database: Database, action: Callable[[], Awaitable[T]]) -> T:
        """Run `action` while no commit to this database is being stored. The caller must not be cancelled."""
        previous, finished = self._queue_tails.get(database.db_id), Promise[None]()
        self._queue_tails[database.db_id] = finished
        try:
            if previous is not None:
                await previous
            return await action()
        finally:
            if self._queue_tails.get(database.db_id) is finished:
                del self._queue_tails[database.db_id]
            finished.resolve(None)

    async def store(
        self, database: Database, buffer: bytes, write: Callable[[], Awaitable[ControlReply]]
    ) -> ControlReply:
        """Store a commit by calling `write`."""
        action = self._store_next if self._state.own.is_remote else self._store_and_announce
        generation = self._state.generation

        async def unless_outdated() -> ControlReply:
            if generation != self._state.generation or not self._serving.serves(database):
                return refuse(f"cannot update {database.name!r}: a recovery has begun")
            return await action(database, buffer, write)

        return await self.run_in_order(database, unless_outdated)

    def _serves(self, generation: int) -> bool:
        return generation == self._state.generation and not self._state.is_recovering

    # -- on the main site ---------------------------------------------------------------------------

    async def announce_all(self, pnns: Collection[int]) -> str:
        """Announce the last commit of each database to new members. Returns why that failed, or ""."""
        state = self._state
        for database in list(state.databases.values()) if pnns and state.pnn in state.lmasters else ():
            if not database.is_volatile:
                number = await read_commit_number(state, self._runner, database)
                if number is None:
                    return f"{database.name!r} stays locked"
                self._announce(pnns, database, number)
        return ""

    async def _store_and_announce(
        self, database: Database, buffer: bytes, write: Callable[[], Awaitable[ControlReply]]
    ) -> ControlReply:
        reply = await write()
        if reply.is_good:
            self._on_stored(database, buffer)
            if self._state.sites.members and (number := number_after(buffer)):
                self._announce(self._state.sites.members, database, number)
        return reply

    def _announce(self, pnns: Collection[int], database: Database, number: int) -> None:
        state, db_id = self._state, database.db_id
        notice = CommitNotice(state.generation, db_id, number, transaction_lock_key(db_id)).pack()
        for pnn in sorted(pnns):
            state.send_message(pnn, SRVID_COMMITTED, notice)

    # -- on a remote node ---------------------------------------------------------------------------

    def is_suspect(self, database: Database) -> bool:
        """True if this copy may differ from the main site's, even if both have the same number."""
        return self._suspect_generations.get(database.db_id) == database.generation

    async def wait_for_commit(self, database: Database, number: int, generation: int) -> bool:
        """Wait until this node has this commit. False after ControlTimeout, or in another generation."""
        state = self._state
        deadline_s = state.now_s + state.tunables.control_timeout
        while state.now_s < deadline_s and state.generation == generation:
            if (
                not database.session
                and (await read_commit_number(state, self._runner, database) or 0) >= number
            ):
                return True
            if self._next_stored.done:
                self._next_stored = Promise()
            await self._runner.with_timeout(self._next_stored, _POLL_S, None)
        return False

    async def _store_next(
        self, database: Database, buffer: bytes, write: Callable[[], Awaitable[ControlReply]]
    ) -> ControlReply:
        """Store a commit only if it follows the last one. After a refusal the leader sends a whole copy."""
        state = self._state
        number, generation, thaws = number_after(buffer), state.generation, database.thaws
        current = await read_commit_number(state, self._runner, database)
        if current is None or not self._serves(generation):
            return refuse(f"cannot update {database.name!r}: it is frozen")
        if number is not None and number != current + 1:
            return refuse(f"commit {number} to {database.name!r} came after commit {current}")
        reply = await write()
        if database.thaws != thaws:
            self._suspect_generations[database.db_id] = database.generation
            state.request_recovery(f"{database.name!r} was frozen during a commit")
        self._next_stored.resolve(None)
        return reply

    def _on_notice(self, _pnn: int, data: bytes) -> None:
        if len(data) != CommitNotice.SIZE:
            return
        notice = CommitNotice.unpack(data)
        database = self._state.databases.get(notice.db_id)
        if database is None or not self._state.own.is_remote:
            self._state.records.commit_arrived(notice.lock_key)
            return
        if notice.db_id not in self._notices:
            self._runner.spawn("wait for commits", self._process_notices(database))
        self._notices.setdefault(notice.db_id, []).append(notice)

    async def _process_notices(self, database: Database) -> None:
        """Let clients have the database's transaction lock when all announced commits have arrived."""
        state, notices = self._state, self._notices[database.db_id]
        while notices:
            notice = notices[0]
            has_arrived = await self.wait_for_commit(database, notice.number, notice.generation)
            if not has_arrived and self._serves(notice.generation):
                state.request_recovery(f"commit {notice.number} to {database.name!r} does not arrive")
            if has_arrived or notice.generation != state.generation:
                state.records.commit_arrived(notices.pop(0).lock_key)
        del self._notices[database.db_id]
