# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls about this node as a whole: its recovery mode, its map of lmasters, its roles, its shutdown."""

from __future__ import annotations

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler
from ctdbpy.core.effects import LogLevel, NotifyServiceManager
from ctdbpy.core.events.events import EventResult
from ctdbpy.core.membership import members
from ctdbpy.core.messaging.requests import OK, Reply, Request, refuse
from ctdbpy.core.procedures import Promise
from ctdbpy.core.records.transaction_locks import end_transactions, note_transactions
from ctdbpy.core.recovery.generations import is_later
from ctdbpy.core.state import NOBODY, Freeze
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import Capability, RecoveryMode, RunState
from ctdbpy.wire.controls import Control, encode_reply
from ctdbpy.wire.records import db_id_of
from ctdbpy.wire.sites import LOCKS
from ctdbpy.wire.structures import Uptime, VnnMap

#: How long a recovery waits for the scripts of its events, because all clients wait, too. On an idle machine
#: this is enough for scripts that have nothing to do.
RECOVERY_WAIT_S = 0.1
#: How long a rejoining node waits until it can read its clients' transaction locks. All clients wait, too.
FREEZE_WAIT_S = 1.0


def _pnn(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(components.state.pnn)


def _pid(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(components.state.config.pid)


def _runstate(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=U32.pack(components.state.runstate))


def _recmode(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(components.state.recmode)


async def _set_recmode(components: Components, request: Request, mode: int) -> Reply:
    """Set the recovery mode.

    It becomes normal only if every database has the generation of the current map.
    """
    state = components.state
    if mode == RecoveryMode.ACTIVE and request.client is None:
        # A recovery begins. It also satisfies all earlier requests for one.
        state.recovery_wanted = ""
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
    known = (state.generation, state.membership.map_is_new)
    await components.serve_lease.lasting_obstacle(components.runner)
    if reason := _obstacle(components):
        return refuse(reason)
    if reason := await components.cluster_lock.check() or _obstacle(components):
        return refuse(reason)
    if state.databases and all(database.is_frozen for database in state.databases.values()):
        await components.freezes.thaw_all()
    # This node's state may have changed during the thaw. It may have a new database, too.
    if reason := _obstacle(components):
        return refuse(reason)
    if known != (state.generation, state.membership.map_is_new):
        return refuse("another recovery has begun")
    state.set_recmode(RecoveryMode.NORMAL, f"node {request.pnn} has completed the recovery")
    components.serve_lease.recovered()
    return OK


def _obstacle(components: Components) -> str:
    """Why this node must not leave recovery mode, "" if it may."""
    state = components.state
    if state.recovery_wanted:
        return f"another recovery is wanted: {state.recovery_wanted}"
    if state.is_inactive:
        return "this node is banned or stopped"
    if obstacle := components.serve_lease.obstacle():
        return f"this node must not serve: {obstacle}"
    for database in state.databases.values():
        if database.generation != state.generation:
            return f"{database.name!r} is of generation {database.generation}, not {state.generation}"
    return ""


def _vnnmap(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=VnnMap(components.state.generation, components.state.lmasters).pack())


async def _set_vnnmap(components: Components, request: Request, wanted: VnnMap) -> Reply:
    """Install a new vnnmap, once all leases that this node granted to nodes outside it have expired."""
    state = components.state
    leadership, generation = state.leadership, state.generation
    while not (obstacle := _not_for_this_node(components, request)):
        wait_s = components.serve_lease.leave_out(members.named(state, request.pnn, wanted))
        if wait_s <= 0:
            break
        await components.runner.limit(components.serve_lease.sight_changes(), wait_s, None)
        if state.generation != generation and is_later(state.generation, wanted.generation):
            return refuse("a later recovery has set its vnnmap")
        if request.client is None and state.leadership != leadership:
            return refuse("the leader's term has ended")
    if obstacle:
        return refuse(obstacle)
    if not wanted.map or any(state.peer(pnn) is None for pnn in wanted.map):
        return refuse(f"the map {list(wanted.map)} does not name nodes of this cluster")
    components.continuity.take_map(wanted.generation)
    state.set_map(wanted.generation, wanted.map)
    recovered = members.named(state, request.pnn, wanted) | members.presumed(state, request.pnn)
    state.membership.begin_map(wanted.generation, recovered, state.main_active())
    state.sites.members = frozenset()
    was_left_out = state.lease.suspended and state.lease.left_out
    if was_left_out:
        components.storage.left_out()
    was_inactive = any(each.is_invalid for each in state.databases.values())
    # A remote node has done this at STAND_BY.
    if not state.own.is_remote and (was_inactive or was_left_out):
        locks = state.databases.get(db_id_of(LOCKS))
        if locks is not None and locks.freeze is Freeze.FREEZING:
            # A host that was paused has only just begun to freeze its databases.
            await components.serving.until(lambda: locks.freeze is not Freeze.FREEZING, FREEZE_WAIT_S)
        await note_transactions(state, components.jobs)
        end_transactions(state)
    return OK


def _not_for_this_node(components: Components, request: Request) -> str:
    state = components.state
    if not state.is_recovering:
        return "the map changes only in recovery"
    if request.client is None and request.pnn not in (state.leader, state.pnn):
        return f"node {request.pnn} does not lead this node, {_leader_name(state.leader)} does"
    return ""


def _leader_name(leader: int) -> str:
    return "no node" if leader == NOBODY else f"node {leader}"


async def _start_recovery(components: Components, _request: Request, _value: None) -> Reply:
    components.state.recovery_started_s = components.state.now_s
    return _verdict(await _run_briefly(components, "startrecovery"))


async def _end_recovery(components: Components, _request: Request, _value: None) -> Reply:
    """The recovery has succeeded. If it was this node's first one, startup continues."""
    state = components.state
    state.recovery_ended_s = state.now_s
    state.recoveries += 1
    if not state.own.is_remote:
        state.recovery_wanted = ""
    if not state.is_recovering:
        result = await _run_briefly(components, "recovered")
        if not result.is_good:
            return _verdict(result)
    if state.runstate is RunState.FIRST_RECOVERY:
        state.runstate = RunState.STARTUP
        state.log(LogLevel.INFO, "runstate STARTUP")
        state.emit(NotifyServiceManager("starting", True))
    components.takeovers.want()
    return OK


def _run_briefly(components: Components, event: str) -> Promise[EventResult]:
    """Run an event whose scripts can make the recovery fail, but only within RECOVERY_EVENT_TIMEOUT_S.

    After that the recovery continues without their result. Later events still wait until this one has ended.
    """
    return components.runner.limit(components.events.run(event), RECOVERY_WAIT_S, EventResult(0))


def _verdict(result: EventResult) -> Reply:
    return OK if result.is_good else refuse(result.text)


def _uptime(components: Components, _request: Request, _value: None) -> Reply:
    state = components.state
    moments = (state.now_s, state.started_s, state.recovery_started_s, state.recovery_ended_s)
    return Reply(data=Uptime(*(state.timeval(moment) for moment in moments)).pack())


def _capabilities(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=U32.pack(components.state.capabilities))


def _set_lmaster_role(components: Components, _request: Request, on: int) -> Reply:
    return _set_role(components, Capability.LMASTER, on)


def _set_leader_role(components: Components, _request: Request, on: int) -> Reply:
    return _set_role(components, Capability.RECMASTER, on)


def _set_role(components: Components, role: Capability, on: int) -> Reply:
    state = components.state
    if on and state.own.is_remote:
        return refuse(f"only nodes of the main site '{state.sites.main}' can have this role")
    state.capabilities = state.capabilities | role if on else state.capabilities & ~role
    return OK


def _cluster_lock(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=encode_reply(Control.GET_RECLOCK_FILE, components.state.cluster_lock or None))


def _reclock_latency(components: Components, _request: Request, seconds: float) -> Reply:
    components.statistics_collector.note_reclock(seconds)
    return OK


def _node_started(components: Components, _request: Request, _value: None) -> Reply:
    components.connections.tell_all()
    return OK


def _nothing_to_do(_components: Components, _request: Request, _value: None) -> Reply:
    return OK


def _shutdown(components: Components, request: Request, _value: None) -> Reply:
    components.shut_down(f"node {request.pnn} sent SHUTDOWN")
    return OK


HANDLERS: dict[Control, Handler] = {
    Control.GET_PNN: _pnn,
    Control.GET_PID: _pid,
    Control.GET_RUNSTATE: _runstate,
    Control.GET_RECMODE: _recmode,
    Control.SET_RECMODE: _set_recmode,
    Control.GETVNNMAP: _vnnmap,
    Control.SETVNNMAP: _set_vnnmap,
    Control.START_RECOVERY: _start_recovery,
    Control.END_RECOVERY: _end_recovery,
    Control.UPTIME: _uptime,
    Control.GET_CAPABILITIES: _capabilities,
    Control.SET_LMASTERROLE: _set_lmaster_role,
    Control.SET_RECMASTERROLE: _set_leader_role,
    Control.GET_RECLOCK_FILE: _cluster_lock,
    Control.RECD_RECLOCK_LATENCY: _reclock_latency,
    # Upstream's recovery process sends this to show that it is alive. Here the daemon itself does its work.
    Control.RECD_PING: _nothing_to_do,
    Control.STARTUP: _node_started,
    Control.SHUTDOWN: _shutdown,
}
