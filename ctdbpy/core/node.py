# SPDX-License-Identifier: GPL-3.0-or-later
"""One node's core: `Node.step(now_s, input)` returns the effects, in order.

It owns no socket, clock, file, thread, random source or logger. The same inputs at the same times give the
same effects. What a caller has to do is described in `ctdbpy.core`.
"""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any, Final

from ctdbpy.conditions import codes
from ctdbpy.core import effects, inputs, progress
from ctdbpy.core.components import Components
from ctdbpy.core.controls import LOGIN, QUIET, TABLE, UNDECODED, messages
from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.failover.announcement_refresh import refresh_announcements
from ctdbpy.core.messaging.requests import ControlReply, ControlRequest, HandlerResult, refuse
from ctdbpy.core.ports import RecordEngine
from ctdbpy.core.records.revokes import revoke
from ctdbpy.core.state import Client, FreezeState, NodeConfig, State
from ctdbpy.errors import CtdbpyError
from ctdbpy.wire.buffers import Buffer
from ctdbpy.wire.constants import BROADCAST_CONNECTED, RecoveryMode, RunState
from ctdbpy.wire.controls import CONTROLS, Control, decode_request

#: Inputs that can be dropped if they trigger a bug: other programs send them, or they come again after the
#: next change. Any other input answers a procedure, which would wait for ever.
_DROPPABLE: Final = (
    inputs.ClientControlArrived,
    inputs.NodeControlArrived,
    inputs.MessageArrived,
    inputs.KeepaliveArrived,
    inputs.EngineFaultReported,
    inputs.InterfacesChanged,
)
#: How much of the data that triggered a bug is logged.
_LOGGED_BYTES: Final = 256

#: Rounds of `_reconcile` in one step. Components that need more keep changing each other's facts: a bug.
_ROUNDS_MAX: Final = 1000


