# SPDX-License-Identifier: GPL-3.0-or-later
"""Traverses: a local client reads a whole database, with the records of all nodes.

Records go to the client through the record engine. This module only keeps track of which nodes have finished.
If a client reads too slowly, other nodes are asked to pause. Upstream's daemons do not
understand that. Their records pile up here, up to the limit for a client.

A pause cannot stop the records that are on their way, and a link's buffers can hold tens of MiB. So a node
sends only a window of records ahead of the node that asks. It puts pings between them, which every daemon
answers after it has read what came before.

Source: docs/reference 7.7.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import Final

from ctdbpy.core.effects import HoldJob, JobKind, LogLevel
from ctdbpy.core.jobs import Job, JobResult, Jobs
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.state import Client, Database, State
from ctdbpy.wire.constants import BROADCAST_CONNECTED, UNKNOWN_PNN
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecData
from ctdbpy.wire.srvids import SRVID_TRAVERSE_PACE
from ctdbpy.wire.structures import TraverseAll, TraverseAllExt, TraverseStart

_ANY_DMASTER: Final = UNKNOWN_PNN
_PARAMETERS: Final = struct.Struct("=IIB")
#: Traverse id, then 1 to pause or 0 to resume.
_PACE: Final = struct.Struct("=II")
#: A ping follows this many bytes of records.
PING_AFTER_BYTES: Final = 1 << 20
#: With this many unanswered pings, a node waits. That limits a traverse to 4 MiB for each round trip, as
#: Linux's default limit for a TCP send buffer does.
WINDOW_PINGS: Final = 4


@dataclass(slots=True)
class _ClientTraverse:
    """A traverse of a local client. `remaining`: nodes that have not finished."""

    traverse_id: int
    client_id: int
    database: Database
    start: TraverseStart
    remaining: set[int]
    deadline_s: float
    job: Job | None = None


@dataclass(slots=True)
class _PeerTraverse:
    """This node's part of a traverse that another node has asked for."""

    pnn: int
    start: TraverseStart
    job_id: int
    is_client_behind: bool = False
    bytes_since_ping: int = 0
    unanswered_pings: int = 0
    is_held: bool = False


