# SPDX-License-Identifier: GPL-3.0-or-later
"""Frozen databases: freeze, transaction, wipe, pull, push, thaw.

While a database is frozen, a worker session holds all its locks, so that neither the daemon nor a client can
change the file.

Source: docs/reference 7.8, 7.10; docs/decisions/002.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from ctdbpy.core.effects import HoldJob, JobKind, LogLevel, SetHealth
from ctdbpy.core.inputs import SessionLost
from ctdbpy.core.jobs import Job, JobResult, Jobs
from ctdbpy.core.messaging.requests import OK, ControlReply, HandlerResult, refuse
from ctdbpy.core.procedures import Procedure, Promise, Runner
from ctdbpy.core.records.histories import Histories
from ctdbpy.core.records.lock_holders import FreezeBlockers
from ctdbpy.core.state import Database, FreezeState, State
from ctdbpy.wire.constants import INVALID_GENERATION, NodeFlag, RunState
from ctdbpy.wire.lock_holders import LockHolders
from ctdbpy.wire.profiles import DIRECTORY_REBUILD
from ctdbpy.wire.records import EMPTY_COPY
from ctdbpy.wire.srvids import srvid_of_pace

_PULL: Final = struct.Struct("=II")
_U32: Final = struct.Struct("=I")
_NO_RECORDS: Final = _U32.pack(0)
#: How many pushed buffers may wait for a database's worker before the sender has to wait, too.
BACKLOG_MAX: Final = 8
#: Flow control, sent by the receiver of a pull. A pause ends after `PACE_PAUSE_S` unless it is
#: repeated, because the receiver may have died.
PACE_PAUSE: Final = b"\1"
PACE_RESUME: Final = b"\0"
PACE_PAUSE_S: Final = 1.0
#: How long a banned or stopped node waits for its databases to freeze before it offers their copies.
INACTIVE_FREEZE_TIMEOUT_S: Final = 0.15
#: The same if it is drained or shuts down. That is less than its leader waits (`LEAVING_STEP_TIMEOUT_S`).
LEAVING_FREEZE_TIMEOUT_S: Final = 8.0
#: How long a node that shuts down waits until its history file has the last content of its databases.
SHUTDOWN_TIMEOUT_S: Final = 1.0
_NO_HEALTHY_NODES: Final = "NO-HEALTHY-NODES - "


@dataclass(slots=True)
class _Push:
    """Records that arrive as messages to a srvid, to be stored in a frozen database."""

    srvid: int
    stored: int = 0
    error: str = ""
    waiting: list[Promise[JobResult]] = field(default_factory=list)


@dataclass(eq=False, repr=False)
class Freezes:
    """Freezes databases, and works on them while they are frozen."""

    _state: State
    _runner: Runner
    _jobs: Jobs
    _holders: FreezeBlockers
    _histories: Histories

    def __post_init__(self) -> None:
        #: By database: the freeze or thaw in progress.
        self._transitions: dict[int, Procedure[ControlReply]] = {}
        self._pushes: dict[int, _Push] = {}
        #: By database: the commit in progress.
        self._commits: dict[int, Promise[JobResult]] = {}
        #: By database: the end of the last operation requested with `run_in_order`.
        self._queue_tails: dict[int, Promise[None]] = {}
        #: Frozen volatile databases that certainly have no record.
        self._empty: set[int] = set()
        self._departures_seen = 0
        self._suspensions_seen = 0
        self._attaches_seen = 0

    def reconcile(self) -> None:
        """Freeze all databases if this node has just been banned, stopped or suspended."""
        state = self._state
        if self._departures_seen != state.departures:
            self._departures_seen = state.departures
            self.invalidate()
            self._runner.spawn("freeze all", self.freeze_all())
        if self._suspensions_seen != state.lease.suspensions:
            self._suspensions_seen = state.lease.suspensions
            self._runner.spawn("suspend", self.freeze_all_keeping_records())
        if self._attaches_seen != state.attaches:
            self._attaches_seen = state.attaches
            self._freeze_newly_attached()

    def _freeze_newly_attached(self) -> None:
        """Freeze databases that another node attached just as this one left.

        Otherwise this node would never count as quiesced, and recoveries would wait for it.
        """
        state = self._state
        if state.departures and state.is_inactive:
            for database in state.databases.values():
                if database.freeze is FreezeState.THAWED:
                    database.is_invalid = database.is_volatile
                    self._runner.spawn("freeze", self.freeze(database))

    async def run_in_order(self, database: Database, action: Callable[[], HandlerResult]) -> ControlReply:
        """Run an operation on a database after all that were requested before.

        A ctdbpy leader pipelines requests that depend on each other.
        """
        previous = self._queue_tails.get(database.db_id)
        finished: Promise[None] = Promise()
        self._queue_tails[database.db_id] = finished
        try:
            if previous is not None:
                await previous
            answer = action()
            return answer if isinstance(answer, ControlReply) else await answer
        finally:
            if self._queue_tails.get(database.db_id) is finished:
                del self._queue_tails[database.db_id]
            finished.resolve(None)

    # -- freeze and thaw ------------------------------------------------------------------------

    async def freeze(self, database: Database, *, has_budget: bool = False) -> ControlReply:
        """Make a worker take every lock of the database. Returns when it has them all.

        has_budget: all nodes wait, so fail if a process does not release its lock. The worker keeps trying.
        """
        while database.freeze is not FreezeState.FROZEN:
            if database.freeze is FreezeState.THAWED:
                self._start_transition(database, FreezeState.FREEZING, self._freeze(database))
            transition = self._transitions[database.db_id]
            reply = await (self._holders.within_budget(database, transition) if has_budget else transition)
            if not reply.is_good:
                return reply
        # A lost leader may have left a transaction in which the database is wiped. Undo that.
        return await self.cancel(database)

    async def freeze_all(self) -> ControlReply:
        """After this node became inactive: freeze every database, and declare volatile records invalid."""
        for database in self._state.databases.values():
            if database.is_volatile:
                database.is_invalid = True
        return await self.freeze_all_keeping_records()

    async def freeze_all_keeping_records(self) -> ControlReply:
        """Freeze every database and keep its records. The next recovery decides whether they are current."""
        databases = list(self._state.databases.values())
        replies = await self._runner.gather("freeze", [self.freeze(database) for database in databases])
        return next((reply for reply in replies if not reply.is_good), OK)

    async def thaw(self, database: Database) -> ControlReply:
        """Thaw the database. An open transaction is cancelled, and calls that waited are repeated."""
        while database.freeze is not FreezeState.THAWED:
            if database.freeze is FreezeState.FROZEN:
                self._start_transition(database, FreezeState.THAWING, self._thaw(database))
            await self._transitions[database.db_id]
        return OK

    async def thaw_all(self) -> None:
        """Thaw all databases."""
        frozen = [each for each in self._state.databases.values() if each.freeze is not FreezeState.THAWED]
        await self._runner.gather("thaw", [self.thaw(database) for database in frozen])

    async def finish_histories(self) -> None:
        """Before the daemon exits: freeze the persistent databases, and record their digests."""

        async def finish() -> None:
            databases = [each for each in self._state.databases.values() if each.is_persistent]
            await self._runner.gather("freeze", [self.freeze(each) for each in databases])
            await self._histories.finish(databases)

        await self._runner.with_timeout(
            self._runner.spawn("finish histories", finish()), SHUTDOWN_TIMEOUT_S, None
        )

    def session_lost(self, lost: SessionLost) -> None:
        """The worker that kept a database frozen has died, and its locks are gone."""
        database = self._state.databases.get(lost.db_id)
        if database is None or database.session != lost.session:
            return
        self._state.log(LogLevel.ERROR, f"{database.name!r} is not frozen any more: {lost.reason}")
        if database.freeze is FreezeState.FROZEN:
            self._mark_thawed(database)
        else:
            # The freeze or thaw in progress fails, and completes the change.
            database.session = 0

    # -- transactions ---------------------------------------------------------------------------

    async def begin(self, database: Database, transaction: int, *, by_client: bool = False) -> ControlReply:
        """Begin a transaction on a frozen database. An open one is cancelled first. Raises StoreError."""
        # The recovery helper of ctdbd is a client, too.
        is_replacement = by_client and not self._state.is_recovering
        if not database.is_frozen:
            return refuse(f"cannot begin a transaction on {database.name!r}: it is not frozen")
        if not self._state.is_recovering and transaction != self._state.generation:
            return refuse(
                f"cannot begin a transaction on {database.name!r}: the generation is not {transaction}"
            )
        if database.transaction is not None:
            await self.cancel(database)
        if not database.is_volatile:
            await self._histories.begin_transaction(database, is_replacement=is_replacement)
        outcome = await self._run_job(JobKind.BEGIN, database)
        if not outcome.is_good:
            return refuse(f"cannot begin a transaction on {database.name!r}: {outcome.error}")
        database.transaction = transaction
        return OK

    async def commit(self, database: Database, transaction: int) -> ControlReply:
        """Write the transaction's changes to disk. The database then has this generation.

        Raises StoreError.
        """
        copy = None
        if not (database.is_volatile or self._check_transaction(database, transaction)):
            session = database.session
            copy = await self._histories.prepare_commit(database, transaction)
            if database.session != session:
                return refuse(f"cannot commit on {database.name!r}: it was thawed meanwhile")
        reason = self._check_transaction(database, transaction)
        if reason:
            return refuse(f"cannot commit on {database.name!r}: {reason}")
        self._empty.discard(database.db_id)
        job = self._jobs.start(JobKind.COMMIT, database.db_id, session=database.session)
        self._commits[database.db_id] = job.ended
        outcome = await job.ended
        self._commits.pop(database.db_id, None)
        database.transaction = None
        if not outcome.is_good:
            return refuse(f"cannot commit on {database.name!r}: {outcome.error}")
        if transaction == database.generation:
            database.full_rebuild_reason = "it was restored or wiped"
        self._state.set_db_generation(database, transaction)
        if database.is_persistent and database.unhealthy:
            self._update_health(
                database, is_filled=copy is not None and copy.is_live and bool(copy.content.digest)
            )
        if copy is not None and (problem := await self._histories.on_committed(database, copy)):
            return refuse(f"cannot commit on {database.name!r}: {problem}")
        return OK

    def is_empty(self, database: Database) -> bool:
        """True if this volatile database is frozen, and certainly has no record."""
        return database.db_id in self._empty and database.is_frozen and database.transaction is None

    def keep_empty(self, database: Database, generation: int) -> ControlReply:
        """Set the generation of a database that is empty on all nodes, without a transaction."""
        if not self.is_empty(database):
            return refuse(f"cannot keep {database.name!r} as it is: it is not frozen and empty")
        if generation != self._state.generation:
            return refuse(f"cannot keep {database.name!r} as it is: the generation is not {generation}")
        self._state.set_db_generation(database, generation)
        return OK

    async def wait_for_commits(self) -> None:
        """Wait for commits in progress, even if the leader that asked for them is gone."""
        for ended in list(self._commits.values()):
            await ended

    async def cancel(self, database: Database) -> ControlReply:
        """Undo the transaction's changes."""
        if database.transaction is None:
            return OK
        outcome = await self._drop_transaction(database)
        return OK if outcome.is_good else refuse(f"cannot cancel on {database.name!r}: {outcome.error}")

    async def wipe(self, database: Database, transaction: int) -> ControlReply:
        """Delete every record, as part of the transaction."""
        reason = self._check_transaction(database, transaction)
        if reason:
            return refuse(f"cannot wipe {database.name!r}: {reason}")
        if transaction != database.generation:
            # If only other nodes commit, this copy is stale, and the node needs its clients' opens back.
            database.full_rebuild_reason = "the last full rebuild was not finished"
        outcome = await self._run_job(JobKind.WIPE, database)
        return OK if outcome.is_good else refuse(f"cannot wipe {database.name!r}: {outcome.error}")

    # -- pull and push --------------------------------------------------------------------------

    async def pull(self, database: Database, lmaster: int, requester: int, srvid: int) -> ControlReply:
        """Send the records to node `requester` as messages to `srvid`. The reply has their count."""
        if not database.is_frozen:
            return refuse(f"cannot pull {database.name!r}: it is not frozen")
        if database.is_invalid:
            return ControlReply(data=_NO_RECORDS)
        return await self._send(database, lmaster, requester, srvid)

    async def inactive_copies(self, leader: int) -> list[Database]:
        """Frozen volatile databases that have not changed since this node was banned or stopped.

        Other nodes wait for this, so a database that is not frozen in time is missing.
        """
        state = self._state
        is_leaving = state.own.is_drained or state.runstate is RunState.SHUTDOWN
        is_awaited = is_leaving and state.has_feature(leader, DIRECTORY_REBUILD)
        if is_awaited and state.is_inactive:
            state.progress.copies_awaited_s = state.now_s
        timeout_s = LEAVING_FREEZE_TIMEOUT_S if is_awaited else INACTIVE_FREEZE_TIMEOUT_S
        databases = [
            each for each in self._state.databases.values() if each.inactive_generation != INVALID_GENERATION
        ]
        freezing = [self.freeze(each) for each in databases if each.freeze is FreezeState.FREEZING]
        await self._runner.with_timeout(
            self._runner.spawn("left", self._runner.gather("left", freezing)), timeout_s, []
        )
        return [each for each in databases if each.is_frozen]

    def unconfirmed_copies(self) -> list[Database] | None:
        """The volatile databases with records that no recovery is known to have fetched since this node left.

        None if this daemon cannot know: it has not left, or has restarted since.
        """
        state = self._state
        if not state.is_inactive or state.membership.last_generation == INVALID_GENERATION:
            return None
        volatile = [each for each in state.databases.values() if each.is_volatile]
        return [each for each in volatile if not each.is_copy_confirmed and not self.is_empty(each)]

    async def pull_inactive_copy(
        self, database: Database, lmaster: int, requester: int, srvid: int
    ) -> ControlReply:
        """Like `pull`, for a volatile database that this node had when it was banned or stopped.

        Only this node has the latest changes of its clients, and its copy has not changed since.
        """
        if database.inactive_generation == INVALID_GENERATION:
            return refuse(
                f"cannot pull {database.name!r}: this node was not banned or stopped with this copy"
            )
        reply = await self.freeze(database)
        return await self._send(database, lmaster, requester, srvid) if reply.is_good else reply

    async def _send(self, database: Database, lmaster: int, requester: int, srvid: int) -> ControlReply:
        state = self._state
        job = self._jobs.start(
            JobKind.PULL,
            database.db_id,
            _PULL.pack(lmaster, state.tunables.rec_buffer_size_limit),
            session=database.session,
            on_part=lambda part: state.send_message(requester, srvid, part),
        )
        pace = srvid_of_pace(srvid)
        state.listen(pace, self._flow_control_handler(job))
        try:
            outcome = await job.ended
        finally:
            state.unlisten(pace)
        if not outcome.is_good or len(outcome.data) != _U32.size:
            return refuse(f"cannot pull {database.name!r}: {outcome.error}")
        return ControlReply(data=outcome.data)

    def _flow_control_handler(self, job: Job) -> Callable[[int, bytes], None]:
        """Return a listener that pauses and resumes the job at the receiver's request."""
        serial = 0

        def resume(number: int) -> None:
            if number == serial and not job.ended.done:
                self._state.emit(HoldJob(job.job_id, False))

        def on_message(_pnn: int, data: bytes) -> None:
            nonlocal serial
            serial += 1
            if data == PACE_RESUME:
                resume(serial)
            else:
                self._state.emit(HoldJob(job.job_id, True))
                number = serial
                self._runner.sleep(PACE_PAUSE_S).when_done(lambda: resume(number))

        return on_message

    def push_start(self, database: Database, srvid: int) -> ControlReply:
        """Store records that arrive as messages to `srvid`, until `push_confirm`."""
        if not database.is_frozen:
            return refuse(f"cannot push to {database.name!r}: it is not frozen")
        # An earlier push may have been abandoned by its sender.
        self._end_push(database)
        push = _Push(srvid)
        self._pushes[database.db_id] = push

        def on_buffer(_pnn: int, data: bytes) -> None:
            # A backup of one database may be restored into another one, so replace the buffer's database id.
            db_id = _U32.pack(database.db_id)
            buffer = data if data[: _U32.size] == db_id else db_id + data[_U32.size :]
            job = self._jobs.start(JobKind.PUSH, database.db_id, buffer, session=database.session)
            push.waiting.append(job.ended)

        self._state.listen(srvid, on_buffer)
        return OK

    @property
    def has_backlog(self) -> bool:
        """True while more than `BACKLOG_MAX` pushed buffers of a database are not stored yet."""
        return next(self._backlog(), None) is not None

    async def catch_up(self) -> None:
        """Wait until no more than the last `BACKLOG_MAX` buffers pushed so far are left to store."""
        for ended in list(self._backlog()):
            await ended

    def _backlog(self) -> Iterator[Promise[JobResult]]:
        for push in self._pushes.values():
            for ended in push.waiting[:-BACKLOG_MAX]:
                if not ended.done:
                    yield ended

    async def push_confirm(self, database: Database) -> ControlReply:
        """End a push. The answer has the number of records stored since `push_start`."""
        push = self._pushes.get(database.db_id)
        if push is None:
            return refuse(f"cannot confirm a push to {database.name!r}: none is under way")
        while push.waiting:
            outcome = await push.waiting.pop(0)
            if outcome.is_good and len(outcome.data) == _U32.size:
                push.stored += _U32.unpack(outcome.data)[0]
            else:
                push.error = (
                    push.error or outcome.error or "the worker did not say how many records it stored"
                )
        self._end_push(database)
        if push.error:
            return refuse(f"cannot push to {database.name!r}: {push.error}")
        return ControlReply(data=_U32.pack(push.stored))

    # -- helpers --------------------------------------------------------------------------------

    def _start_transition(
        self, database: Database, target: FreezeState, work: Coroutine[Any, Any, ControlReply]
    ) -> None:
        database.freeze = target
        if target is FreezeState.FREEZING:
            database.session = self._jobs.new_session()
            self._state.records.set_frozen(database.db_id, True)
        self._transitions[database.db_id] = self._runner.spawn(f"{target.value} {database.name}", work)

    async def _freeze(self, database: Database) -> ControlReply:
        session, began_s = database.session, self._state.now_s

        def on_blocked(report: bytes) -> None:
            self._holders.on_report(database, LockHolders.unpack(report), self._state.now_s - began_s)

        outcome = await self._jobs.start(
            JobKind.FREEZE, database.db_id, session=session, on_part=on_blocked
        ).ended
        self._holders.on_released(database)
        del self._transitions[database.db_id]
        if outcome.is_good and database.session == session:
            database.freeze = FreezeState.FROZEN
            if outcome.data == EMPTY_COPY:
                self._empty.add(database.db_id)
            return OK
        self._mark_thawed(database)
        return refuse(f"cannot freeze {database.name!r}: {outcome.error or 'its worker died'}")

    async def _thaw(self, database: Database) -> ControlReply:
        if database.transaction is not None:
            await self._drop_transaction(database)
        outcome = await self._jobs.start(JobKind.THAW, database.db_id, session=database.session).ended
        del self._transitions[database.db_id]
        if not outcome.is_good:
            self._state.log(LogLevel.WARNING, f"cannot thaw {database.name!r}: {outcome.error}")
        self._mark_thawed(database)
        return OK

    async def _drop_transaction(self, database: Database) -> JobResult:
        database.transaction = None
        return await self._run_job(JobKind.CANCEL, database)

    async def _run_job(self, kind: JobKind, database: Database) -> JobResult:
        return await self._jobs.start(kind, database.db_id, session=database.session).ended

    def _mark_thawed(self, database: Database) -> None:
        self._end_push(database)
        self._empty.discard(database.db_id)
        database.freeze = FreezeState.THAWED
        database.thaws += 1
        database.session = 0
        database.transaction = None
        # If this node was banned or stopped in the meantime, the database is frozen again at once.
        database.is_invalid = database.is_volatile and self._state.is_inactive
        if database.db_id in self._state.databases:
            self._state.records.set_frozen(database.db_id, False)

    def _check_transaction(self, database: Database, transaction: int) -> str:
        if not database.is_frozen:
            return "it is not frozen"
        if database.transaction is None:
            return "no transaction is open"
        if database.transaction != transaction:
            return f"transaction {transaction:#x} is not the open one, {database.transaction:#x}"
        return ""

    def _end_push(self, database: Database) -> None:
        push = self._pushes.pop(database.db_id, None)
        if push is not None:
            self._state.unlisten(push.srvid)

    def _update_health(self, database: Database, *, is_filled: bool) -> None:
        """A recovery has replaced the records. The database is healthy if it got any, or a node is healthy.

        Otherwise it stays unhealthy, with a reason that says so.
        """
        if is_filled or any(node.flags == NodeFlag(0) for node in self._state.nodes):
            database.unhealthy = ""
        elif not database.unhealthy.startswith(_NO_HEALTHY_NODES):
            database.unhealthy = _NO_HEALTHY_NODES + database.unhealthy
        self._state.emit(SetHealth(database.name, database.unhealthy))

    def invalidate(self) -> None:
        """This node has left the cluster: its map and its databases lose their generation."""
        self._state.membership.distrust_copies()
        self._state.set_map(INVALID_GENERATION, self._state.lmasters)
        for database in self._state.databases.values():
            last_generation = database.inactive_generation
            if database.is_volatile and database.generation != INVALID_GENERATION:
                last_generation = database.generation
            self._state.set_db_generation(database, INVALID_GENERATION)
            database.inactive_generation = last_generation