class Node:
    """One node. Create it, give it `Started`, then every input in the order in which it happens."""

    def __init__(self, config: NodeConfig, records: RecordEngine) -> None:
        self.state = State(config, records)
        self.components = Components(self.state)
        self._has_started = False
        #: Links and elections have begun. Before that, components need not look at each other's facts.
        self._has_joined = False
        #: A bug may have left a change half done, so the facts are checked at the end of the step.
        self._needs_validation = False
        #: When the node needs `TimeElapsed` if no other input comes before. None: no timer is set.
        self.deadline_s: float | None = None

    def step(self, now_s: float, event: inputs.Input) -> list[effects.Effect]:
        """Run the timers that are due, then handle one input. Returns the effects, in order.

        Any exception means that the node cannot continue: restart the process.
        """
        state = self.state
        state.now_s = now_s
        if self._is_due(now_s):
            if self._has_started and self.components.wake(now_s):
                self._reconcile()
        else:
            self.components.runner.now_s = now_s
        is_quiet = False
        try:
            is_quiet = self._dispatch(event)
        except Exception as error:
            if not isinstance(event, _DROPPABLE):
                raise
            self._report_internal_error(_describe_input(event), error)
        has_run = (is_quiet or self._has_started) and self._serve_all()
        if is_quiet and not has_run:
            routing, connections = self.components.routing, self.components.connections
            connections.reconcile()
            self.deadline_s = earliest(self.deadline_s, routing.deadline_s, connections.deadline_s)
        else:
            self._reconcile()
            self.deadline_s = self.components.deadline_s
        emitted, state.effects = state.effects, []
        if self._needs_validation:
            # If facts contradict each other, this raises AssertionError, and the process exits.
            self._needs_validation = False
            self.validate()
        return emitted

    def _is_due(self, now_s: float) -> bool:
        return self.deadline_s is not None and now_s >= self.deadline_s

    def _report_internal_error(self, what: str, error: Exception) -> None:
        self._needs_validation = True
        self.state.emit(effects.ReportInternalError(what, error))

    # -- inputs ---------------------------------------------------------------------------------

    def _dispatch(self, event: inputs.Input) -> bool:
        """Give an input to the component that handles it.

        Returns True if no fact changes that other components look at.
        """
        components = self.components
        match event:
            # The most frequent inputs come first.
            case inputs.ReplyArrived(pnn, reply):
                return components.routing.on_reply(pnn, reply)
            case inputs.NodeControlArrived(pnn, control):
                components.routing.on_node_control(pnn, control)
                return self._is_quiet(control.opcode)
            case inputs.TimeElapsed():
                pass
            case inputs.JobAnswered():
                components.jobs.on_answer(event)
            case inputs.ClockSet(wall_offset_s):
                components.placement_reasons.set_clock(wall_offset_s - self.state.wall_offset_s)
                components.flag_reasons.set_clock(wall_offset_s)
            case inputs.ClientConnected(client_id, pid, uid, program):
                self.state.clients[client_id] = Client(client_id, pid, uid, program)
                if program.startswith("smbstatus"):
                    # It reads each lease in the cluster once, which would take them all from their users.
                    self.state.records.set_observer(client_id)
                return self._has_joined
            case inputs.ClientGone(client_id):
                self._client_gone(client_id)
                return self._serves
            case inputs.ClientControlArrived(client_id, control):
                client = self.state.clients.get(client_id)
                if client is not None and not (
                    components.witness.try_defer(client, control)
                    or components.process_checks.try_handle(client, control)
                ):
                    components.flag_reasons.attribute_to_client(client, control)
                    components.routing.on_client_control(client, control)
                return self._is_quiet(control.opcode)
            case inputs.MessageArrived(pnn, srvid, data):
                listener = self.state.listener(srvid)
                # A refused node may have announced itself as the leader just before its link was closed.
                is_refused = pnn in self.state.too_old and pnn not in self.state.linked
                if listener is not None and not is_refused:
                    listener(pnn, data)
            case inputs.LinkUp(pnn):
                if not components.links.needs_version_check(pnn):
                    components.link_up(pnn)
            case inputs.LinkDown(pnn, reason):
                components.link_down(pnn, codes.LINK_BROKEN(error=reason))
            case inputs.PeerStateChanged():
                components.on_peer_state(event)
            case inputs.HeartbeatsLate():
                components.power_status.on_late(event)
                components.storage.on_late(event)
            case inputs.LinkSecurityChanged(states):
                components.links.on_security_changed(states)
            case inputs.HeartbeatsBlocked():
                components.links.on_heartbeats_blocked(event)
            case inputs.MtuFaultChanged():
                components.links.on_mtu_fault(event)
            case inputs.DeletionsReported():
                components.deletions.on_reported(event)
            case inputs.HeartbeatSigningChanged():
                components.rejected_heartbeats.on_signing_changed(event)
            case inputs.HeartbeatsRejected():
                components.rejected_heartbeats.on_rejected(event)
            case inputs.LeaseLost():
                components.lease.on_lease_lost(event)
            case inputs.LeaseHeld():
                components.lease.on_lease_held()
            case inputs.Paused(seconds):
                components.lease.on_paused(seconds)
                components.cluster_lock.on_paused(seconds)
                components.storage.on_paused()
                components.arbiter.on_paused(seconds)
            case inputs.ArbiterAnswered():
                components.arbiter.on_answer(event)
            case inputs.LockAnswered():
                components.cluster_lock.on_answer(event)
            case inputs.LockLost(_, reason):
                components.lease.on_lock_lost(reason)
                components.cluster_lock.on_lost(event)
            case inputs.LockStalled():
                components.cluster_lock.on_stalled(event)
            case inputs.LockValueWritten():
                components.cluster_lock.on_value_written(event)
            case inputs.Fenced():
                components.fencing.on_result(event)
                components.power_restorer.on_fenced(event)
            case inputs.PoweredOn():
                components.power_restorer.on_result(event)
            case inputs.FenceChecked():
                components.fence_monitor.on_checked(event)
            case inputs.StoragePrepared():
                components.storage.on_prepared(event)
            case inputs.StorageDisconnected():
                components.storage.on_disconnected(event)
            case inputs.StorageProbed():
                components.mounts.on_probed(event)
            case inputs.Remounted():
                components.mounts.on_remounted(event)
            case inputs.DiskChanged():
                components.shared_disk.on_path_changed(event)
            case inputs.DiskPeerChanged():
                components.shared_disk.on_peer_changed(event)
            case inputs.KeepaliveArrived(pnn):
                if reason := components.links.on_keepalive(event):
                    components.link_down(pnn, codes.LINK_BROKEN(error=reason))
                elif components.links.admit(pnn):
                    components.link_up(pnn)
                else:
                    return True
            case inputs.WorkProgressed(by_worker):
                progress.note_progress(self.state, by_worker=by_worker)
            case inputs.LockHolderProgressed():
                progress.note_holder_progress(self.state)
            case inputs.SessionLost():
                components.freezes.session_lost(event)
            case inputs.TraverseEnded(pnn, traverse_id):
                components.traverses.node_ended(pnn, traverse_id)
            case inputs.ClientBehind(client_id, behind):
                components.traverses.client_behind(client_id, behind)
            case inputs.RevokeRequested():
                components.runner.spawn("revoke", revoke(self.state, components.routing, event))
            case inputs.NodesRead():
                components.links.on_file_read(event)
            case inputs.QuorumConfigStored():
                components.quorum_store.on_stored(event)
            case inputs.PendingFencesStored():
                components.pending_fences.on_stored(event)
            case inputs.HistoryStored():
                components.histories.on_written(event)
            case inputs.KeptCopiesListed():
                components.histories.on_listed(event)
            case inputs.SpaceMeasured(free_bytes):
                components.flags.on_space_measured(free_bytes)
            case inputs.KeysRead():
                components.keys.on_read(event)
            case inputs.KeysExported():
                components.keys.on_exported(event)
            case inputs.KeysChanged():
                components.keys.on_changed(event)
            case inputs.LinkRenewed():
                components.keys.on_link_renewed(event)
            case inputs.HomeNodesRead():
                components.home_nodes.on_file_read(event)
            case inputs.PublicAddressesRead():
                components.addresses.on_file_read(event)
            case inputs.ConfigurationInspected():
                components.configuration.on_inspected(event)
            case inputs.ActionFinished():
                components.events.on_action_finished(event)
            case inputs.ScriptStatusRead():
                components.events.on_script_status(event)
            case inputs.EngineFaultReported():
                self._on_engine_fault(event)
            case inputs.EventEnded():
                components.events.on_ended(event)
            case inputs.HostProbed():
                components.partial_failures.on_probed(event)
            case inputs.FileRewritten():
                components.scrub.on_rewritten(event)
            case inputs.LocksSampled():
                components.stuck_holders.on_sampled(event.locks)
            case inputs.WarningChanged():
                self.state.set_warning(event.key, event.condition, is_urgent=True)
            case inputs.MonitorDelayed():
                components.health.on_hang(event.condition)
            case inputs.MonitorWaiting():
                components.health.on_waiting(event.verdicts)
            case inputs.AddressDone():
                components.addresses.operations.on_done(event)
            case inputs.AddressesSilenced(dropped):
                components.lease.on_addresses_silenced(dropped)
                components.addresses.silence.begin(self.state.lease.presumed_dead)
            case inputs.ClientsKept():
                components.backend.on_clients_kept(event)
            case inputs.StraysSeen(address):
                components.backend.on_strays(address)
            case inputs.ConnectionsEnded(connections):
                components.connections.add_orphans(connections)
            case inputs.InterfacesChanged():
                components.on_host_changed(event)
            case inputs.RoutesDisturbed():
                components.addresses.route_repair.request()
            case inputs.DuplicateIpDetected():
                components.address_repair.on_duplicate_ip(event)
            case inputs.Started():
                self._start()
            case inputs.ShutdownRequested(reason):
                components.shut_down(reason)
        return False

    def _is_quiet(self, opcode: int) -> bool:
        return opcode in QUIET or (opcode in LOGIN and self._serves)

    @property
    def _serves(self) -> bool:
        """Otherwise it matters which clients have connections: see `failover.silence`."""
        return self._has_joined and not self.state.is_recovering and not self.state.lease.suspended

    def _start(self) -> None:
        state, components = self.state, self.components
        config = state.config
        state.started_s = state.recovering_since_s = state.now_s
        self._has_started = True
        state.log(
            LogLevel.NOTICE,
            f"node {state.pnn} of {len(config.nodes)} starts, pid {config.pid}: ctdbpyd {config.release}, "
            f"address {state.own.address}, configuration {config.source or 'unknown'}, "
            f"robust mutexes {'on' if config.mutexes else 'off'}",
        )
        state.set_tunables(state.configured_tunables)
        state.records.set_nodes(tuple(int(node.flags) for node in state.nodes))
        state.records.set_recovery(True)
        state.set_map(state.generation, state.lmasters)
        if config.watchdog_problem:
            state.set_warning("watchdog", codes.WATCHDOG_FAILING(error=config.watchdog_problem))
        components.configuration.begin()
        components.addresses.load_configured()
        components.runner.spawn("come up", self._start_up())

    async def _start_up(self) -> None:
        """Run the events `init` and `setup`, then connect to the other nodes."""
        state, components = self.state, self.components
        await components.mounts.prepare_start()
        if state.runstate is RunState.SHUTDOWN or not await self._run_required_event("init"):
            return
        state.runstate = RunState.SETUP
        components.attaches.attach_existing()
        components.histories.begin()
        components.pending_fences.begin()
        messages.listen(components)
        components.traverses.begin()
        components.remote_commits.begin()
        components.statistics_collector.begin()
        components.profiles.begin()
        components.flag_reasons.begin()
        components.placement_reasons.begin()
        if not await self._run_required_event("setup"):
            return
        components.links.begin()
        components.election.begin()
        components.fence_monitor.begin()
        components.power_status.begin()
        components.power_restorer.begin()
        components.storage.begin()
        components.mounts.begin()
        if state.config.probes_parts:
            components.runner.spawn("compare the nodes' parts", components.partial_failures.run())
            components.runner.spawn(
                "announce again", refresh_announcements(components.runner, components.addresses)
            )
            components.runner.spawn("scrub", components.scrub.run())
        self._has_joined = True
        state.runstate = RunState.FIRST_RECOVERY
        state.emit(effects.NotifyServiceManager("first recovery", True))

    async def _run_required_event(self, event: str) -> bool:
        """Run an event that has to succeed. Returns False if the node exits."""
        state = self.state
        result = await self.components.events.run(event)
        if state.runstate is RunState.SHUTDOWN:
            return False
        if not result.is_good:
            state.emit(effects.Exit(1, f"cannot start: {result.text}"))
            return False
        state.emit(effects.RunNotifyScript(event))
        return True

    def _client_gone(self, client_id: int) -> None:
        client = self.state.clients.pop(client_id, None)
        if client is None:
            return
        for srvid, data in client.notifications.items():
            self.state.send_message(BROADCAST_CONNECTED, srvid, data)
        self.components.remote_processes.client_gone(client)
        self.components.connections.client_gone(client)
        self.components.traverses.client_gone(client)
        self.components.commits.client_gone(client)

    def _on_engine_fault(self, fault: inputs.EngineFaultReported) -> None:
        state = self.state
        database = state.databases.get(fault.db_id)
        where = f"{database.name!r}" if database else f"database {fault.db_id:#010x}"
        if database is not None and fault.kind in ("dmaster", "unstorable"):
            database.full_rebuild_reason = "its file may be damaged"
        if fault.kind == "dmaster":
            text = fault.text or (
                f"this node and node {fault.pnn} disagree on the dmaster of a record in {where} "
                "(is a disk full?)"
            )
            state.log(LogLevel.ERROR, text)
            state.request_recovery(text)
        elif fault.kind == "unstorable":
            reason = "libtdb refuses (disk full, or the file damaged?)"
            text = f"cannot store records in {where}: {reason}; they stay on this node, which tries again"
            state.log(LogLevel.ERROR, text)
        elif fault.kind == "slow":
            kind, took_us = fault.text.split()
            what = "a call for a record" if kind == "call" else "the lock of a record"
            state.log(LogLevel.WARNING, f"{what} of {where} took {int(took_us) / 1e6:.3f} s")
        else:
            text = fault.text or f"{fault.kind} records in {where} (node {fault.pnn})"
            state.log(LogLevel.WARNING, text)

    # -- serving ----------------------------------------------------------------------------------

    def _reconcile(self) -> None:
        """Serve controls, run procedures and reconcile all components, until nothing is left to do."""
        if not self._has_started:
            return
        inbox, runner = self.components.routing.inbox, self.components.runner
        for _ in range(_ROUNDS_MAX):
            if inbox or runner.has_ready:
                self._serve_all()
            before = len(self.state.effects)
            if self._has_joined:
                self.components.reconcile()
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

    def _serve(self, request: ControlRequest) -> None:
        control = request.control
        try:
            answer = self._handle(request)
        except CtdbpyError as reason:
            answer = refuse(str(reason))
        except Exception as error:
            answer = self._internal_error_reply(request, error)
        if isinstance(answer, ControlReply):
            self._send_reply(request, answer)
        else:
            name = f"control {control.opcode}"
            self.components.runner.spawn(name, self._serve_later(request, answer))

    def _handle(self, request: ControlRequest) -> HandlerResult:
        try:
            opcode = Control(request.control.opcode)
        except ValueError:
            return refuse(f"there is no control {request.control.opcode}")
        handler = TABLE.get(opcode)
        if handler is None:
            assert CONTROLS[opcode].obsolete
            return refuse(f"control {opcode.name} is obsolete")
        data = bytes(request.control.data)
        return handler(
            self.components, request, data if opcode in UNDECODED else decode_request(opcode, data)
        )

    async def _serve_later(self, request: ControlRequest, answer: Coroutine[Any, Any, ControlReply]) -> None:
        try:
            reply = await answer
        except CtdbpyError as reason:
            reply = refuse(str(reason))
        except Exception as error:
            reply = self._internal_error_reply(request, error)
        self._send_reply(request, reply)

    def _internal_error_reply(self, request: ControlRequest, error: Exception) -> ControlReply:
        """Refuse a control that has triggered a bug. The node itself continues."""
        control = request.control
        self._report_internal_error(
            f"{_describe_requester(request)} sent control {control.opcode}{_format_data(control.data)}", error
        )
        return refuse(
            f"control {control.opcode} caused an internal error in node {self.state.pnn}; see its log"
        )

    def _send_reply(self, request: ControlRequest, reply: ControlReply) -> None:
        if reply.error:
            text = f"control {request.control.opcode} of {_describe_requester(request)}: {reply.error}"
            self.state.log(LogLevel.INFO, text)
        self.components.routing.send_reply(request.requester, reply)

    # -- what must always be true -------------------------------------------------------------------

    def validate(self) -> None:
        """Check every relation between the node's facts. Tests and the simulator do so after each step."""
        state = self.state
        assert not state.effects
        assert [node.pnn for node in state.nodes] == list(range(len(state.nodes)))
        serves = state.recmode is RecoveryMode.NORMAL and state.runstate > RunState.FIRST_RECOVERY
        for database in state.databases.values():
            assert database.freeze is not (FreezeState.THAWED if database.session else FreezeState.FROZEN), (
                database
            )
            assert database.transaction is None or database.is_frozen, database
            assert not (database.unhealthy and database.is_volatile), database
            assert not serves or database.generation == state.generation, database
        assert max(state.lmasters, default=0) < len(state.nodes), state.lmasters
        if self._has_joined:
            self.components.validate()
        self.components.addresses.validate()
        assert not self.components.routing.inbox
        assert not self.components.runner.has_ready

    def validate_fixed_point(self) -> None:
        """Check that one more round of `reconcile` has nothing to do. The simulator does so after each step.

        `_reconcile` stops after a round without effects. That is too early if a component changes a fact
        silently, and an earlier one in the order depends on it.
        """
        if self._has_joined:
            components = self.components
            components.reconcile()
            assert not self.state.effects, self.state.effects
            assert not (components.routing.inbox or components.runner.has_ready)
            due_s = components.deadline_s
            assert due_s is None or (self.deadline_s is not None and self.deadline_s <= due_s), (
                self.deadline_s,
                due_s,
            )


def _describe_requester(request: ControlRequest) -> str:
    return f"client {request.client.pid}" if request.client else f"node {request.pnn}"


def _describe_input(event: inputs.Input) -> str:
    """What was sent, in the form that helps to reproduce the bug."""
    match event:
        case inputs.MessageArrived(pnn, srvid, data):
            return f"node {pnn} sent message {srvid:#x}{_format_data(data)}"
        case inputs.ClientControlArrived(client_id, control):
            return f"client {client_id} sent control {control.opcode}{_format_data(control.data)}"
        case _:
            return repr(event)[: 2 * _LOGGED_BYTES]


def _format_data(data: Buffer) -> str:
    more = "..." if len(data) > _LOGGED_BYTES else ""
    return f" with {len(data)} bytes: {bytes(data[:_LOGGED_BYTES]).hex()}{more}" if len(data) else ""
