# SPDX-License-Identifier: GPL-3.0-or-later
"""The leader replicates commits to a remote node, in the order in which it has stored them.

If the node refuses one, it gets a whole copy of that database. Its clients wait for the database meanwhile,
and all other nodes continue.
"""

from __future__ import annotations

import struct
from collections import deque
from dataclasses import dataclass
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import JobKind, LogLevel
from ctdbpy.core.jobs import JobResult, Jobs
from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.core.messaging.routing import DISCONNECTED, ControlRouter
from ctdbpy.core.procedures import Promise
from ctdbpy.core.records.commit_numbers import read_commit_number
from ctdbpy.core.records.histories import Histories
from ctdbpy.core.records.remote_commits import RemoteCommits
from ctdbpy.core.recovery.control_round import ControlRound, RecoveryError, decode_reply
from ctdbpy.core.recovery.sources import has_histories
from ctdbpy.core.state import Database
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import LMASTER_ANY
from ctdbpy.wire.controls import Control
from ctdbpy.wire.histories import Content, DbHistory
from ctdbpy.wire.structures import PullDbExt, TransDb

#: Maximum number of bytes of commits that a node has not confirmed. Beyond that it is too slow to take part.
BACKLOG_BYTES_MAX: Final = 64 << 20
#: Maximum number of bytes of a database that the leader holds in memory for a remote node.
COPY_BYTES_MAX: Final = 1 << 30
#: The leader waits for the node after this many buffers of a copy, so that no step times out on a slow link.
WINDOW_BUFFERS: Final = 4
_PULL: Final = struct.Struct("=II")
_TIMED_OUT: Final = JobResult(status=-1, error="the worker did not answer in time")


