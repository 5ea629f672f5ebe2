# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls about public addresses, interfaces and connections."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler, of_client
from ctdbpy.core.effects import AnnounceAddress, LogLevel
from ctdbpy.core.failover.addresses import ADDRESS_REFUSED, IN_RECOVERY
from ctdbpy.core.failover.table import Entry
from ctdbpy.core.inputs import PublicAddress
from ctdbpy.core.messaging.requests import OK, Reply, Request, refuse
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import ControlFlag, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.names import why_not_interface
from ctdbpy.wire.srvids import SRVID_START_IPREALLOCATE
from ctdbpy.wire.structures import AddrInfo, Connection, Iface, PublicIp, SockAddr, TickleList

#: The status that ctdbd returns for tickles of an unknown public address, and for a failed reload.
_NOT_OURS = 1


def _find(components: Components, address: SockAddr) -> Entry | None:
    return components.addresses.table.find(address.canonical().host)


def _unknown(address: SockAddr, status: int = -1) -> Reply:
    return refuse(f"{address.host} is not a public address of this node", status)


def _verdict(problem: str) -> Reply:
    return refuse(problem) if problem else OK


# -- addresses and interfaces -----------------------------------------------------------------------


def _public_ips(components: Components, request: Request, _value: None) -> Reply:
    only = request.control.flags & ControlFlag.PUBLIC_IP_ONLY_AVAILABLE
    available = components.addresses.available() if only else None
    return Reply(data=components.addresses.table.public_ips(available).pack())


def _fallback_ips(components: Components, _request: Request, _value: None) -> Reply:
    if components.state.lease.suspended:
        return refuse(IN_RECOVERY)
    may_take = components.health.was_healthy and not components.state.storage.fault
    entries = components.addresses.fallback(may_take=may_take)
    return Reply(data=components.addresses.table.public_ips(entries).pack())


async def _check_health(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=U32.pack(await components.health.check_now()))


def _public_ip_info(components: Components, _request: Request, address: SockAddr) -> Reply:
    entry = _find(components, address)
    return _unknown(address) if entry is None else Reply(data=components.addresses.table.info(entry).pack())


def _ifaces(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=components.addresses.table.ifaces().pack())


def _set_iface(components: Components, _request: Request, iface: Iface) -> Reply:
    if iface.link_state not in (0, 1) or iface.references:
        return refuse(f"an interface is marked up (1) or down (0), not {iface.link_state}")
    if components.address_repair.mark_interface(iface.name, bool(iface.link_state)):
        return OK
    return refuse(f"no public address uses interface {iface.name!r}")


# -- configured addresses -----------------------------------------------------------------------------


def _add_ip(components: Components, _request: Request, wanted: AddrInfo) -> Reply:
    interfaces = tuple(name for name in wanted.iface.split(",") if name)
    address = PublicAddress(wanted.address.canonical().host, wanted.mask, interfaces)
    return _verdict(components.addresses.add(address))


def _del_ip(components: Components, _request: Request, wanted: AddrInfo) -> Reply:
    entry = _find(components, wanted.address)
    if entry is None:
        return _unknown(wanted.address)
    components.addresses.delete(entry)
    return OK


async def _reload_ips(components: Components, _request: Request, _value: None) -> Reply:
    problem = await components.addresses.reload()
    return refuse(problem, _NOT_OURS) if problem else OK


# -- moving addresses -----------------------------------------------------------------------------------


def _takeover(
    components: Components, request: Request, wanted: PublicIp
) -> Reply | Coroutine[Any, Any, Reply]:
    state = components.state
    if wanted.pnn != state.pnn:
        return refuse(f"this is node {state.pnn}, not {wanted.pnn}")
    entry = _find(components, wanted.address)
    if entry is None:
        # This node does not know the address, so no takeover run expects it here.
        return OK
    by_daemon = request.client is None and not request.control.client_id
    if by_daemon and request.pnn not in (state.leader, state.pnn):
        # A former leader may have sent this long ago.
        return refuse(f"cannot take {entry.address}: node {request.pnn} does not lead node {state.pnn}")
    if by_daemon:
        return _when_done(components.addresses.take(entry))
    return _when_done(_take_as_asked(components, entry, components.self_reports.asked_by(request)))


async def _take_as_asked(components: Components, entry: Entry, who: str) -> str:
    """Take an address because a tool asked for it, and record the reason, which the leader does not know."""
    problem = await components.addresses.take(entry)
    if not problem:
        state = components.state
        state.log(LogLevel.NOTICE, f"{entry.address} goes to node {state.pnn}: {who}")
        components.placement_reasons.decided(entry.address, state.pnn, f"moved here: {who}")
    return problem


def _release(
    components: Components, _request: Request, wanted: PublicIp
) -> Reply | Coroutine[Any, Any, Reply]:
    entry = _find(components, wanted.address)
    if entry is None:
        # This node does not know the address, so it does not have it.
        return OK
    return _when_done(components.addresses.release(entry, wanted.pnn))


async def _when_done(work: Coroutine[Any, Any, str]) -> Reply:
    return _verdict(await work)