class Traverses:
    """Traverses of local clients, and this node's parts of those of other nodes."""

    def __init__(self, state: State, routing: ControlRouter, jobs: Jobs) -> None:
        self._state = state
        self._routing = routing
        self._jobs = jobs
        self._for_clients: dict[int, _ClientTraverse] = {}
        self._for_peers: dict[tuple[int, int], _PeerTraverse] = {}
        self._last_id = 0
        #: Traverses that timed out or failed. This counter is a client's only way to detect that.
        self.timeouts = 0

    def begin(self) -> None:
        """Listen for nodes whose clients read too slowly, or have caught up."""
        self._state.listen(SRVID_TRAVERSE_PACE, self._on_flow_control)

    # -- for local clients ----------------------------------------------------------------------

    def start(self, client: Client, database: Database, start: TraverseStart, with_empty: bool) -> None:
        """Begin a traverse. The client gets its records as messages, and an empty record at the end."""
        state = self._state
        self._last_id = self._last_id % 0x7FFFFFFF + 1
        traverse_id = self._last_id
        deadline_s = state.now_s + state.tunables.traverse_timeout
        traverse = _ClientTraverse(
            traverse_id, client.client_id, database, start, self._nodes(database), deadline_s
        )
        self._for_clients[traverse_id] = traverse
        state.records.open_traverse(traverse_id, client.client_id, start.srvid, start.reqid)
        for pnn in sorted(traverse.remaining):
            if pnn == state.pnn:
                traverse.job = self._traverse_local(traverse, with_empty)
            else:
                fields = (start.db_id, traverse_id, state.pnn, start.reqid, start.srvid)
                if with_empty:
                    self._routing.send_noreply(
                        pnn, Control.TRAVERSE_ALL_EXT, TraverseAllExt(*fields, True).pack()
                    )
                else:
                    self._routing.send_noreply(pnn, Control.TRAVERSE_ALL, TraverseAll(*fields).pack())
        self._finish_if_done(traverse)

    def on_data(self, pnn: int, part: bytes) -> bool:
        """A record of another node has arrived, or its end marker. Returns False if the traverse is over."""
        record = RecData.unpack(part)
        traverse = self._for_clients.get(record.reqid)
        if traverse is None:
            return False
        if record.is_end:
            self.node_ended(pnn, record.reqid)
        else:
            self._state.records.forward_traverse(traverse.traverse_id, part)
        return True

    def node_ended(self, pnn: int, traverse_id: int) -> None:
        """A node has sent all its records."""
        traverse = self._for_clients.get(traverse_id)
        if traverse is not None:
            traverse.remaining.discard(pnn)
            self._finish_if_done(traverse)

    def client_behind(self, client_id: int, behind: bool) -> None:
        """A client reads too slowly, or has caught up. Tell the other nodes, and restart the timeout.

        A slow client is no reason to end the traverse.
        """
        state = self._state
        for traverse in self._for_clients.values():
            if traverse.client_id == client_id:
                traverse.deadline_s = state.now_s + state.tunables.traverse_timeout
                for pnn in sorted(traverse.remaining - {state.pnn}):
                    state.send_message(pnn, SRVID_TRAVERSE_PACE, _PACE.pack(traverse.traverse_id, behind))

    def client_gone(self, client: Client) -> None:
        """A client has disconnected: end its traverses on all nodes."""
        for traverse in [each for each in self._for_clients.values() if each.client_id == client.client_id]:
            self._abort(traverse, finish=False)

    def node_gone(self, pnn: int) -> None:
        """A node is lost: do not wait for its records, and stop those that it asked for."""
        for traverse in list(self._for_clients.values()):
            if pnn in traverse.remaining:
                self._state.log(
                    LogLevel.WARNING,
                    f"traverse of {traverse.database.name!r}: node {pnn} was lost before it sent all records",
                )
                traverse.remaining.discard(pnn)
                self._finish_if_done(traverse)
        for key, served in list(self._for_peers.items()):
            if served.pnn == pnn:
                del self._for_peers[key]
                self._jobs.stop(served.job_id)

    @property
    def deadline_s(self) -> float | None:
        """When the first traverse times out."""
        return (
            min(traverse.deadline_s for traverse in self._for_clients.values()) if self._for_clients else None
        )

    def wake(self, now_s: float) -> None:
        """End traverses that have reached TraverseTimeout.

        Clients get the normal end marker: the protocol has no error marker.
        """
        for traverse in [each for each in self._for_clients.values() if each.deadline_s <= now_s]:
            self.timeouts += 1
            self._state.log(
                LogLevel.ERROR,
                f"traverse of {traverse.database.name!r} timed out "
                f"waiting for nodes {sorted(traverse.remaining)}",
            )
            self._abort(traverse, finish=True)

    # -- for other nodes ------------------------------------------------------------------------

    def serve(self, database: Database, request: TraverseAll, with_empty: bool) -> None:
        """Read this node's copy, and send the records that it owns to the node that asks."""
        state = self._state
        key = (request.pnn, request.reqid)
        if key in self._for_peers:
            return

        def send(part: bytes) -> None:
            state.records.send_traverse(request.pnn, request.reqid, part, False)
            served.bytes_since_ping += len(part)
            if served.bytes_since_ping >= PING_AFTER_BYTES:
                served.bytes_since_ping = 0
                served.unanswered_pings += 1
                self._update_hold(served)
                self._routing.call(request.pnn, Control.PING).when_done(on_ping_answered)

        def on_ping_answered() -> None:
            # A failure counts, too. The node that asks, or its loss, ends the traverse.
            if self._for_peers.get(key) is served:
                served.unanswered_pings -= 1
                self._update_hold(served)

        def on_done() -> None:
            # Without the end marker, the node that asks times out, and so knows of a failure.
            if self._for_peers.pop(key, None) is not None and self._check_complete(
                database, job.ended.result()
            ):
                state.records.send_traverse(request.pnn, request.reqid, b"", True)

        parameters = self._parameters(database, request.reqid, with_empty)
        job = self._jobs.start(JobKind.TRAVERSE, database.db_id, parameters, on_part=send)
        start = TraverseStart(request.db_id, request.client_reqid, request.srvid)
        served = self._for_peers[key] = _PeerTraverse(request.pnn, start, job.job_id)
        job.ended.when_done(on_done)

    def _on_flow_control(self, pnn: int, data: bytes) -> None:
        if len(data) != _PACE.size:
            return
        traverse_id, paused = _PACE.unpack(data)
        served = self._for_peers.get((pnn, traverse_id))
        if served is not None:
            served.is_client_behind = bool(paused)
            self._update_hold(served)

    def _update_hold(self, served: _PeerTraverse) -> None:
        is_held = served.is_client_behind or served.unanswered_pings >= WINDOW_PINGS
        if is_held != served.is_held:
            served.is_held = is_held
            self._state.emit(HoldJob(served.job_id, is_held))

    def kill(self, pnn: int, start: TraverseStart) -> None:
        """The node that asked for a traverse has ended it."""
        for key, served in list(self._for_peers.items()):
            if served.pnn == pnn and served.start == start:
                del self._for_peers[key]
                self._jobs.stop(served.job_id)

    # -- helpers --------------------------------------------------------------------------------

    def _nodes(self, database: Database) -> set[int]:
        state = self._state
        if database.is_volatile:
            return state.record_holders().intersection(state.active())
        if state.pnn in state.lmasters or not state.lmasters or state.own.is_remote:
            return {state.pnn}
        return {state.lmasters[0]}

    def _traverse_local(self, traverse: _ClientTraverse, with_empty: bool) -> Job:
        def forward(part: bytes) -> None:
            traverse.deadline_s = self._state.now_s + self._state.tunables.traverse_timeout
            self._state.records.forward_traverse(traverse.traverse_id, part)

        def on_done() -> None:
            if traverse.traverse_id in self._for_clients:
                traverse.job = None
                self.timeouts += not self._check_complete(traverse.database, job.ended.result())
                traverse.remaining.discard(self._state.pnn)
                self._finish_if_done(traverse)

        parameters = self._parameters(traverse.database, traverse.traverse_id, with_empty)
        job = self._jobs.start(JobKind.TRAVERSE, traverse.database.db_id, parameters, on_part=forward)
        job.ended.when_done(on_done)
        return job

    def _parameters(self, database: Database, reqid: int, with_empty: bool) -> bytes:
        dmaster = self._state.pnn if database.is_volatile else _ANY_DMASTER
        return _PARAMETERS.pack(reqid, dmaster, with_empty)

    def _check_complete(self, database: Database, outcome: JobResult) -> bool:
        if not outcome.is_good:
            self._state.log(LogLevel.ERROR, f"traverse of {database.name!r} is not complete: {outcome.error}")
        return outcome.is_good

    def _finish_if_done(self, traverse: _ClientTraverse) -> None:
        if not traverse.remaining and traverse.traverse_id in self._for_clients:
            del self._for_clients[traverse.traverse_id]
            self._state.records.close_traverse(traverse.traverse_id, True)

    def _abort(self, traverse: _ClientTraverse, *, finish: bool) -> None:
        del self._for_clients[traverse.traverse_id]
        if traverse.job is not None:
            self._jobs.stop(traverse.job.job_id)
        self._state.records.close_traverse(traverse.traverse_id, finish)
        self._routing.send_noreply(
            BROADCAST_CONNECTED, Control.TRAVERSE_KILL, traverse.start.pack(), others_only=True
        )
