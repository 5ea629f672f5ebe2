# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls about public addresses, interfaces and connections."""

from __future__ import annotations

from collections.abc import Coroutine
from functools import partial
from typing import Any

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler, local_clients_only
from ctdbpy.core.effects import AnnounceAddress, LogLevel
from ctdbpy.core.failover.addresses import ADDRESS_REFUSED, IN_RECOVERY
from ctdbpy.core.failover.failback import ADDRESS_HELD, HELD
from ctdbpy.core.failover.table import AddressEntry
from ctdbpy.core.inputs import PublicAddressEntry
from ctdbpy.core.messaging.requests import OK, ControlReply, ControlRequest, HandlerResult, refuse
from ctdbpy.wire.codecs import U32, Text
from ctdbpy.wire.constants import ControlFlag, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.names import why_not_interface
from ctdbpy.wire.srvids import SRVID_START_IPREALLOCATE
from ctdbpy.wire.structures import AddrInfo, Connection, Iface, PublicIp, PublicIpList, SockAddr, TickleList

#: The status that ctdbd returns for tickles of an unknown public address, and for a failed reload.
_STATUS_FAILED = 1


def _find(components: Components, address: SockAddr) -> AddressEntry | None:
    return components.addresses.table.find(address.canonical().host)


def _refuse_unknown(address: SockAddr, status: int = -1) -> ControlReply:
    return refuse(f"{address.host} is not a public address of this node", status)


def _to_reply(error: str) -> ControlReply:
    return refuse(error) if error else OK


# -- addresses and interfaces -----------------------------------------------------------------------


def _get_public_ips(components: Components, request: ControlRequest, _value: None) -> ControlReply:
    only_available = request.control.flags & ControlFlag.PUBLIC_IP_ONLY_AVAILABLE
    available = components.addresses.available() if only_available else None
    return ControlReply(data=components.addresses.table.public_ips(available).pack())