def _start_reallocate(
    components: Components, _request: Request, _value: None
) -> Reply | Coroutine[Any, Any, Reply]:
    """Addresses are about to move: run the event `startipreallocate`.

    The leader waits for the scripts only if `scripts first` is set.
    """
    work = _get_ready(components)
    if components.state.scripts_first:
        return _when_done(work)
    components.runner.spawn("startipreallocate", work)
    return OK


async def _get_ready(components: Components) -> str:
    """Run the event's scripts, then notify local clients.

    Only a running node runs the scripts. A node that starts has nothing to prepare, and one that shuts down
    must not delay the others.
    """
    state, problem = components.state, ""
    if state.runstate is RunState.RUNNING:
        result = await components.events.run("startipreallocate")
        if not result.is_good:
            state.log(LogLevel.ERROR, f"{result.text}; the addresses move anyway")
            problem = result.text
    # Clients are notified even if a script has failed, because the addresses move anyway.
    state.send_message(state.pnn, SRVID_START_IPREALLOCATE, b"")
    return problem


async def _reallocated(components: Components, _request: Request, _value: None) -> Reply:
    """The takeover run has moved all addresses: wait for the `takeip` events, then run `ipreallocated`.

    If one of these events has failed, the reply is an error and the run counts as failed. Local clients are
    notified in any case: Samba's witness service then redirects SMB clients.
    """
    problem = await components.addresses.scripts_problem()
    result = await components.events.run("ipreallocated")
    components.witness.announce()
    if not result.is_good:
        return refuse("; ".join(each for each in (problem, result.text) if each))
    if problem:
        return refuse(problem, ADDRESS_REFUSED)
    return OK


def _gratuitous_arp(components: Components, _request: Request, wanted: AddrInfo) -> Reply:
    host = wanted.address.canonical().host
    if problem := why_not_interface(wanted.iface) if host else "an address is missing":
        return refuse(problem)
    if components.state.config.puts_addresses:
        components.state.emit(AnnounceAddress(host, wanted.iface))
    return OK


# -- connections --------------------------------------------------------------------------------------------


def _of_connection(act: Callable[[Components, Request, Connection], str]) -> Handler:
    def handle(components: Components, request: Request, connection: Connection) -> Reply:
        return _verdict(act(components, request, connection))

    return handle


def _opened(components: Components, request: Request, connection: Connection) -> str:
    assert request.client is not None
    return components.connections.opened(request.client, connection)


def _closed(components: Components, request: Request, connection: Connection) -> str:
    assert request.client is not None
    return components.connections.closed(request.client, connection)


def _passed(components: Components, request: Request, connection: Connection) -> str:
    assert request.client is not None
    return components.connections.passed(request.client, connection)


def _tcp_add(components: Components, request: Request, connection: Connection) -> str:
    if request.pnn != components.state.pnn:
        return components.connections.heard(connection)
    return components.connections.add(connection, tell_later=False)


def _tcp_add_later(components: Components, _request: Request, connection: Connection) -> str:
    return components.connections.add(connection, tell_later=True)


def _tcp_remove(components: Components, _request: Request, connection: Connection) -> Reply:
    components.connections.remove(connection)
    return OK


def _tickles(components: Components, _request: Request, address: SockAddr) -> Reply:
    tickles = components.connections.tickles(address)
    return _unknown(address, _NOT_OURS) if tickles is None else Reply(data=tickles.pack())


def _set_tickles(components: Components, _request: Request, tickles: TickleList) -> Reply:
    return OK if components.connections.replace(tickles) else _unknown(tickles.address, _NOT_OURS)


HANDLERS: dict[Control, Handler] = {
    Control.GET_PUBLIC_IPS: _public_ips,
    Control.GET_FALLBACK_IPS: _fallback_ips,
    Control.CHECK_HEALTH: _check_health,
    Control.GET_PUBLIC_IP_INFO: _public_ip_info,
    Control.GET_IFACES: _ifaces,
    Control.SET_IFACE_LINK_STATE: _set_iface,
    Control.ADD_PUBLIC_IP: _add_ip,
    Control.DEL_PUBLIC_IP: _del_ip,
    Control.RELEASE_IP: _release,
    Control.TAKEOVER_IP: _takeover,
    Control.RELOAD_PUBLIC_IPS: _reload_ips,
    Control.START_IPREALLOCATE: _start_reallocate,
    Control.IPREALLOCATED: _reallocated,
    Control.SEND_GRATUITOUS_ARP: _gratuitous_arp,
    Control.TCP_CLIENT: of_client(_of_connection(_opened)),
    Control.TCP_CLIENT_DISCONNECTED: of_client(_of_connection(_closed)),
    Control.TCP_CLIENT_PASSED: of_client(_of_connection(_passed)),
    Control.TCP_ADD: _of_connection(_tcp_add),
    Control.TCP_ADD_DELAYED_UPDATE: _of_connection(_tcp_add_later),
    Control.TCP_REMOVE: _tcp_remove,
    Control.GET_TCP_TICKLE_LIST: _tickles,
    Control.SET_TCP_TICKLE_LIST: _set_tickles,
}
