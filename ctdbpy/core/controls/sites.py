# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls by which the leader suspends and admits remote nodes, and the promotion of a site.

Source: docs/decisions/020.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler
from ctdbpy.core.effects import JobKind
from ctdbpy.core.failover import smbd_sessions
from ctdbpy.core.messaging.requests import OK, ControlReply, ControlRequest, refuse
from ctdbpy.core.records.commit_numbers import decode_commit_number
from ctdbpy.core.records.transaction_locks import abort_transactions, record_lock_owners
from ctdbpy.core.sites.main_site import PROMOTION_STEP
from ctdbpy.core.state import Database, State
from ctdbpy.errors import StoreError
from ctdbpy.wire.codecs import U32, U64
from ctdbpy.wire.constants import INVALID_GENERATION, LMASTER_ANY, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import NO_LOCK, is_free
from ctdbpy.wire.records import SEQNUM_KEY
from ctdbpy.wire.sites import Reclaim, ReclaimStep, RemoteCopies, RemoteCopy
from ctdbpy.wire.structures import VnnMap

_NOT_LEADER: Final = "only the leader may ask for this"


async def _stand_by(components: Components, request: ControlRequest, srvid: int) -> ControlReply:
    """Freeze all databases until RESUME, and describe them. Send volatile records to `srvid`, if not 0."""
    state = components.state
    if not state.own.is_remote or request.pnn in state.sites.remote:
        return refuse(f"node {state.pnn} has other sites in its configuration than node {request.pnn}")
    if request.control.client_id:
        return refuse(_NOT_LEADER)
    components.election.follow(request.pnn)
    state.recovery_reason = ""
    state.membership.drop_map()
    state.set_recmode(RecoveryMode.ACTIVE, f"node {request.pnn} asks for it")
    copies = [_describe(components, each, request.pnn, srvid) for each in state.databases.values()]
    described = await components.runner.gather("stand by", copies)
    if not srvid:
        components.cluster_lock.begin_check()
        was_left_out = state.lease.suspended or any(each.is_invalid for each in state.databases.values())
        if components.addresses.table.is_silent:
            smbd_sessions.kill_stale(state)
        await record_lock_owners(state, components.jobs)
        if was_left_out:
            abort_transactions(state)
    return ControlReply(data=RemoteCopies(tuple(described)).pack())


async def _describe(components: Components, database: Database, leader: int, srvid: int) -> RemoteCopy:
    """Freeze a database, and describe this copy for the leader. Raises StoreError."""
    reply = await components.freezes.run_in_order(
        database, lambda: _freeze_and_send(components, database, leader, srvid)
    )
    if not reply.is_good:
        raise StoreError(reply.error)
    generation = database.generation
    if database.inactive_generation != INVALID_GENERATION:
        generation = database.inactive_generation
    if database.unhealthy or components.remote_commits.is_suspect(database):
        generation = INVALID_GENERATION
    number = (U32 if database.is_volatile else U64).unpack(reply.data)
    return RemoteCopy(database.db_id, int(database.flags), generation, number, database.name)


async def _freeze_and_send(
    components: Components, database: Database, leader: int, srvid: int
) -> ControlReply:
    """Freeze a database. The reply contains `RemoteCopy.number`."""
    freezes = components.freezes
    reply = await freezes.freeze(database)
    if not reply.is_good:
        return reply
    if not srvid and database.is_persistent and (await components.histories.describe(database)).is_damaged:
        return ControlReply(data=U64.pack(0))  # So the leader sends all records.
    if not database.is_volatile:
        job = components.jobs.start(JobKind.FETCH, database.db_id, SEQNUM_KEY, session=database.session)
        outcome = await job.ended
        if not outcome.is_good:
            return refuse(f"cannot read {database.name!r}: {outcome.error}")
        return ControlReply(data=U64.pack(decode_commit_number(outcome.data)))
    if not srvid:
        return ControlReply(data=U32.pack(0))
    pull = freezes.pull if database.inactive_generation == INVALID_GENERATION else freezes.pull_inactive_copy
    return await pull(database, LMASTER_ANY, leader, srvid)


