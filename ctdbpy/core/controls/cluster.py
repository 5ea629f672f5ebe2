# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls about this node as a whole: its recovery mode, its map of lmasters, its roles, its shutdown."""

from __future__ import annotations

from functools import partial

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler
from ctdbpy.core.effects import LogLevel, NotifyServiceManager
from ctdbpy.core.events.events import EventResult
from ctdbpy.core.failover import smbd_sessions
from ctdbpy.core.membership import members
from ctdbpy.core.messaging.requests import OK, ControlReply, ControlRequest, refuse
from ctdbpy.core.records.transaction_locks import abort_transactions, record_lock_owners
from ctdbpy.core.recovery.generations import is_later
from ctdbpy.core.state import NOBODY, FreezeState
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import INVALID_GENERATION, Capability, RecoveryMode, RunState
from ctdbpy.wire.controls import Control, encode_reply
from ctdbpy.wire.records import db_id_of
from ctdbpy.wire.sites import LOCKS
from ctdbpy.wire.structures import Uptime, VnnMap

#: How long a recovery waits for the scripts of its events, because all clients wait, too. On an idle machine
#: this is enough for scripts that have nothing to do.
RECOVERY_EVENT_TIMEOUT_S = 0.1
#: How long a rejoining node waits until it can read its clients' transaction locks. All clients wait, too.
FREEZE_TIMEOUT_S = 1.0


