# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls of a recovery or a restore: freeze and thaw databases, replace their records in a transaction."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler, attached_database, with_database
from ctdbpy.core.membership.profiles import EMPTY_COPIES
from ctdbpy.core.messaging.requests import ControlReply, ControlRequest, HandlerResult, refuse
from ctdbpy.core.records.freezes import Freezes
from ctdbpy.core.state import Database
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import EMPTY_COPY
from ctdbpy.wire.structures import PullDbExt, TransDb


def _database_handler(action: Callable[[Freezes, Database], HandlerResult]) -> Handler:
    def handle(components: Components, _request: ControlRequest, database: Database) -> HandlerResult:
        return components.freezes.run_in_order(database, lambda: action(components.freezes, database))

    return with_database(handle)


def _transaction_handler(action: Callable[[Freezes, Database, int], HandlerResult]) -> Handler:
    def handle(components: Components, request: ControlRequest, value: TransDb) -> HandlerResult:
        state = components.state
        if state.own.is_remote and state.is_recovering and request.pnn != state.leader:
            # Requests of a former leader may arrive late over a WAN link.
            return refuse(f"node {request.pnn} does not lead this node")
        database = attached_database(components, value.db_id)
        return components.freezes.run_in_order(
            database, lambda: action(components.freezes, database, value.tid)
        )

    return handle


def _transfer_handler(
    action: Callable[[Components, ControlRequest, Database, PullDbExt], HandlerResult],
) -> Handler:
    def handle(components: Components, request: ControlRequest, args: PullDbExt) -> HandlerResult:
        database = attached_database(components, args.db_id)
        return components.freezes.run_in_order(database, lambda: action(components, request, database, args))

    return handle


def _freeze_all(components: Components, _request: ControlRequest, _value: None) -> HandlerResult:
    return components.freezes.freeze_all()


async def _freeze(components: Components, request: ControlRequest, database: Database) -> ControlReply:
    state, freezes = components.state, components.freezes
    by_daemon = request.client is None and not request.control.client_id
    if by_daemon:
        components.freeze_blockers.freeze_requested(request.control.generation)
    # ctdbd freezes through a helper, which is a client on its node.
    is_from_leader = request.pnn == state.leader and request.client is None
    if is_from_leader and request.control.generation == state.generation:
        state.membership.confirm_map()
    reply = await freezes.run_in_order(database, lambda: freezes.freeze(database, has_budget=by_daemon))
    accepts_empty = by_daemon and state.has_feature(request.pnn, EMPTY_COPIES)
    if reply.is_good and freezes.is_empty(database) and accepts_empty:
        return ControlReply(data=EMPTY_COPY)
    return reply


def _thaw(components: Components, _request: ControlRequest, database: Database) -> HandlerResult:
    generation = components.state.generation
    return components.freezes.run_in_order(database, lambda: _thaw_if_safe(components, database, generation))


async def _thaw_if_safe(components: Components, database: Database, generation: int) -> ControlReply:
    """Thaw a database, unless this node's state has changed since the leader sent the request.

    Otherwise clients could change the database here while other nodes recover without this one.
    """
    state = components.state
    blocker = ""
    if state.lease.suspended:
        # Reset stale SMB sessions before their smbd can get a record.
        await components.addresses.operations.wait_for_pending()
        # The leader may have excluded this node during this recovery. Then only another recovery can let it
        # serve again.
        blocker = await components.lease.wait_for_lease(components.runner) or state.recovery_reason
    if state.is_inactive:
        reason = "this node is banned or stopped"
    elif state.own.is_remote and state.is_recovering:
        reason = "this remote node does not take part yet"
    elif state.generation != generation:
        reason = "another recovery has begun since this was asked"
    elif blocker:
        reason = f"this node must not serve: {blocker}"
    else:
        reply = await components.freezes.thaw(database)
        components.early_serving.on_thawed(generation)
        return reply
    return refuse(f"cannot thaw {database.name!r}: {reason}")


def _begin(components: Components, request: ControlRequest, value: TransDb) -> HandlerResult:
    by_client = request.client is not None or bool(request.control.client_id)
    return _transaction_handler(partial(Freezes.begin, by_client=by_client))(components, request, value)


def _pull(
    components: Components, request: ControlRequest, database: Database, args: PullDbExt
) -> HandlerResult:
    return components.freezes.pull(database, args.lmaster, request.pnn, args.srvid)


def _pull_inactive_copy(
    components: Components, request: ControlRequest, database: Database, args: PullDbExt
) -> HandlerResult:
    return components.freezes.pull_inactive_copy(database, args.lmaster, request.pnn, args.srvid)


def _push_start(
    components: Components, _request: ControlRequest, database: Database, args: PullDbExt
) -> HandlerResult:
    return components.freezes.push_start(database, args.srvid)


HANDLERS: dict[Control, Handler] = {
    Control.FREEZE: _freeze_all,
    Control.DB_FREEZE: with_database(_freeze),
    Control.KEEP_EMPTY: _transaction_handler(Freezes.keep_empty),
    Control.DB_THAW: with_database(_thaw),
    Control.DB_TRANSACTION_START: _begin,
    Control.DB_TRANSACTION_COMMIT: _transaction_handler(Freezes.commit),
    Control.DB_TRANSACTION_CANCEL: _database_handler(Freezes.cancel),
    Control.WIPE_DATABASE: _transaction_handler(Freezes.wipe),
    Control.DB_PULL: _transfer_handler(_pull),
    Control.PULL_LEFT_COPY: _transfer_handler(_pull_inactive_copy),
    Control.DB_PUSH_START: _transfer_handler(_push_start),
    Control.DB_PUSH_CONFIRM: _database_handler(Freezes.push_confirm),
}