@dataclass(eq=False, repr=False)
class CommitReplication:
    """The commits for one remote node in one generation. They are kept until `send` is called."""

    _controls: ControlRound
    _routing: ControlRouter
    _jobs: Jobs
    _commits: RemoteCommits
    _histories: Histories
    _pnn: int

    def __post_init__(self) -> None:
        self._generation = self._controls.state.generation
        self._unsent: list[tuple[Database, bytes]] = []
        self._sent: deque[tuple[Database, int, Promise[ControlReply]]] = deque()
        self._may_send = False
        self._backlog_bytes = 0
        self._has_overflowed = False
        self._more_sent: Promise[None] = Promise()

    def add(self, database: Database, buffer: bytes) -> None:
        """The leader has stored this commit."""
        self._has_overflowed |= self._backlog_bytes > BACKLOG_BYTES_MAX
        if not self._has_overflowed:
            self._backlog_bytes += len(buffer)
            self._unsent.append((database, buffer))
        if self._may_send:
            self._flush()

    async def send(self) -> None:
        """Send all commits, now and later. Ends only by raising RecoveryError."""
        while not self._has_overflowed:
            self._may_send = True
            self._flush()
            if not self._sent:
                self._more_sent = Promise()
                await self._more_sent
            for database in await self._collect_refusals():
                await self.resync(database)
                await self._controls.call_all([self._pnn], Control.DB_THAW, U32.pack(database.db_id))
        raise RecoveryError(f"it is more than {BACKLOG_BYTES_MAX >> 20} MiB of commits behind")

    async def resync(self, database: Database, number: int | None = None) -> None:
        """Give the node the leader's copy, and leave that frozen. Raises RecoveryError.

        number: The node's last commit. If the leader has no later one, the node keeps its copy.
        """
        controls, pnn = self._controls, self._pnn
        # A procedure of its own, because commits wait for it even if this one is cancelled.
        parts: list[bytes] = []
        reading = self._commits.run_in_order(database, lambda: self._read(database, number, parts))
        outcome = await controls.runner.spawn("read a copy", reading)
        db_id, transaction = U32.pack(database.db_id), TransDb(database.db_id, self._generation).pack()
        steps = [(Control.DB_FREEZE, db_id), (Control.DB_TRANSACTION_START, transaction)]
        history = self._histories.history(database)
        if history.epochs and not database.unhealthy and has_histories(controls.state, pnn):
            steps.append((Control.SET_HISTORY, DbHistory(database.db_id, history).pack()))
        if outcome is not None:
            if not outcome.is_good:
                raise RecoveryError(f"cannot read {database.name!r}: {outcome.error}")
            steps.append((Control.WIPE_DATABASE, transaction))
            if count := U32.unpack(outcome.data):
                srvid = controls.new_srvid()
                steps.append((Control.DB_PUSH_START, PullDbExt(database.db_id, LMASTER_ANY, srvid).pack()))
                await controls.call_in_order(pnn, steps, pipelined=True)
                await self._push(database, srvid, parts, count)
            else:
                await controls.call_in_order(pnn, steps, pipelined=True)
            steps = []
        await controls.call_in_order(
            pnn, [*steps, (Control.DB_TRANSACTION_COMMIT, transaction)], pipelined=True
        )

    def _flush(self) -> None:
        queued, self._unsent = self._unsent, []
        for database, buffer in queued:
            answer = self._routing.call(self._pnn, Control.UPDATE_RECORD, buffer)
            self._sent.append((database, len(buffer), answer))
        self._more_sent.resolve(None)

    async def _collect_refusals(self) -> list[Database]:
        """Wait for all answers. Returns the databases of refused commits; nothing is sent after a refusal."""
        refused: dict[int, Database] = {}
        while self._sent:
            database, size, answer = self._sent.popleft()
            reply = await answer
            self._backlog_bytes -= size
            if reply.error == DISCONNECTED:
                raise RecoveryError("it cannot be reached")
            if not reply.is_good and database.db_id not in refused:
                self._may_send = False
                refused[database.db_id] = database
                text = f"node {self._pnn} lacks a commit to {database.name!r}: {reply.error}"
                self._controls.state.log(LogLevel.NOTICE, text)
        return list(refused.values())

    async def _read(self, database: Database, number: int | None, parts: list[bytes]) -> JobResult | None:
        """Read the leader's copy into `parts`. None if the node has the same."""
        state, runner = self._controls.state, self._controls.runner
        # The copy contains these commits.
        self._backlog_bytes -= sum(len(buffer) for each, buffer in self._unsent if each is database)
        self._unsent = [each for each in self._unsent if each[0] is not database]
        if database.unhealthy or (number and number == await read_commit_number(state, runner, database)):
            return None
        if await self._is_damaged(database):
            state.request_recovery(codes.DATABASE_COPY_DAMAGED(database=database.name).text)
            return JobResult(status=-1, error="the leader's copy is damaged")
        size = 0

        def part_arrived(part: bytes) -> None:
            nonlocal size
            size += len(part)
            parts.append(part)
            if size > COPY_BYTES_MAX:
                job.ended.resolve(JobResult(status=-1, error=f"it has more than {COPY_BYTES_MAX >> 20} MiB"))

        limit = _PULL.pack(LMASTER_ANY, state.tunables.rec_buffer_size_limit)
        job = self._jobs.start(JobKind.PULL, database.db_id, limit, on_part=part_arrived)
        outcome = await runner.with_timeout(job.ended, self._controls.timeout_s, _TIMED_OUT)
        self._jobs.stop(job.job_id)
        return outcome

    async def _is_damaged(self, database: Database) -> bool:
        """The node would take the leader's damage for right, and keep it after the leader's repair."""
        if not database.is_persistent or self._histories.history(database).is_undecided:
            return False
        expected = self._histories.expected_digest(database)
        version, job = expected.version, self._jobs.start(JobKind.DIGEST, database.db_id)
        outcome = await self._controls.runner.with_timeout(job.ended, self._controls.timeout_s, _TIMED_OUT)
        self._jobs.stop(job.job_id)
        return outcome.is_good and expected.is_damaged(version, Content.unpack(outcome.data).digest)

    async def _push(self, database: Database, srvid: int, parts: list[bytes], count: int) -> None:
        controls, pnn = self._controls, self._pnn
        for sent, part in enumerate(parts, 1):
            controls.state.send_message(pnn, srvid, part)
            if sent % WINDOW_BUFFERS == 0:
                await controls.call_all([pnn], Control.PING, is_count=True)
        reply = await controls.call(pnn, Control.DB_PUSH_CONFIRM, U32.pack(database.db_id))
        stored = decode_reply(U32, reply, "its number of records", pnn)
        if stored != count:
            raise RecoveryError(f"it has stored {stored} of {count} records of {database.name!r}", pnn)