def _get_pnn(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(components.state.pnn)


def _get_pid(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(components.state.config.pid)


def _get_runstate(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=U32.pack(components.state.runstate))


def _get_recmode(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(components.state.recmode)


async def _set_recmode(components: Components, request: ControlRequest, mode: int) -> ControlReply:
    """Set the recovery mode.

    It becomes normal only if every database has the generation of the current map.
    """
    state = components.state
    if mode == RecoveryMode.ACTIVE and (request.client is not None or request.control.client_id):
        state.require_full_rebuild("a command has asked for the recovery")
    if mode == RecoveryMode.ACTIVE and request.client is None:
        # A recovery begins. It also satisfies all earlier requests for one.
        state.recovery_reason = ""
        state.membership.drop_map()
        components.cluster_lock.begin_check()
    if mode == state.recmode:
        return OK
    if mode == RecoveryMode.ACTIVE:
        state.set_recmode(RecoveryMode.ACTIVE, f"node {request.pnn} asks for it")
        return OK
    if mode != RecoveryMode.NORMAL:
        return refuse(f"there is no recovery mode {mode}")
    if state.own.is_remote:
        return refuse("only its leader lets a remote node serve")
    map_before = (state.generation, state.membership.map_is_new)
    await components.lease.wait_for_lease(components.runner)
    if reason := _why_not_serve(components):
        return refuse(reason)
    if reason := await components.cluster_lock.check() or _why_not_serve(components):
        return refuse(reason)
    if state.databases and all(database.is_frozen for database in state.databases.values()):
        await components.freezes.thaw_all()
    # This node's state may have changed during the thaw. It may have a new database, too.
    if reason := _why_not_serve(components):
        return refuse(reason)
    if map_before != (state.generation, state.membership.map_is_new):
        return refuse("another recovery has begun")
    state.set_recmode(RecoveryMode.NORMAL, f"node {request.pnn} has completed the recovery")
    components.lease.on_recovered()
    return OK


def _why_not_serve(components: Components) -> str:
    """Why this node must not leave recovery mode, "" if it may."""
    state = components.state
    if state.recovery_reason:
        return f"another recovery is wanted: {state.recovery_reason}"
    if state.is_inactive:
        return "this node is banned or stopped"
    if blocker := components.lease.obstacle_to_serving():
        return f"this node must not serve: {blocker}"
    for database in state.databases.values():
        if database.generation != state.generation:
            return f"{database.name!r} is of generation {database.generation}, not {state.generation}"
    return ""


def _get_vnnmap(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=VnnMap(components.state.generation, components.state.lmasters).pack())


async def _set_vnnmap(components: Components, request: ControlRequest, vnnmap: VnnMap) -> ControlReply:
    """Install a new vnnmap, once all leases that this node granted to nodes outside it have expired."""
    state = components.state
    leadership, generation = state.leadership, state.generation
    while not (blocker := _why_reject_vnnmap(components, request)):
        wait_s = components.lease.revoke_leases_except(members.announced_members(state, request.pnn, vnnmap))
        if wait_s <= 0:
            break
        await components.runner.with_timeout(components.lease.next_change(), wait_s, None)
        if state.generation != generation and is_later(state.generation, vnnmap.generation):
            return refuse("a later recovery has set its vnnmap")
        if request.client is None and state.leadership != leadership:
            return refuse("the leader's term has ended")
    if blocker:
        return refuse(blocker)
    if not vnnmap.map or any(state.peer(pnn) is None for pnn in vnnmap.map):
        return refuse(f"the map {list(vnnmap.map)} does not name nodes of this cluster")
    components.continuity.on_new_map(vnnmap.generation)
    state.set_map(vnnmap.generation, vnnmap.map, has_ranges=vnnmap.has_ranges)
    recovered = members.announced_members(state, request.pnn, vnnmap) | members.presumed_members(
        state, request.pnn
    )
    state.membership.begin_map(vnnmap.generation, recovered, state.main_active())
    state.sites.members = frozenset()
    was_left_out = state.lease.suspended and state.lease.exclusion_reason
    if was_left_out:
        components.mounts.on_left_out()
    was_inactive = any(each.is_invalid for each in state.databases.values())
    # A node whose addresses still answer has kept its lease, so it has missed nothing.
    is_answering = components.addresses.table.is_in_use and not components.addresses.table.is_silent
    if (was_left_out or generation == INVALID_GENERATION) and not is_answering:
        components.absence.on_left_out()
    # A remote node has done this at STAND_BY.
    if not state.own.is_remote and (was_inactive or was_left_out):
        if was_inactive or components.addresses.table.is_silent:
            smbd_sessions.kill_stale(state)
        locks = state.databases.get(db_id_of(LOCKS))
        if locks is not None and locks.freeze is FreezeState.FREEZING:
            # A host that was paused has only just begun to freeze its databases.
            await components.early_serving.wait_until(
                lambda: locks.freeze is not FreezeState.FREEZING, FREEZE_TIMEOUT_S
            )
        await record_lock_owners(state, components.jobs)
        abort_transactions(state)
    return OK


def _why_reject_vnnmap(components: Components, request: ControlRequest) -> str:
    state = components.state
    if not state.is_recovering:
        return "the map changes only in recovery"
    if request.client is None and request.pnn not in (state.leader, state.pnn):
        return f"node {request.pnn} does not lead this node, {_leader_name(state.leader)} does"
    return ""


def _leader_name(leader: int) -> str:
    return "no node" if leader == NOBODY else f"node {leader}"


async def _start_recovery(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    components.state.recovery_started_s = components.state.now_s
    return _to_reply(await _run_recovery_event(components, "startrecovery"))


async def _end_recovery(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    """The recovery has succeeded. If it was this node's first one, startup continues."""
    state = components.state
    state.recovery_ended_s = state.now_s
    state.recoveries += 1
    if not state.own.is_remote:
        state.recovery_reason = ""
    if not state.is_recovering:
        result = await _run_recovery_event(components, "recovered")
        if not result.is_good:
            return _to_reply(result)
    if state.runstate is RunState.FIRST_RECOVERY:
        state.runstate = RunState.STARTUP
        state.log(LogLevel.INFO, "runstate STARTUP")
        state.emit(NotifyServiceManager("starting", True))
    components.takeovers.schedule()
    return OK


async def _run_recovery_event(components: Components, event: str) -> EventResult:
    """Run an event whose scripts can make the recovery fail, but only within RECOVERY_EVENT_TIMEOUT_S.

    After that the recovery continues without their result. Later events still wait until this one has ended.
    While a mount is dead, a failure does not count: the node mounts only once it is a member again.
    """
    result = await components.runner.with_timeout(
        components.events.run(event), RECOVERY_EVENT_TIMEOUT_S, EventResult(0)
    )
    return EventResult(0) if components.state.storage.holds_servers else result


def _to_reply(result: EventResult) -> ControlReply:
    return OK if result.is_good else refuse(result.text)


def _uptime(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    state = components.state
    times_s = (state.now_s, state.started_s, state.recovery_started_s, state.recovery_ended_s)
    return ControlReply(data=Uptime(*(state.timeval(time_s) for time_s in times_s)).pack())


def _get_capabilities(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=U32.pack(components.state.capabilities))


def _set_role(
    role: Capability, components: Components, _request: ControlRequest, enabled: int
) -> ControlReply:
    state = components.state
    if enabled and state.own.is_remote:
        return refuse(f"only nodes of the main site '{state.sites.main}' can have this role")
    state.capabilities = state.capabilities | role if enabled else state.capabilities & ~role
    return OK


def _get_reclock_file(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=encode_reply(Control.GET_RECLOCK_FILE, components.state.cluster_lock or None))


def _reclock_latency(components: Components, _request: ControlRequest, seconds: float) -> ControlReply:
    components.statistics_collector.record_reclock_latency(seconds)
    return OK


def _node_started(components: Components, request: ControlRequest, _value: None) -> ControlReply:
    components.connections.on_node_started(request.pnn)
    return OK


def _noop(_components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return OK


def _shutdown(components: Components, request: ControlRequest, _value: None) -> ControlReply:
    components.shut_down(f"node {request.pnn} sent SHUTDOWN")
    return OK


HANDLERS: dict[Control, Handler] = {
    Control.GET_PNN: _get_pnn,
    Control.GET_PID: _get_pid,
    Control.GET_RUNSTATE: _get_runstate,
    Control.GET_RECMODE: _get_recmode,
    Control.SET_RECMODE: _set_recmode,
    Control.GETVNNMAP: _get_vnnmap,
    Control.SETVNNMAP: _set_vnnmap,
    Control.START_RECOVERY: _start_recovery,
    Control.END_RECOVERY: _end_recovery,
    Control.UPTIME: _uptime,
    Control.GET_CAPABILITIES: _get_capabilities,
    Control.SET_LMASTERROLE: partial(_set_role, Capability.LMASTER),
    Control.SET_RECMASTERROLE: partial(_set_role, Capability.RECMASTER),
    Control.GET_RECLOCK_FILE: _get_reclock_file,
    Control.RECD_RECLOCK_LATENCY: _reclock_latency,
    # Upstream's recovery process sends this to show that it is alive. Here the daemon itself does its work.
    Control.RECD_PING: _noop,
    Control.STARTUP: _node_started,
    Control.SHUTDOWN: _shutdown,
}
