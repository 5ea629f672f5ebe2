# SPDX-License-Identifier: GPL-3.0-or-later
"""The type of a control's handler, and wrappers for common checks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ctdbpy.core.components import Components
from ctdbpy.core.messaging.requests import ControlRequest, HandlerResult, refuse
from ctdbpy.core.state import Database
from ctdbpy.errors import StoreError

#: The last argument is the request's data, decoded by `wire.controls.decode_request`; None if it has no data.
Handler = Callable[[Components, ControlRequest, Any], HandlerResult]


def attached_database(components: Components, db_id: int) -> Database:
    """The database with this id. Raises StoreError, which refuses the control, if it is not attached."""
    if db_id not in components.state.databases:
        raise StoreError(f"no database {db_id:#010x} is attached")
    return components.state.databases[db_id]


def with_database(action: Callable[[Components, ControlRequest, Database], Any]) -> Handler:
    """A handler for a control whose data is the id of a database.

    `action` gets the database instead of the id.
    """

    def handle(components: Components, request: ControlRequest, db_id: int) -> Any:
        return action(components, request, attached_database(components, db_id))

    return handle


def local_clients_only(action: Callable[[Components, ControlRequest, Any], Any]) -> Handler:
    """A handler that refuses requests from other nodes: only local clients may use the control."""

    def handle(components: Components, request: ControlRequest, value: Any) -> Any:
        if request.client is None:
            return refuse("only a local client may ask for this")
        return action(components, request, value)

    return handle


def daemons_only(action: Handler) -> Handler:
    """A handler that refuses the requests of clients, on this node or another."""

    def handle(components: Components, request: ControlRequest, value: Any) -> HandlerResult:
        if request.client is not None or request.control.client_id:
            return refuse("only a daemon may ask for this")
        return action(components, request, value)

    return handle
