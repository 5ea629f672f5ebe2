# SPDX-License-Identifier: GPL-3.0-or-later
"""One node's core: `Node.step(now_s, input)` returns the effects, in order.

It owns no socket, clock, file, thread, random source or logger. The same inputs at the same times give the
same effects. What a caller has to do is described in `ctdbpy.core`.
"""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any, Final

from ctdbpy.core.components import Components
from ctdbpy.core.controls import QUIET, RAW, TABLE, messages
from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import (
    Defect,
    Disconnect,
    Effect,
    Exit,
    LogLevel,
    NotifyServiceManager,
    TellAdministrator,
)
from ctdbpy.core.inputs import (
    AddressDone,
    AddressesSilenced,
    AgreementKept,
    ClientBehind,
    ClientConnected,
    ClientControlArrived,
    ClientGone,
    ClockSet,
    ConfigurationSeen,
    ConnectionsEnded,
    DiskChanged,
    DiskSeen,
    EventEnded,
    FenceChecked,
    Fenced,
    HeartbeatsBlocked,
    HeartbeatsRefused,
    HistoryKept,
    HomeNodesRead,
    HostSeen,
    Input,
    JobAnswered,
    KeepaliveArrived,
    KeptCopiesListed,
    KeysChanged,
    KeysGiven,
    KeysRead,
    LeaseHeld,
    LeaseLost,
    LinkDown,
    LinkRenewed,
    LinksSeen,
    LinkUp,
    LockAnswered,
    LockLost,
    LockStalled,
    LockValueWritten,
    MessageArrived,
    MtuFaultSeen,
    NodeControlArrived,
    NodesRead,
    Paused,
    PeerStateChanged,
    PublicAddressesRead,
    RecordsComplained,
    ReplyArrived,
    RevokeWanted,
    RivalSeen,
    ScriptsSeen,
    SessionLost,
    ShutdownAsked,
    SignaturesSeen,
    Started,
    StorageDisconnected,
    StoragePrepared,
    StorageProbed,
    TimeElapsed,
    TraverseEnded,
)
from ctdbpy.core.messaging import notify
from ctdbpy.core.messaging.requests import Reply, Request, refuse
from ctdbpy.core.ports import Records
from ctdbpy.core.records.revokes import revoke
from ctdbpy.core.routine import SETTLE_WITHIN_S, is_routine
from ctdbpy.core.state import Client, Freeze, NodeConfig, State
from ctdbpy.errors import CtdbpyError
from ctdbpy.wire.buffers import Buffer
from ctdbpy.wire.constants import RecoveryMode, RunState
from ctdbpy.wire.controls import CONTROLS, Control, decode_request

#: Inputs that can be dropped if they trigger a bug: other programs send them, or they come again after the
#: next change. Any other input answers a procedure, which would wait for ever.
_REFUSABLE: Final = (
    ClientControlArrived,
    NodeControlArrived,
    MessageArrived,
    KeepaliveArrived,
    RecordsComplained,
    HostSeen,
)
#: How much of the data that triggered a bug is logged.
_SHOWN_BYTES: Final = 256

#: Rounds of `_settle` in one step. Components that need more keep changing each other's facts: a bug.
_ROUNDS_MAX: Final = 1000