def _get_fallback_ips(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    if components.state.lease.suspended:
        return refuse(IN_RECOVERY)
    health, storage = components.health, components.state.storage
    # A dead mount that no server needs may be on all nodes, and must not end the service then.
    may_take = health.was_healthy and (
        not storage.fault or (storage.keeps_dead_mount and health.scripts_pass)
    )
    entries = components.addresses.last_resort_addresses(may_take=may_take)
    return ControlReply(data=components.addresses.table.public_ips(entries).pack())


async def _check_health(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=U32.pack(await components.health.check_now()))


async def _check_faults(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=(await components.health.check_faults()).pack())


def _get_public_ip_info(components: Components, _request: ControlRequest, address: SockAddr) -> ControlReply:
    entry = _find(components, address)
    if entry is None:
        return _refuse_unknown(address)
    return ControlReply(data=components.addresses.table.info(entry).pack())


def _get_ifaces(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=components.addresses.table.ifaces().pack())


def _set_iface(components: Components, request: ControlRequest, iface: Iface) -> ControlReply:
    if iface.link_state not in (0, 1) or iface.references:
        return refuse(f"an interface is marked up (1) or down (0), not {iface.link_state}")
    # A check may see a short loss of carrier before the daemon does, or report it when it is over.
    is_local_program = request.client is not None and not request.client.requester
    is_fault = is_local_program and components.events.is_running("monitor")
    if components.address_repair.mark_interface(iface.name, bool(iface.link_state), is_fault=is_fault):
        return OK
    return refuse(f"no public address uses interface {iface.name!r}")


# -- configured addresses -----------------------------------------------------------------------------


def _add_ip(components: Components, _request: ControlRequest, args: AddrInfo) -> ControlReply:
    interfaces = tuple(name for name in args.iface.split(",") if name)
    address = PublicAddressEntry(args.address.canonical().host, args.mask, interfaces)
    return _to_reply(components.addresses.add(address))


def _del_ip(components: Components, _request: ControlRequest, args: AddrInfo) -> ControlReply:
    entry = _find(components, args.address)
    if entry is None:
        return _refuse_unknown(args.address)
    components.addresses.delete(entry)
    return OK


async def _reload_ips(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    error = await components.addresses.reload()
    return refuse(error, _STATUS_FAILED) if error else OK


# -- moving addresses -----------------------------------------------------------------------------------


def _takeover(components: Components, request: ControlRequest, args: PublicIp) -> HandlerResult:
    state = components.state
    if args.pnn != state.pnn:
        return refuse(f"this is node {state.pnn}, not {args.pnn}")
    entry = _find(components, args.address)
    if entry is None:
        # This node does not know the address, so no takeover run expects it here.
        return OK
    by_daemon = request.client is None and not request.control.client_id
    if by_daemon and request.pnn not in (state.leader, state.pnn):
        # A former leader may have sent this long ago.
        return refuse(f"cannot take {entry.address}: node {request.pnn} does not lead node {state.pnn}")
    if by_daemon:
        return _reply_when_done(components.addresses.take_over(entry))
    requester = components.flag_reasons.pop_attribution(request)
    is_planned = request.control.opcode == Control.MOVE_IP
    return _reply_when_done(_take_for_client(components, entry, args, requester, is_planned=is_planned))


async def _take_for_client(
    components: Components, entry: AddressEntry, args: PublicIp, requester: str, *, is_planned: bool
) -> str:
    """Take an address because a tool asked for it, and record the reason, which the leader does not know."""
    exclude = partial(components.takeovers.release_elsewhere, args, is_planned=is_planned)
    error = await components.addresses.take_over(entry, exclude)
    if not error:
        state = components.state
        state.log(LogLevel.NOTICE, f"{entry.address} goes to node {state.pnn}: {requester}")
        components.placement_reasons.record_move(entry.address, state.pnn, f"moved here: {requester}")
    return error


async def _release(components: Components, request: ControlRequest, args: PublicIp) -> ControlReply:
    if request.client is None and request.pnn == args.pnn != components.state.leader:
        await components.takeovers.wait_for_run()  # See `Takeovers.release_elsewhere`.
    entry = _find(components, args.address)
    if entry is None:
        # This node does not know the address, so it does not have it.
        return OK
    is_planned = request.control.opcode == Control.MOVE_IP
    keeper = components.backend if is_planned or components.backend.is_draining else None
    was_local = entry.is_local
    if error := await components.addresses.release(entry, args.pnn, keeper=keeper):
        return refuse(error)
    return ControlReply(data=Text.pack(entry.why_cut)) if is_planned and was_local else OK


def _move(components: Components, request: ControlRequest, args: PublicIp) -> HandlerResult:
    """A planned move. The node that is named takes the address, and any other releases it."""
    if args.pnn == components.state.pnn:
        return _takeover(components, request, args)
    components.flag_reasons.pop_attribution(request)
    return _release(components, request, args)


def _plan_failback(components: Components, _request: ControlRequest, wanted: PublicIpList) -> ControlReply:
    targets = {each.address.canonical().host: each.pnn for each in wanted.ips}
    local = components.addresses.table.local
    free = {
        address
        for address, pnn in targets.items()
        if address in local and components.backend.seems_possible(local[address], pnn)
    }
    free |= components.failback.plan(targets.keys() - free)
    ips = tuple(each for each in wanted.ips if each.address.canonical().host in free)
    return ControlReply(data=PublicIpList(ips).pack())


async def _fail_back(components: Components, _request: ControlRequest, args: PublicIp) -> ControlReply:
    entry = _find(components, args.address)
    if entry is None:
        return OK
    error = await components.addresses.release(
        entry, args.pnn, components.failback.is_held, components.backend
    )
    return refuse(error, ADDRESS_HELD) if error == HELD else _to_reply(error)


async def _reply_when_done(work: Coroutine[Any, Any, str]) -> ControlReply:
    return _to_reply(await work)


def _start_reallocate(components: Components, _request: ControlRequest, _value: None) -> HandlerResult:
    """Addresses are about to move: run the event `startipreallocate`.

    The leader waits for the scripts only if `scripts first` is set.
    """
    work = _run_startipreallocate(components)
    if components.state.scripts_first:
        return _reply_when_done(work)
    components.runner.spawn("startipreallocate", work)
    return OK


async def _run_startipreallocate(components: Components) -> str:
    """Run the event's scripts, then notify local clients.

    A node that starts has nothing to prepare. Nor has one that shuts down and has given its addresses up, and
    its event `shutdown` must not delay the others.
    """
    state, error = components.state, ""
    if state.runstate is RunState.RUNNING or components.addresses.table.local:
        result = await components.events.run("startipreallocate")
        if not result.is_good:
            state.log(LogLevel.ERROR, f"{result.text}; the addresses move anyway")
            error = result.text
    # Clients are notified even if a script has failed, because the addresses move anyway.
    state.send_message(state.pnn, SRVID_START_IPREALLOCATE, b"")
    return error


def _ipreallocated(components: Components, _request: ControlRequest, _value: None) -> HandlerResult:
    """The takeover run has moved all addresses.

    A node that still starts its services answers at once: it has no addresses, and its event has to wait for
    `startup`. Another run follows when the node is healthy.
    """
    work = _run_ipreallocated(components)
    if components.state.runstate >= RunState.RUNNING:
        return work
    components.runner.spawn("ipreallocated", work)
    return OK


async def _run_ipreallocated(components: Components) -> ControlReply:
    """Wait for the `takeip` events, then run `ipreallocated`.

    If one of these events has failed, the reply is an error and the run counts as failed. Local clients are
    notified in any case: Samba's witness service then redirects SMB clients.
    """
    error = await components.addresses.wait_for_takeip()
    result = await components.events.run("ipreallocated")
    components.witness.announce()
    if not result.is_good:
        return refuse("; ".join(each for each in (error, result.text) if each))
    if error:
        return refuse(error, ADDRESS_REFUSED)
    return OK


def _gratuitous_arp(components: Components, _request: ControlRequest, args: AddrInfo) -> ControlReply:
    host = args.address.canonical().host
    if error := why_not_interface(args.iface) if host else "an address is missing":
        return refuse(error)
    if components.state.config.manages_interfaces:
        components.state.emit(AnnounceAddress(host, args.iface))
    return OK


# -- connections --------------------------------------------------------------------------------------------


def _tcp_client(components: Components, request: ControlRequest, connection: Connection) -> ControlReply:
    assert request.client is not None
    return _to_reply(components.connections.on_opened(request.client, connection))


def _tcp_client_disconnected(
    components: Components, request: ControlRequest, connection: Connection
) -> ControlReply:
    assert request.client is not None
    return _to_reply(components.connections.on_closed(request.client, connection))


def _tcp_client_passed(
    components: Components, request: ControlRequest, connection: Connection
) -> ControlReply:
    assert request.client is not None
    return _to_reply(components.connections.on_passed(request.client, connection))


def _tcp_add(components: Components, request: ControlRequest, connection: Connection) -> ControlReply:
    if request.pnn != components.state.pnn:
        return _to_reply(components.connections.add_from_peer(connection))
    return _to_reply(components.connections.add(connection, delayed_update=False))


def _tcp_add_delayed(
    components: Components, _request: ControlRequest, connection: Connection
) -> ControlReply:
    return _to_reply(components.connections.add(connection, delayed_update=True))


def _tcp_remove(components: Components, request: ControlRequest, connection: Connection) -> ControlReply:
    if request.client is None and not request.control.client_id:
        components.connections.remove(connection)
    else:
        components.connections.remove_for_script(connection)
    return OK


def _get_tickles(components: Components, _request: ControlRequest, address: SockAddr) -> ControlReply:
    tickles = components.connections.tickles(address)
    return _refuse_unknown(address, _STATUS_FAILED) if tickles is None else ControlReply(data=tickles.pack())


def _set_tickles(components: Components, _request: ControlRequest, tickles: TickleList) -> ControlReply:
    return OK if components.connections.replace(tickles) else _refuse_unknown(tickles.address, _STATUS_FAILED)


HANDLERS: dict[Control, Handler] = {
    Control.GET_PUBLIC_IPS: _get_public_ips,
    Control.GET_FALLBACK_IPS: _get_fallback_ips,
    Control.CHECK_HEALTH: _check_health,
    Control.CHECK_FAULTS: _check_faults,
    Control.GET_PUBLIC_IP_INFO: _get_public_ip_info,
    Control.GET_IFACES: _get_ifaces,
    Control.SET_IFACE_LINK_STATE: _set_iface,
    Control.ADD_PUBLIC_IP: _add_ip,
    Control.DEL_PUBLIC_IP: _del_ip,
    Control.RELEASE_IP: _release,
    Control.MOVE_IP: _move,
    Control.PLAN_FAILBACK: _plan_failback,
    Control.FAIL_BACK_IP: _fail_back,
    Control.TAKEOVER_IP: _takeover,
    Control.RELOAD_PUBLIC_IPS: _reload_ips,
    Control.START_IPREALLOCATE: _start_reallocate,
    Control.IPREALLOCATED: _ipreallocated,
    Control.SEND_GRATUITOUS_ARP: _gratuitous_arp,
    Control.TCP_CLIENT: local_clients_only(_tcp_client),
    Control.TCP_CLIENT_DISCONNECTED: local_clients_only(_tcp_client_disconnected),
    Control.TCP_CLIENT_PASSED: local_clients_only(_tcp_client_passed),
    Control.TCP_ADD: _tcp_add,
    Control.TCP_ADD_DELAYED_UPDATE: _tcp_add_delayed,
    Control.TCP_REMOVE: _tcp_remove,
    Control.GET_TCP_TICKLE_LIST: _get_tickles,
    Control.SET_TCP_TICKLE_LIST: _set_tickles,
}
