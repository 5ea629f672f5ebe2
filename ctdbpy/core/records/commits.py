# SPDX-License-Identifier: GPL-3.0-or-later
"""Transactions on persistent and replicated databases: each node stores a client's changes.

No commit waits for remote nodes (`remote_commits`). They forward their clients' commits to the leader. So
the main site has all of a transaction or nothing, whenever the WAN link fails.

A client may hold a chain lock while it commits. So commits do not wait for the end of a recovery, only until
their database is rebuilt (`serving`).

Source: docs/reference 7.6.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ctdbpy.core.effects import DropClient, JobKind
from ctdbpy.core.jobs import JobResult, Jobs
from ctdbpy.core.messaging.requests import OK, ControlReply, refuse
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.ports import RecordLocked
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.records.commit_numbers import BUSY_RETRY_S, is_number_taken, number_after, read_commit_number
from ctdbpy.core.records.histories import Histories
from ctdbpy.core.records.pushes import PushPolicy
from ctdbpy.core.records.remote_commits import RemoteCommits
from ctdbpy.core.records.serving import EarlyServing
from ctdbpy.core.state import Client, Database, State
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import EARLY_COMMITS
from ctdbpy.wire.records import RecBuffer

#: Status of the answer to TRANS3_COMMIT if a recovery has interrupted it.
COMMIT_ENDED_BY_RECOVERY: Final = 2
ENDED_BY_RECOVERY: Final = "trans3 commit ended by recovery"

#: Status of the answer to COMMIT_HERE if nothing was stored anywhere: the node may retry.
NOT_BEGUN: Final = 3
#: Stands for the client of a remote node in `Database.committing`.
_REMOTE_CLIENT: Final = -1

#: Status of the answer to UPDATE_RECORD if libtdb has refused the records.
UPDATE_REFUSED: Final = 1
_DISK_RETRY_S: Final = 1.0
_IN_RECOVERY: Final = "recovery is active"
_TIMED_OUT: Final = JobResult(status=-1, error="the worker took longer than ControlTimeout")


@dataclass(eq=False, repr=False)
class Commits:
    """Commits of local clients, at most one for each database, and updates of this node's copies."""

    _state: State
    _runner: Runner
    _routing: ControlRouter
    _jobs: Jobs
    _push_policy: PushPolicy
    _histories: Histories
    _remote: RemoteCommits
    _early_serving: EarlyServing

    def __post_init__(self) -> None:
        #: On a remote node: commits that wait until it is readmitted, or until another commit has ended.
        self._waiters: list[tuple[Database, Promise[None]]] = []
        #: The updates that other nodes have not answered yet: pnn, generation, and the answer.
        self._updates: list[tuple[int, int, Promise[ControlReply]]] = []

    async def commit(self, client: Client, database: Database, buffer: bytes) -> ControlReply:
        """Make every node store these records. The commit is certain only with status 0."""
        state = self._state
        if state.own.is_remote and not database.is_volatile:
            return await self._commit_via_leader(client, database, buffer)
        if database.committing and number_after(buffer) is not None:
            # The last holder of the transaction lock died mid-commit, perhaps with our sequence number.
            await self._early_serving.wait_until(
                lambda: not database.committing, 2 * state.tunables.control_timeout
            )
            return await self._answer_after_recovery(client, database, buffer)
        reason = self._why_not_commit(client.client_id, database)
        if reason == _IN_RECOVERY and number_after(buffer) is not None:
            return await self._answer_after_recovery(client, database, buffer)
        if reason:
            return refuse(f"cannot commit to {database.name!r}: {reason}")
        error = await self._store_on_main_site(database, buffer, client.client_id)
        if client.client_id not in state.clients:
            # No client is left that could repeat the commit, and nodes may now have different copies.
            state.request_recovery(f"client {client.pid} vanished while committing to {database.name!r}")
            return refuse("the client is gone")
        if not error and self._early_serving.serves(database):
            return OK
        if error:
            state.request_recovery(f"commit to {database.name!r} failed on {error}")
        return await self._answer_after_recovery(client, database, buffer)

    async def _answer_after_recovery(self, client: Client, database: Database, buffer: bytes) -> ControlReply:
        """Answer a commit that a recovery has interrupted, as soon as the answer cannot mislead the client.

        After any error, the client assumes that its commit was stored if this node's copy has the commit's
        number. But if the other nodes continued without this one, they may have given that number to another
        commit. No status can express that. The client is disconnected instead.
        """
        state = self._state
        while client.client_id in state.clients and database.db_id in state.databases:
            if not await self._wait_until_rebuilt(database):
                continue
            thaws = database.thaws
            if await self._histories.sync(database):
                # Retry, or the commit could be lost after a crash.
                await self._runner.sleep(_DISK_RETRY_S)
                continue
            if not self._early_serving.serves(database) or database.thaws != thaws:
                continue
            try:
                is_taken = is_number_taken(state, database, buffer)
            except RecordLocked:
                await self._runner.sleep(BUSY_RETRY_S)
                continue
            if is_taken and client.client_id in state.clients:
                reason = (
                    f"its commit to {database.name!r} has failed, and another one has its sequence number"
                )
                state.emit(DropClient(client.client_id, reason))
            break
        return refuse(ENDED_BY_RECOVERY, COMMIT_ENDED_BY_RECOVERY)

    async def _wait_until_rebuilt(self, database: Database) -> bool:
        """Wait until a recovery has given all nodes the same copy. Returns False after ControlTimeout.

        That this node's copy is thawed is not enough: the node could die before any other has stored it.
        """
        state, serving = self._state, self._early_serving
        deadline_s = state.now_s + max(state.tunables.control_timeout, 1)
        probed_generation: int | None = None

        def can_proceed() -> bool:
            return not state.is_recovering or (
                serving.serves(database) and state.generation != probed_generation
            )

        while await serving.wait_until(can_proceed, deadline_s - state.now_s) and state.is_recovering:
            probed_generation = state.generation
            # Probe with an empty update: a node replies only once it serves the database.
            empty_update = RecBuffer(database.db_id, ()).pack()
            answers = [self._send_update(pnn, empty_update) for pnn in state.storing_nodes()]
            if all([(await answer).is_good for answer in answers]):
                return True
        return not state.is_recovering

    async def _store_on_main_site(self, database: Database, buffer: bytes, client_id: int) -> str:
        """Send the commit to the nodes of the main site. Returns the first error, or ""."""
        nodes = self._state.storing_nodes()
        database.committing = client_id
        try:
            answers = [self._send_update(pnn, buffer, max(client_id, 0)) for pnn in nodes]
            error = ""
            for pnn, answer in zip(nodes, answers, strict=True):
                reply = await answer
                if not reply.is_good:
                    error = error or f"node {pnn}: {reply.error or f'status {reply.status}'}"
        finally:
            database.committing = 0
        return error

    def _send_update(self, pnn: int, buffer: bytes, client_id: int = 0) -> Promise[ControlReply]:
        answer = self._routing.call(pnn, Control.UPDATE_RECORD, buffer, client_id=client_id)
        if pnn != self._state.pnn:
            self._updates.append((pnn, self._state.generation, answer))
        return answer

    async def _commit_via_leader(self, client: Client, database: Database, buffer: bytes) -> ControlReply:
        """Have the leader commit, and wait until this remote node has the commit, too."""
        state = self._state
        deadline_s = state.now_s + state.tunables.control_timeout
        reply = refuse("this remote node is not admitted to the cluster", NOT_BEGUN)
        while reply.status == NOT_BEGUN and state.now_s < deadline_s and client.client_id in state.clients:
            if state.is_recovering or database.committing:
                waiter: Promise[None] = Promise()
                self._waiters.append((database, waiter))
                await self._runner.with_timeout(waiter, deadline_s - state.now_s, None)
                continue
            database.committing, generation = client.client_id, state.generation
            try:
                reply = await self._routing.call(state.leader, Control.COMMIT_HERE, buffer)
                if reply.is_good and await self._wait_for_commit(
                    database, number_after(buffer) or 0, generation
                ):
                    client.transactions.discard(database.db_id)
                    return OK
            finally:
                database.committing = 0
        # After an error Samba compares commit numbers, and could mistake another client's transaction for its
        # own. So the client must not get an answer.
        text = reply.error or "the commit did not arrive here"
        reason = f"it is not known whether its transaction on {database.name!r} was committed: {text}"
        if client.client_id in state.clients:
            state.emit(DropClient(client.client_id, reason))
        return refuse(reason)

    async def _wait_for_commit(self, database: Database, number: int, generation: int) -> bool:
        """Wait for a commit from the main site. After a recovery, the recovered database contains it."""
        if await self._remote.wait_for_commit(database, number, generation):
            return True
        current = self._state.generation
        return current != generation and await self._remote.wait_for_commit(database, number, current)

    async def commit_for_remote_node(self, pnn: int, database: Database, buffer: bytes) -> ControlReply:
        """As leader, commit for a client of the remote node `pnn`."""
        state = self._state
        what = f"commit to {database.name!r} for node {pnn}"
        current = None if state.is_recovering else await read_commit_number(state, self._runner, database)
        if not state.is_leader or pnn not in state.sites.members:
            return refuse(f"cannot {what}: this node is not the leader, or has not admitted that node")
        if state.is_recovering or current is None:
            return refuse(f"cannot {what}: it is frozen", NOT_BEGUN)
        if reason := self._why_not_commit(_REMOTE_CLIENT, database):
            return refuse(f"cannot {what}: {reason}")
        if (number := number_after(buffer)) not in (None, current + 1):
            return refuse(f"cannot {what}: commit {number} does not follow commit {current}")
        if error := await self._store_on_main_site(database, buffer, _REMOTE_CLIENT):
            state.request_recovery(f"{what} failed on {error}")
        return refuse(ENDED_BY_RECOVERY) if error else OK

    async def update(
        self, database: Database, buffer: bytes, generation: int, *, record_count: int
    ) -> ControlReply:
        """Store records on this node: all or none, and on disk if the database is persistent.

        generation: that of the sender. It may have thawed the database a moment before this node.
        """
        state, serving = self._state, self._early_serving
        await serving.wait_until(
            lambda: serving.serves(database) or not serving.is_rebuilding(generation),
            state.tunables.control_timeout,
        )
        if state.is_recovering and not (serving.serves(database) and generation == state.generation):
            return refuse(f"cannot update {database.name!r}: recovery is active")
        if database.unhealthy:
            return refuse(f"cannot update {database.name!r}: it is unhealthy: {database.unhealthy}")
        if not record_count:
            return OK
        if state.sites.remote and not database.is_volatile:
            return await self._remote.store(database, buffer, lambda: self._write(database, buffer))
        return await self._write(database, buffer)

    async def _write(self, database: Database, buffer: bytes) -> ControlReply:
        state = self._state
        thaws = database.thaws
        kind = JobKind.HANDLES_UPDATE if self._push_policy.may_prune(database) else JobKind.UPDATE
        expected = self._histories.expected_digest(database)
        version = expected.begin_write()
        job = self._jobs.start(kind, database.db_id, buffer)
        outcome = await self._runner.with_timeout(job.ended, state.tunables.control_timeout, _TIMED_OUT)
        expected.end_write(version, outcome)
        if outcome is _TIMED_OUT:
            self._jobs.stop(job.job_id)
            return refuse(f"cannot update {database.name!r}: {outcome.error}")
        if not outcome.is_good:
            return refuse(f"cannot update {database.name!r}: {outcome.error}", UPDATE_REFUSED)
        # Persist the history's epoch first, or this commit would look unfinished after a crash.
        if problem := await self._histories.sync(database):
            return refuse(f"cannot update {database.name!r}: {problem}")
        if database.thaws != thaws:
            # While this update waited, the database was frozen and perhaps restored. Other nodes may have
            # stored the update before that and lost it, so it must not count as done.
            return refuse(f"cannot update {database.name!r}: it was frozen meanwhile")
        return OK

    def reconcile(self) -> None:
        """Let waiting commits begin. Stop waiting for a node that was left out, as for a hung disk."""
        if self._updates:
            for pnn, generation, answer in self._updates:
                if generation != self._state.generation and pnn not in self._state.storing_nodes():
                    answer.resolve(refuse("the cluster has gone on without it"))
            self._updates = [each for each in self._updates if not each[2].done]
        if self._waiters:
            for database, waiter in self._waiters:
                if not self._state.is_recovering and not database.committing:
                    waiter.resolve(None)
            self._waiters = [(database, waiter) for database, waiter in self._waiters if not waiter.done]

    def client_gone(self, client: Client) -> None:
        """A client is lost. If it had an old-style persistent update open, copies may differ: recover."""
        for db_id, number in client.updates.items():
            database = self._state.databases.get(db_id)
            if number and database is not None:
                self._state.request_recovery(f"client {client.pid} vanished while updating {database.name!r}")

    def _why_not_commit(self, client_id: int, database: Database) -> str:
        if self._state.is_recovering and not (
            self._early_serving.serves(database)
            and all(self._state.has_feature(pnn, EARLY_COMMITS) for pnn in self._state.storing_nodes())
        ):
            return _IN_RECOVERY
        if database.is_volatile:
            return "it is volatile"
        if database.unhealthy:
            return f"it is unhealthy: {database.unhealthy}"
        if database.committing:
            return "another commit is under way"
        if client_id != _REMOTE_CLIENT and any(
            each.committing == client_id for each in self._state.databases.values()
        ):
            return "this client has a commit under way"
        return ""
