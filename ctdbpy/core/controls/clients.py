# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls about local clients: whether they exist, their srvids, notifications and tunnels."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler, of_client
from ctdbpy.core.effects import DropClient
from ctdbpy.core.messaging import notify
from ctdbpy.core.messaging.requests import OK, Reply, Request, refuse
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import EchoData, NotifyData, PidSrvid


def _process_exists(components: Components, _request: Request, pid: int) -> Reply:
    """Check that a process exists. Only processes that are connected to this daemon count as existing.

    On a banned or stopped node its connection is closed, as with upstream.
    """
    state = components.state
    found = [client for client in state.clients.values() if client.pid == pid]
    if not found:
        return refuse(f"no client has pid {pid}")
    if state.is_inactive:
        for client in found:
            state.emit(DropClient(client.client_id, "this node is inactive"))
        return refuse("this node is inactive")
    return OK


def _check_pid_srvid(components: Components, _request: Request, wanted: PidSrvid) -> Reply:
    state = components.state
    for client in state.clients.values():
        if client.pid == wanted.pid and state.records.has_srvid(client.client_id, wanted.srvid):
            return OK
    return refuse(f"no client with pid {wanted.pid} has srvid {wanted.srvid:#x}")


def _register_srvid(components: Components, request: Request, _value: None) -> Reply:
    assert request.client is not None
    components.state.records.register_srvid(request.client.client_id, request.control.srvid)
    return OK


def _deregister_srvid(components: Components, request: Request, _value: None) -> Reply:
    assert request.client is not None
    if components.state.records.deregister_srvid(request.client.client_id, request.control.srvid):
        return OK
    return refuse(f"srvid {request.control.srvid:#x} is not registered")


def _register_notify(_components: Components, request: Request, wanted: NotifyData) -> Reply:
    assert request.client is not None
    if notify.register(request.client, wanted):
        return OK
    return refuse(f"a notification for srvid {wanted.srvid:#x} is already registered")


def _deregister_notify(_components: Components, request: Request, srvid: int) -> Reply:
    assert request.client is not None
    if notify.deregister(request.client, srvid):
        return OK
    return refuse(f"no notification for srvid {srvid:#x} is registered")


def _tunnel_register(components: Components, request: Request, _value: None) -> Reply:
    assert request.client is not None
    if components.state.records.register_tunnel(request.client.client_id, request.control.srvid):
        return OK
    return refuse(f"tunnel {request.control.srvid:#x} is already registered")


def _tunnel_deregister(components: Components, request: Request, _value: None) -> Reply:
    assert request.client is not None
    if components.state.records.deregister_tunnel(request.client.client_id, request.control.srvid):
        return OK
    return refuse(f"tunnel {request.control.srvid:#x} is not registered by this client")


def _ping(components: Components, request: Request, _value: None) -> Reply | Coroutine[Any, Any, Reply]:
    if request.client is None and components.freezes.is_behind:
        return _ping_later(components)
    return Reply(len(components.state.clients))


async def _ping_later(components: Components) -> Reply:
    """Answer when pushed records are stored.

    The leader pings periodically while it pushes records. So it does not send faster than this node stores.
    """
    await components.freezes.catch_up()
    return Reply(len(components.state.clients))


def _echo(_components: Components, _request: Request, value: EchoData) -> Reply:
    """Send the data back at once. The delay in the request is ignored, as with upstream."""
    return Reply(data=value.pack())


HANDLERS: dict[Control, Handler] = {
    Control.PROCESS_EXISTS: _process_exists,
    Control.CHECK_PID_SRVID: _check_pid_srvid,
    Control.REGISTER_SRVID: of_client(_register_srvid),
    Control.DEREGISTER_SRVID: of_client(_deregister_srvid),
    Control.REGISTER_NOTIFY: of_client(_register_notify),
    Control.DEREGISTER_NOTIFY: of_client(_deregister_notify),
    Control.TUNNEL_REGISTER: of_client(_tunnel_register),
    Control.TUNNEL_DEREGISTER: of_client(_tunnel_deregister),
    Control.PING: _ping,
    Control.ECHO_DATA: _echo,
}