class Node:
    """One node. Create it, give it `Started`, then every input in the order in which it happens."""

    def __init__(self, config: NodeConfig, records: Records) -> None:
        self.state = State(config, records)
        self.components = Components(self.state)
        self._has_started = False
        #: Links and elections have begun. Before that, components need not look at each other's facts.
        self._has_joined = False
        #: A bug may have left a change half done, so the facts are checked at the end of the step.
        self._is_in_doubt = False
        #: Components have not yet seen what the last routine steps have changed.
        self._is_unsettled = False
        #: When the first timer is due, as of the last step.
        self._deadline_s: float | None = None

    @property
    def deadline_s(self) -> float | None:
        """When the node needs `TimeElapsed` if no other input comes before. None: no timer is set."""
        return self._deadline_s

    def step(self, now_s: float, happened: Input) -> list[Effect]:
        """Run the timers that are due, then handle one input. Returns the effects, in order.

        Any exception means that the node cannot continue: restart the process.
        """
        state = self.state
        state.now_s = now_s
        if self._is_unsettled and (self._is_due(now_s) or not is_routine(state, happened)):
            self.components.runner.now_s = now_s
            self._settle()
            self._deadline_s = self.components.deadline_s
        if self._is_due(now_s):
            if self._has_started and self.components.wake(now_s):
                self._settle()
        else:
            self.components.runner.now_s = now_s
        is_quiet = False
        try:
            is_quiet = self._take(happened)
        except Exception as error:
            if not isinstance(happened, _REFUSABLE):
                raise
            self._note_defect(_told(happened), error)
        has_run = (is_quiet or self._has_started) and self._serve_all()
        if is_quiet and not has_run:
            self._deadline_s = earliest(self._deadline_s, self.components.routing.deadline_s)
        elif is_routine(state, happened):
            self._is_unsettled = True
            self._deadline_s = earliest(self._deadline_s, now_s + SETTLE_WITHIN_S)
        else:
            self._settle()
            self._deadline_s = self.components.deadline_s
        effects, state.effects = state.effects, []
        if self._is_in_doubt:
            # If facts contradict each other, this raises AssertionError, and the process exits.
            self._is_in_doubt = False
            self.validate()
        return effects

    def _is_due(self, now_s: float) -> bool:
        return self._deadline_s is not None and now_s >= self._deadline_s

    def _note_defect(self, what: str, error: Exception) -> None:
        self._is_in_doubt = True
        self.state.emit(Defect(what, error))

    # -- inputs ---------------------------------------------------------------------------------

    def _take(self, happened: Input) -> bool:
        """Give an input to the component that handles it.

        Returns True if no fact changes that other components look at.
        """
        components = self.components
        match happened:
            # The most frequent inputs come first.
            case ReplyArrived(pnn, reply):
                return components.routing.reply_arrived(pnn, reply)
            case NodeControlArrived(pnn, control):
                components.routing.node_control(pnn, control)
                return control.opcode in QUIET
            case TimeElapsed():
                pass
            case JobAnswered():
                components.jobs.answered(happened)
            case ClockSet(wall_offset_s):
                components.placement_reasons.set_clock(wall_offset_s - self.state.wall_offset_s)
                components.self_reports.set_clock(wall_offset_s)
            case ClientConnected(client_id, pid, uid, program):
                self.state.clients[client_id] = Client(client_id, pid, uid, program)
            case ClientGone(client_id):
                self._client_gone(client_id)
            case ClientControlArrived(client_id, control):
                client = self.state.clients.get(client_id)
                if client is not None and not components.witness.defers(client, control):
                    components.self_reports.explain(client, control)
                    components.routing.client_control(client, control)
                return control.opcode in QUIET
            case MessageArrived(pnn, srvid, data):
                listener = self.state.listener(srvid)
                if listener is not None:
                    listener(pnn, data)
            case LinkUp(pnn):
                if not components.links.is_on_trial(pnn):
                    self._link_up(pnn)
            case LinkDown(pnn, reason):
                self._link_down(pnn, reason)
            case PeerStateChanged(pnn):
                reason = components.links.seen(happened)
                components.serve_lease.seen()
                if reason:
                    self.state.emit(Disconnect(pnn, reason))
                    self._link_down(pnn, reason)
            case LinksSeen(states):
                components.links.seen_states(states)
            case HeartbeatsBlocked():
                components.links.blocked(happened)
            case MtuFaultSeen():
                components.links.mtu_fault(happened)
            case SignaturesSeen():
                components.refusals.signatures(happened)
            case HeartbeatsRefused():
                components.refusals.refused(happened)
            case LeaseLost(text):
                components.serve_lease.lease_lost(text)
            case LeaseHeld():
                components.serve_lease.lease_held()
            case Paused(seconds):
                components.serve_lease.paused(seconds)
                components.cluster_lock.paused(seconds)
            case LockAnswered():
                components.cluster_lock.answered(happened)
            case LockLost(_, reason):
                components.serve_lease.lock_lost(reason)
                components.cluster_lock.lost(happened)
            case LockStalled():
                components.cluster_lock.stalled(happened)
            case LockValueWritten():
                components.cluster_lock.value_written(happened)
            case Fenced():
                components.fencing.done(happened)
            case FenceChecked():
                components.fence_checks.seen(happened)
            case StoragePrepared():
                components.storage.prepared(happened)
            case StorageDisconnected():
                components.storage.disconnected(happened)
            case StorageProbed():
                components.storage.probed(happened)
            case DiskChanged():
                components.shared_disk.changed(happened)
            case DiskSeen():
                components.shared_disk.seen(happened)
            case KeepaliveArrived(pnn):
                if reason := components.links.keepalive(happened):
                    self._link_down(pnn, reason)
                elif components.links.admit(pnn):
                    self._link_up(pnn)
                else:
                    return True
            case SessionLost():
                components.freezes.session_lost(happened)
            case TraverseEnded(pnn, traverse_id):
                components.traverses.node_ended(pnn, traverse_id)
            case ClientBehind(client_id, behind):
                components.traverses.client_behind(client_id, behind)
            case RevokeWanted():
                components.runner.spawn("revoke", revoke(self.state, components.routing, happened))
            case NodesRead():
                components.links.file_read(happened)
            case AgreementKept():
                components.agreements.kept(happened)
            case HistoryKept():
                components.histories.kept(happened)
            case KeptCopiesListed():
                components.histories.listed(happened)
            case KeysRead():
                components.keys.read(happened)
            case KeysGiven():
                components.keys.given(happened)
            case KeysChanged():
                components.keys.changed(happened)
            case LinkRenewed():
                components.keys.renewed(happened)
            case HomeNodesRead():
                components.homes.file_read(happened)
            case PublicAddressesRead():
                components.addresses.file_read(happened)
            case ConfigurationSeen():
                components.configuration.seen(happened)
            case ScriptsSeen():
                components.events.seen(happened)
            case RecordsComplained():
                self._complained(happened)
            case EventEnded():
                components.events.ended(happened)
            case AddressDone():
                components.addresses.operations.done(happened)
            case AddressesSilenced(dropped):
                components.serve_lease.addresses_silenced(dropped)
                components.addresses.silence.begin(self.state.lease.presumed_dead)
            case ConnectionsEnded(connections):
                components.connections.orphaned(connections)
            case HostSeen():
                components.address_repair.see(happened)
            case RivalSeen():
                components.address_repair.rival_seen(happened)
            case Started():
                self._start()
            case ShutdownAsked(reason):
                components.shut_down(reason)
        return False

    def _link_up(self, pnn: int) -> None:
        components = self.components
        components.links.up(pnn)
        components.election.link_up(pnn)
        components.connections.link_up(pnn)

    def _link_down(self, pnn: int, reason: str) -> None:
        components = self.components
        components.serve_lease.leader_unreachable(pnn, reason)
        components.watchdogs.link_down(pnn)
        components.links.down(pnn, reason)
        components.profiles.link_down(pnn)
        components.traverses.node_gone(pnn)
        components.election.link_down(pnn)

    def _start(self) -> None:
        state, components = self.state, self.components
        config = state.config
        state.started_s = state.now_s
        self._has_started = True
        state.log(
            LogLevel.NOTICE,
            f"node {state.pnn} of {len(config.nodes)} starts, pid {config.pid}: ctdbpyd {config.release}, "
            f"address {state.own.address}, configuration {config.source or 'unknown'}, "
            f"robust mutexes {'on' if config.mutexes else 'off'}",
        )
        state.set_tunables(state.given_tunables)
        state.records.set_nodes(tuple(int(node.flags) for node in state.nodes))
        state.records.set_recovery(True)
        state.set_map(state.generation, state.lmasters)
        if config.watchdog_problem:
            state.trouble("watchdog", config.watchdog_problem)
        components.configuration.begin()
        components.addresses.begin()
        components.runner.spawn("come up", self._come_up())

    async def _come_up(self) -> None:
        """Run the events `init` and `setup`, then connect to the other nodes."""
        state, components = self.state, self.components
        if not await self._passes("init"):
            return
        state.runstate = RunState.SETUP
        components.attaches.attach_found()
        components.histories.begin()
        messages.listen(components)
        components.traverses.begin()
        components.remote_commits.begin()
        components.statistics_collector.begin()
        components.profiles.begin()
        components.self_reports.begin()
        components.placement_reasons.begin()
        if not await self._passes("setup"):
            return
        components.links.begin()
        components.election.begin()
        components.fence_checks.begin()
        components.storage.begin()
        self._has_joined = True
        state.runstate = RunState.FIRST_RECOVERY
        state.emit(NotifyServiceManager("first recovery", True))

    async def _passes(self, event: str) -> bool:
        """Run an event that has to succeed. Returns False if the node exits."""
        state = self.state
        result = await self.components.events.run(event)
        if state.runstate is RunState.SHUTDOWN:
            return False
        if not result.is_good:
            state.emit(Exit(1, f"cannot start: {result.text}"))
            return False
        state.emit(TellAdministrator(event))
        return True

    def _client_gone(self, client_id: int) -> None:
        client = self.state.clients.pop(client_id, None)
        if client is None:
            return
        notify.send_all(self.state, client)
        self.components.connections.client_gone(client)
        self.components.traverses.client_gone(client)
        self.components.commits.client_gone(client)

    def _complained(self, complaint: RecordsComplained) -> None:
        state = self.state
        database = state.databases.get(complaint.db_id)
        where = f"{database.name!r}" if database else f"database {complaint.db_id:#010x}"
        if complaint.what == "dmaster":
            text = complaint.text or f"node {complaint.pnn} gave away a record it did not own in {where}"
            state.log(LogLevel.ERROR, text)
            state.want_recovery(text)
        elif complaint.what == "unstorable":
            reason = "libtdb refuses (disk full, or the file damaged?)"
            text = f"cannot store records in {where}: {reason}; they stay on this node, which tries again"
            state.log(LogLevel.ERROR, text)
        elif complaint.what == "slow":
            kind, took_us = complaint.text.split()
            what = "a call for a record" if kind == "call" else "the lock of a record"
            state.log(LogLevel.WARNING, f"{what} of {where} took {int(took_us) / 1e6:.3f} s")
        else:
            text = complaint.text or f"{complaint.what} records in {where} (node {complaint.pnn})"
            state.log(LogLevel.WARNING, text)

    # -- serving ----------------------------------------------------------------------------------

    def _settle(self) -> None:
        """Serve controls, run procedures and reconcile all components, until nothing is left to do."""
        if not self._has_started:
            return
        self._is_unsettled = False
        inbox, runner = self.components.routing.inbox, self.components.runner
        for _ in range(_ROUNDS_MAX):
            if inbox or runner.has_ready:
                self._serve_all()
            before = len(self.state.effects)
            if self._has_joined:
                self.components.settle()
            if not (inbox or runner.has_ready) and len(self.state.effects) == before:
                return
        raise AssertionError("the components keep changing facts")

    def _serve_all(self) -> bool:
        """Serve waiting controls and run procedures. Returns True if any procedure ran."""
        inbox, runner = self.components.routing.inbox, self.components.runner
        has_run = False
        while inbox or runner.has_ready:
            while inbox:
                self._serve(inbox.popleft())
            has_run |= runner.has_ready
            runner.run()
        return has_run

    def _serve(self, request: Request) -> None:
        control = request.control
        try:
            answer = self._handle(request)
        except CtdbpyError as reason:
            answer = refuse(str(reason))
        except Exception as error:
            answer = self._refuse_defect(request, error)
        if isinstance(answer, Reply):
            self._answer(request, answer)
        else:
            name = f"control {control.opcode}"
            self.components.runner.spawn(name, self._serve_later(request, answer))

    def _handle(self, request: Request) -> Reply | Coroutine[Any, Any, Reply]:
        try:
            opcode = Control(request.control.opcode)
        except ValueError:
            return refuse(f"there is no control {request.control.opcode}")
        handler = TABLE.get(opcode)
        if handler is None:
            assert CONTROLS[opcode].obsolete
            return refuse(f"control {opcode.name} is obsolete")
        data = bytes(request.control.data)
        return handler(self.components, request, data if opcode in RAW else decode_request(opcode, data))

    async def _serve_later(self, request: Request, answer: Coroutine[Any, Any, Reply]) -> None:
        try:
            reply = await answer
        except CtdbpyError as reason:
            reply = refuse(str(reason))
        except Exception as error:
            reply = self._refuse_defect(request, error)
        self._answer(request, reply)

    def _refuse_defect(self, request: Request, error: Exception) -> Reply:
        """Refuse a control that has triggered a bug. The node itself continues."""
        control = request.control
        self._note_defect(f"{_asker(request)} sent control {control.opcode}{_shown(control.data)}", error)
        return refuse(
            f"control {control.opcode} caused an internal error in node {self.state.pnn}; see its log"
        )

    def _answer(self, request: Request, reply: Reply) -> None:
        if reply.error:
            text = f"control {request.control.opcode} of {_asker(request)}: {reply.error}"
            self.state.log(LogLevel.INFO, text)
        self.components.routing.answer(request.asker, reply)

    # -- what must always be true -------------------------------------------------------------------

    def validate(self) -> None:
        """Check every relation between the node's facts. Tests and the simulator do so after each step."""
        state = self.state
        assert not state.effects
        assert [node.pnn for node in state.nodes] == list(range(len(state.nodes)))
        serves = state.recmode is RecoveryMode.NORMAL and state.runstate > RunState.FIRST_RECOVERY
        for database in state.databases.values():
            assert database.freeze is not (Freeze.THAWED if database.session else Freeze.FROZEN), database
            assert database.transaction is None or database.is_frozen, database
            assert not (database.unhealthy and database.is_volatile), database
            assert not serves or database.generation == state.generation, database
        assert max(state.lmasters, default=0) < len(state.nodes), state.lmasters
        if self._has_joined and not self._is_unsettled:
            self.components.validate_membership()
        self.components.addresses.validate()
        assert not self.components.routing.inbox
        assert not self.components.runner.has_ready


def _asker(request: Request) -> str:
    return f"client {request.client.pid}" if request.client else f"node {request.pnn}"


def _told(happened: Input) -> str:
    """What was sent, in the form that helps to reproduce the bug."""
    match happened:
        case MessageArrived(pnn, srvid, data):
            return f"node {pnn} sent message {srvid:#x}{_shown(data)}"
        case ClientControlArrived(client_id, control):
            return f"client {client_id} sent control {control.opcode}{_shown(control.data)}"
        case _:
            return repr(happened)[: 2 * _SHOWN_BYTES]


def _shown(data: Buffer) -> str:
    more = "..." if len(data) > _SHOWN_BYTES else ""
    return f" with {len(data)} bytes: {bytes(data[:_SHOWN_BYTES]).hex()}{more}" if len(data) else ""
