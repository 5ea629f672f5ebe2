# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls of a recovery or a restore: freeze and thaw databases, replace their records in a transaction."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler, no_database, of_database
from ctdbpy.core.membership.profiles import EMPTY_COPIES
from ctdbpy.core.messaging.requests import Reply, Request, refuse
from ctdbpy.core.state import Database
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import EMPTY_COPY
from ctdbpy.wire.structures import PullDbExt, TransDb

_Answer = Reply | Coroutine[Any, Any, Reply]


def _of_database(act: Callable[[Components, Database], _Answer]) -> Handler:
    def handle(components: Components, _request: Request, database: Database) -> _Answer:
        return components.freezes.in_turn(database, lambda: act(components, database))

    return of_database(handle)


def _in_transaction(act: Callable[[Components, Database, int], _Answer]) -> Handler:
    def handle(components: Components, request: Request, value: TransDb) -> _Answer:
        state = components.state
        if state.own.is_remote and state.is_recovering and request.pnn != state.leader:
            # Requests of a former leader may arrive late over a WAN link.
            return refuse(f"node {request.pnn} does not lead this node")
        database = components.state.databases.get(value.db_id)
        if database is None:
            return no_database(value.db_id)
        return components.freezes.in_turn(database, lambda: act(components, database, value.tid))

    return handle


def _of_transfer(act: Callable[[Components, Request, Database, PullDbExt], _Answer]) -> Handler:
    def handle(components: Components, request: Request, wanted: PullDbExt) -> _Answer:
        database = components.state.databases.get(wanted.db_id)
        if database is None:
            return no_database(wanted.db_id)
        return components.freezes.in_turn(database, lambda: act(components, request, database, wanted))

    return handle


def _freeze_all(components: Components, _request: Request, _value: None) -> _Answer:
    return components.freezes.freeze_all()


async def _freeze(components: Components, request: Request, database: Database) -> Reply:
    freezes = components.freezes
    if request.client is None and not request.control.client_id:
        components.holders.freeze_requested(request.control.generation)
    reply = await freezes.in_turn(database, lambda: freezes.freeze(database))
    asker = (
        None if request.control.client_id or request.client else components.state.profiles.get(request.pnn)
    )
    if reply.is_good and freezes.is_empty(database) and asker is not None and EMPTY_COPIES in asker.features:
        return Reply(data=EMPTY_COPY)
    return reply


def _thaw(components: Components, _request: Request, database: Database) -> _Answer:
    generation = components.state.generation
    return components.freezes.in_turn(database, lambda: _thaw_if_due(components, database, generation))


async def _thaw_if_due(components: Components, database: Database, generation: int) -> Reply:
    """Thaw a database, unless this node's state has changed since the leader sent the request.

    Otherwise clients could change the database here while other nodes recover without this one.
    """
    state = components.state
    obstacle = ""
    if state.lease.suspended:
        # Reset stale SMB sessions before their smbd can get a record.
        await components.addresses.operations.finish()
        # The leader may have excluded this node during this recovery. Then only another recovery can let it
        # serve again.
        obstacle = await components.serve_lease.lasting_obstacle(components.runner) or state.recovery_wanted
    if state.is_inactive:
        reason = "this node is banned or stopped"
    elif state.own.is_remote and state.is_recovering:
        reason = "this remote node does not take part yet"
    elif state.generation != generation:
        reason = "another recovery has begun since this was asked"
    elif obstacle:
        reason = f"this node must not serve: {obstacle}"
    else:
        reply = await components.freezes.thaw(database)
        components.serving.thawed(generation)
        return reply
    return refuse(f"cannot thaw {database.name!r}: {reason}")


def _begin(components: Components, request: Request, value: TransDb) -> _Answer:
    by_client = request.client is not None or bool(request.control.client_id)

    def begin(components: Components, database: Database, transaction: int) -> _Answer:
        return components.freezes.begin(database, transaction, by_client=by_client)

    return _in_transaction(begin)(components, request, value)


def _commit(components: Components, database: Database, transaction: int) -> _Answer:
    return components.freezes.commit(database, transaction)


def _keep_empty(components: Components, database: Database, generation: int) -> _Answer:
    return components.freezes.keep_empty(database, generation)


def _wipe(components: Components, database: Database, transaction: int) -> _Answer:
    return components.freezes.wipe(database, transaction)


def _cancel(components: Components, database: Database) -> _Answer:
    return components.freezes.cancel(database)


def _pull(components: Components, request: Request, database: Database, wanted: PullDbExt) -> _Answer:
    return components.freezes.pull(database, wanted.lmaster, request.pnn, wanted.srvid)


def _pull_left(components: Components, request: Request, database: Database, wanted: PullDbExt) -> _Answer:
    return components.freezes.pull_left(database, wanted.lmaster, request.pnn, wanted.srvid)


def _push_start(components: Components, _request: Request, database: Database, wanted: PullDbExt) -> _Answer:
    return components.freezes.push_start(database, wanted.srvid)


def _push_confirm(components: Components, database: Database) -> _Answer:
    return components.freezes.push_confirm(database)


HANDLERS: dict[Control, Handler] = {
    Control.FREEZE: _freeze_all,
    Control.DB_FREEZE: of_database(_freeze),
    Control.KEEP_EMPTY: _in_transaction(_keep_empty),
    Control.DB_THAW: of_database(_thaw),
    Control.DB_TRANSACTION_START: _begin,
    Control.DB_TRANSACTION_COMMIT: _in_transaction(_commit),
    Control.DB_TRANSACTION_CANCEL: _of_database(_cancel),
    Control.WIPE_DATABASE: _in_transaction(_wipe),
    Control.DB_PULL: _of_transfer(_pull),
    Control.PULL_LEFT_COPY: _of_transfer(_pull_left),
    Control.DB_PUSH_START: _of_transfer(_push_start),
    Control.DB_PUSH_CONFIRM: _of_database(_push_confirm),
}
