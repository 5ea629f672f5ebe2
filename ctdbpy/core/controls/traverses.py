# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls for traverses: reading all records of a database from all nodes."""

from __future__ import annotations

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler, attached_database, local_clients_only
from ctdbpy.core.messaging.requests import OK, ControlReply, ControlRequest, refuse
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import TraverseAll, TraverseAllExt, TraverseStart, TraverseStartExt


def _start_ext(components: Components, request: ControlRequest, args: TraverseStartExt) -> ControlReply:
    start = TraverseStart(args.db_id, args.reqid, args.srvid)
    return _start(components, request, start, args.with_empty)


def _start(
    components: Components, request: ControlRequest, start: TraverseStart, with_empty: bool = False
) -> ControlReply:
    assert request.client is not None
    database = attached_database(components, start.db_id)
    if database.unhealthy and not components.state.tunables.allow_unhealthy_db_read:
        return refuse(f"{database.name!r} is unhealthy: {database.unhealthy}")
    components.traverses.start(request.client, database, start, with_empty)
    return OK


def _traverse_all_ext(components: Components, request: ControlRequest, args: TraverseAllExt) -> ControlReply:
    plain = TraverseAll(args.db_id, args.reqid, args.pnn, args.client_reqid, args.srvid)
    return _traverse_all(components, request, plain, args.with_empty)


def _traverse_all(
    components: Components, _request: ControlRequest, args: TraverseAll, with_empty: bool = False
) -> ControlReply:
    database = attached_database(components, args.db_id)
    if components.state.peer(args.pnn) is None:
        return refuse(f"there is no node {args.pnn}")
    if database.unhealthy and not components.state.tunables.allow_unhealthy_db_read:
        return refuse(f"{database.name!r} is unhealthy: {database.unhealthy}")
    components.traverses.serve(database, args, with_empty)
    return OK


def _traverse_data(components: Components, request: ControlRequest, data: bytes) -> ControlReply:
    return OK if components.traverses.on_data(request.pnn, data) else refuse("no such traverse is under way")


def _kill(components: Components, request: ControlRequest, start: TraverseStart) -> ControlReply:
    components.traverses.kill(request.pnn, start)
    return OK


HANDLERS: dict[Control, Handler] = {
    Control.TRAVERSE_START: local_clients_only(_start),
    Control.TRAVERSE_START_EXT: local_clients_only(_start_ext),
    Control.TRAVERSE_ALL: _traverse_all,
    Control.TRAVERSE_ALL_EXT: _traverse_all_ext,
    Control.TRAVERSE_DATA: _traverse_data,
    Control.TRAVERSE_KILL: _kill,
}
