# SPDX-License-Identifier: GPL-3.0-or-later
"""Moves records during a recovery: from all nodes to the leader's worker, and the merged result to all nodes.

The worker that holds the database frozen on the leader also has the table in which the copies are merged.
This process passes buffers on, and holds only those in flight.
"""

from __future__ import annotations

import errno
from collections.abc import Mapping, Sequence
from typing import Final

from ctdbpy.core.effects import HoldJob, JobKind
from ctdbpy.core.jobs import JobResult, Jobs
from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.core.procedures import Procedure, Promise
from ctdbpy.core.records.freezes import PACE_PAUSE, PACE_PAUSE_S, PACE_RESUME
from ctdbpy.core.recovery.control_round import ControlRound, RecoveryError, decode_reply
from ctdbpy.core.state import Database
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import LMASTER_ANY
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import REC_BUFFER_HEADER
from ctdbpy.wire.srvids import srvid_of_pace
from ctdbpy.wire.structures import PullDbExt

#: After this many buffers, the receiving nodes are asked to confirm. With twice as many unconfirmed ones, the
#: worker has to wait.
BUFFERS_IN_FLIGHT: Final = 8
#: If more bytes than this wait for the worker, the nodes that send records have to wait.
QUEUED_BYTES_MAX: Final = 16 << 20
_TIMED_OUT: Final = JobResult(errno.ETIMEDOUT, b"", "no answer in time")


class MergedRecords:
    """The merged copies of one database, in the worker that holds it frozen on this node.

    include_local: this node's own copy is merged, too, and is read first.
    """

    def __init__(
        self, controls: ControlRound, jobs: Jobs, database: Database, *, include_local: bool
    ) -> None:
        self._controls = controls
        self._jobs = jobs
        self._database = database
        # The table belongs to the current freeze of the database. If that ends, the table is lost.
        self._session = database.session
        self._queued_bytes = 0
        self._paused_s: float | None = None
        self.pulls: list[CopyPull] = []
        # The worker reads this node's own copy now. What comes from other nodes meanwhile is queued.
        self._local_copy = self._start_job(JobKind.GATHER, bytes([include_local]))

    async def wait_for_local_copy(self) -> None:
        """Wait until this node's own copy is in the table. Raises RecoveryError."""
        await self.count(self._local_copy, self._controls.state.pnn)

    def add(self, pnn: int, buffer: bytes) -> Promise[JobResult]:
        """Merge a buffer of records from node `pnn`. Buffers are merged in the order of the calls."""
        ended = self._start_job(JobKind.MERGE, buffer, pnn)
        self._queued_bytes += len(buffer)
        ended.when_done(lambda: self._on_merged(len(buffer)))
        now_s = self._controls.state.now_s
        is_paused = self._paused_s is not None and now_s < self._paused_s + PACE_PAUSE_S / 2
        if self._queued_bytes > QUEUED_BYTES_MAX and not is_paused:
            self._paused_s = now_s
            self._pace(PACE_PAUSE)
        return ended

    def _on_merged(self, size: int) -> None:
        self._queued_bytes -= size
        if self._paused_s is not None and self._queued_bytes < QUEUED_BYTES_MAX // 2:
            self._paused_s = None
            self._pace(PACE_RESUME)

    def _pace(self, command: bytes) -> None:
        for pull in self.pulls:
            pull.pace(command)

    async def count(self, ended: Promise[JobResult], pnn: int) -> int:
        """How many records a job has merged.

        Raises RecoveryError, which blames node `pnn` if its records were invalid, and otherwise this node.
        """
        outcome = await self._controls.limit(ended, self._controls.state.pnn, _TIMED_OUT)
        if not outcome.is_good:
            own = self._controls.state.pnn
            text = f"cannot merge the copies of {self._database.name!r}: {outcome.error}"
            raise RecoveryError(text, pnn if outcome.status == errno.EPROTO else own)
        return U32.unpack(outcome.data)

    async def distribute(self, others: Sequence[int], srvid: int) -> int:
        """Store the result here and send it to other nodes.

        Returns the number of records. Raises RecoveryError.
        """
        controls, state = self._controls, self._controls.state
        sent = acked = pinged = 0
        ack: Procedure[Mapping[int, ControlReply]] | None = None
        is_paused = False
        progress: Promise[None] = Promise()

        def wake() -> None:
            nonlocal progress
            before, progress = progress, Promise()
            before.resolve(None)

        def on_buffer(buffer: bytes) -> None:
            nonlocal sent
            sent += 1
            for pnn in others:
                state.send_message(pnn, srvid, buffer)
            wake()

        limit = U32.pack(state.tunables.rec_buffer_size_limit)
        job = self._jobs.start(
            JobKind.SPREAD, self._database.db_id, limit, session=self._session, on_part=on_buffer
        )
        job.ended.when_done(wake)
        try:
            while not job.ended.done:
                if ack is not None and ack.done:
                    # Raises RecoveryError if a node did not confirm.
                    ack.result()
                    ack, acked = None, pinged
                if ack is None and sent - acked >= BUFFERS_IN_FLIGHT:
                    pinged = sent
                    # The nodes answer when they have stored most of the buffers sent before.
                    ping = controls.call_all(others, Control.PING, is_count=True)
                    ack = controls.runner.spawn("settle", ping)
                    ack.when_done(wake)
                if is_paused is not (sent - acked >= 2 * BUFFERS_IN_FLIGHT):
                    is_paused = not is_paused
                    state.emit(HoldJob(job.job_id, is_paused))
                before = progress
                await controls.limit(progress, state.pnn, None)
                if before is progress:
                    raise RecoveryError(
                        f"cannot store the merged records of {self._database.name!r}: {_TIMED_OUT.error}",
                        state.pnn,
                    )
        finally:
            self._jobs.stop(job.job_id)
            if ack is not None:
                ack.cancel()
        return await self.count(job.ended, state.pnn)

    def _start_job(self, kind: JobKind, data: bytes, pnn: int = -1) -> Promise[JobResult]:
        return self._jobs.start(kind, self._database.db_id, data, session=self._session, pnn=pnn).ended


