# SPDX-License-Identifier: GPL-3.0-or-later
"""The type of a control's handler, and wrappers for common checks."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

from ctdbpy.core.components import Components
from ctdbpy.core.messaging.requests import ControlReply, ControlRequest, refuse
from ctdbpy.core.state import Database

#: The last argument is the request's data, decoded by `wire.controls.decode_request`; None if it has no data.
Handler = Callable[[Components, ControlRequest, Any], ControlReply | Coroutine[Any, Any, ControlReply]]


def no_database(db_id: int) -> ControlReply:
    """The reply if the database is not attached."""
    return refuse(f"no database {db_id:#010x} is attached")


def with_database(action: Callable[[Components, ControlRequest, Database], Any]) -> Handler:
    """A handler for a control whose data is the id of a database.

    `action` gets the database instead of the id.
    """

    def handle(components: Components, request: ControlRequest, db_id: int) -> Any:
        database = components.state.databases.get(db_id)
        return no_database(db_id) if database is None else action(components, request, database)

    return handle


def local_clients_only(action: Callable[[Components, ControlRequest, Any], Any]) -> Handler:
    """A handler that refuses requests from other nodes: only local clients may use the control."""

    def handle(components: Components, request: ControlRequest, value: Any) -> Any:
        if request.client is None:
            return refuse("only a local client may ask for this")
        return action(components, request, value)

    return handle
