# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls about local clients: whether they exist, their srvids, notifications and tunnels."""

from __future__ import annotations

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler, local_clients_only
from ctdbpy.core.effects import DropClient
from ctdbpy.core.messaging.requests import OK, ControlReply, ControlRequest, HandlerResult, refuse
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import EchoData, NotifyData, PidSrvid


def _process_exists(components: Components, _request: ControlRequest, pid: int) -> ControlReply:
    """Check that a process exists. Only processes that are connected to this daemon count as existing.

    On a banned or stopped node its connection is closed, as with upstream.
    """
    state = components.state
    clients = [client for client in state.clients.values() if client.pid == pid]
    if not clients:
        return refuse(f"no client has pid {pid}")
    if state.is_inactive:
        for client in clients:
            state.emit(DropClient(client.client_id, "this node is inactive"))
        return refuse("this node is inactive")
    return OK


def _check_pid_srvid(components: Components, _request: ControlRequest, args: PidSrvid) -> ControlReply:
    state = components.state
    for client in state.clients.values():
        if client.pid == args.pid and state.records.has_srvid(client.client_id, args.srvid):
            return OK
    return refuse(f"no client with pid {args.pid} has srvid {args.srvid:#x}")


def _register_srvid(components: Components, request: ControlRequest, _value: None) -> ControlReply:
    assert request.client is not None
    components.state.records.register_srvid(request.client.client_id, request.control.srvid)
    return OK


def _deregister_srvid(components: Components, request: ControlRequest, _value: None) -> ControlReply:
    assert request.client is not None
    if components.state.records.deregister_srvid(request.client.client_id, request.control.srvid):
        return OK
    return refuse(f"srvid {request.control.srvid:#x} is not registered")


def _register_notify(_components: Components, request: ControlRequest, args: NotifyData) -> ControlReply:
    assert request.client is not None
    if args.srvid in request.client.notifications:
        return refuse(f"a notification for srvid {args.srvid:#x} is already registered")
    request.client.notifications[args.srvid] = args.data
    return OK


def _deregister_notify(_components: Components, request: ControlRequest, srvid: int) -> ControlReply:
    assert request.client is not None
    if request.client.notifications.pop(srvid, None) is not None:
        return OK
    return refuse(f"no notification for srvid {srvid:#x} is registered")


def _tunnel_register(components: Components, request: ControlRequest, _value: None) -> ControlReply:
    assert request.client is not None
    if components.state.records.register_tunnel(request.client.client_id, request.control.srvid):
        return OK
    return refuse(f"tunnel {request.control.srvid:#x} is already registered")


def _tunnel_deregister(components: Components, request: ControlRequest, _value: None) -> ControlReply:
    assert request.client is not None
    if components.state.records.deregister_tunnel(request.client.client_id, request.control.srvid):
        return OK
    return refuse(f"tunnel {request.control.srvid:#x} is not registered by this client")


def _ping(components: Components, request: ControlRequest, _value: None) -> HandlerResult:
    if request.client is None and components.freezes.has_backlog:
        return _ping_after_pushes(components)
    return ControlReply(len(components.state.clients))


async def _ping_after_pushes(components: Components) -> ControlReply:
    """Answer when pushed records are stored.

    The leader pings periodically while it pushes records. So it does not send faster than this node stores.
    """
    await components.freezes.catch_up()
    return ControlReply(len(components.state.clients))


def _echo(_components: Components, _request: ControlRequest, value: EchoData) -> ControlReply:
    """Send the data back at once. The delay in the request is ignored, as with upstream."""
    return ControlReply(data=value.pack())


HANDLERS: dict[Control, Handler] = {
    Control.PROCESS_EXISTS: _process_exists,
    Control.CHECK_PID_SRVID: _check_pid_srvid,
    Control.REGISTER_SRVID: local_clients_only(_register_srvid),
    Control.DEREGISTER_SRVID: local_clients_only(_deregister_srvid),
    Control.REGISTER_NOTIFY: local_clients_only(_register_notify),
    Control.DEREGISTER_NOTIFY: local_clients_only(_deregister_notify),
    Control.TUNNEL_REGISTER: local_clients_only(_tunnel_register),
    Control.TUNNEL_DEREGISTER: local_clients_only(_tunnel_deregister),
    Control.PING: _ping,
    Control.ECHO_DATA: _echo,
}