class CopyPull:
    """The transfer of one node's copy into the table. Always call `close`."""

    def __init__(self, controls: ControlRound, table: MergedRecords, db_id: int, pnn: int) -> None:
        self._controls = controls
        self._table = table
        self._pnn = pnn
        self._received = 0
        self._merging: list[Promise[JobResult]] = []
        self._progress: Promise[None] = Promise()
        self._srvid = controls.listen(self._on_buffer)
        table.pulls.append(self)
        #: The data for DB_PULL.
        self.request = PullDbExt(db_id, LMASTER_ANY, self._srvid).pack()

    async def complete(self, reply: ControlReply) -> None:
        """Wait until all records that the reply to DB_PULL counts are in the table. Raises RecoveryError."""
        expected = decode_reply(U32, reply, "its number of records", self._pnn)
        while self._received < expected:
            before = self._received
            await self._controls.limit(self._progress, self._pnn, None)
            if self._received == before:
                break
        merged = 0
        for ended in self._merging:
            merged += await self._table.count(ended, self._pnn)
        if merged != expected:
            raise RecoveryError(
                f"DB_PULL from node {self._pnn}: {merged} of {expected} records arrived", self._pnn
            )

    def close(self) -> None:
        """Stop receiving records."""
        self._table.pulls.remove(self)
        self._controls.state.unlisten(self._srvid)

    def pace(self, command: bytes) -> None:
        """Tell the node to pause or resume sending. ctdbd ignores this."""
        self._controls.state.send_message(self._pnn, srvid_of_pace(self._srvid), command)

    def _on_buffer(self, _pnn: int, buffer: bytes) -> None:
        # Only count the records here. The worker checks them.
        if len(buffer) >= REC_BUFFER_HEADER.size:
            self._received += REC_BUFFER_HEADER.unpack_from(buffer)[1]
        self._merging.append(self._table.add(self._pnn, buffer))
        before, self._progress = self._progress, Promise()
        before.resolve(None)