async def _set_remote_members(components: Components, request: ControlRequest, args: VnnMap) -> ControlReply:
    state = components.state
    if not _is_from_leader(state, request):
        return refuse(_NOT_LEADER)
    new_members = sorted(set(args.map) - state.sites.members)
    reason = components.sites.set_members(args.generation, args.map)
    reason = reason or await components.remote_commits.announce_all(new_members)
    return refuse(reason) if reason else OK


async def _reclaim(components: Components, request: ControlRequest, args: Reclaim) -> ControlReply:
    if not _is_from_leader(components.state, request):
        return refuse(_NOT_LEADER)
    if args.step not in set(ReclaimStep):
        return refuse(f"there is no step {args.step}")
    reason = await components.reclaims.run_step(ReclaimStep(args.step), args.generation)
    return refuse(reason) if reason else OK


async def _resume(components: Components, request: ControlRequest, members: VnnMap) -> ControlReply:
    """Serve again, together with these members."""
    state = components.state
    await components.lease.wait_for_lease(components.runner)
    if reason := await components.cluster_lock.check() or _why_not_serve(components, request, members):
        return refuse(reason)
    # Earlier reasons for a recovery no longer apply, because this node begins without volatile records.
    state.recovery_reason = ""
    await components.freezes.thaw_all()
    if reason := state.recovery_reason or _why_not_serve(components, request, members):
        await components.freezes.freeze_all_keeping_records()
        return refuse(reason)
    state.records.reset_peer_state()
    state.sites.members = state.sites.remote.intersection(members.map)
    state.membership.begin_map(members.generation, set(members.map) - state.sites.remote)
    state.set_recmode(RecoveryMode.NORMAL, f"node {request.pnn} admits this node")
    components.lease.on_recovered()
    return OK


def _why_not_serve(components: Components, request: ControlRequest, members: VnnMap) -> str:
    """Why this remote node must not serve, "" if it may."""
    state = components.state
    if not state.own.is_remote or not _is_from_leader(state, request):
        return _NOT_LEADER
    if members.generation != state.generation or not state.membership.map_is_new or state.is_inactive:
        return "this node was stopped meanwhile"
    for pnn in members.map:
        if pnn not in state.connected():
            return f"node {state.pnn} has no link to node {pnn}"
    for database in state.databases.values():
        if database.generation != state.generation:
            return f"{database.name!r} was attached meanwhile"
    return _lock_problem(state) or components.lease.obstacle_to_serving()


def _lock_problem(state: State) -> str:
    """A node that sees a different cluster lock may have a different cluster file system, too."""
    lock, leader = state.lock, state.profiles.get(state.leader)
    if is_free(lock.view) and lock.doubt:
        return lock.doubt.text
    # A promotion may have split the file system. After one, a check without a result is not enough.
    was_promoted = state.quorum_config.version >= PROMOTION_STEP
    both_have_one = state.cluster_lock and (leader is None or leader.lock != NO_LOCK)
    if was_promoted and both_have_one and (lock.seen_under is None or lock.seen_under in state.sites.remote):
        return f"node {state.pnn} has not yet seen that site '{state.sites.main}' holds its cluster lock"
    return ""


def _is_from_leader(state: State, request: ControlRequest) -> bool:
    return request.pnn == state.leader and request.client is None and not request.control.client_id


async def _promote(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    reason = await components.sites.promote()
    return refuse(reason) if reason else OK


HANDLERS: dict[Control, Handler] = {
    Control.STAND_BY: _stand_by,
    Control.SET_REMOTE_MEMBERS: _set_remote_members,
    Control.RESUME: _resume,
    Control.RECLAIM: _reclaim,
    Control.PROMOTE: _promote,
}
