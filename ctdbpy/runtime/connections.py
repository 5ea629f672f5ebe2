# SPDX-License-Identifier: GPL-3.0-or-later
"""TCP connections to this node's addresses: kills them, and reports them to the daemon for tickles.

The daemon tells the other nodes about each reported connection. The node that takes the address over then
sends the client a tickle, which makes it reconnect at once. smbd reports its own connections. Those of other
services are looked up here.
"""

from __future__ import annotations

from contextlib import closing

from ctdbpy.client.connection import Connection as Daemon
from ctdbpy.errors import CtdbpyError, HostError, ServiceError
from ctdbpy.host.ip import connections, netlink
from ctdbpy.host.ip.announcements import format_address, pack_address
from ctdbpy.host.ip.connections import RawSender, TcpSocket
from ctdbpy.host.ip.netlink import Netlink
from ctdbpy.runtime import addresses
from ctdbpy.runtime.node import Node
from ctdbpy.wire.addresses import Connection, SockAddr
from ctdbpy.wire.controls import Control


def kill(address: str) -> None:
    """Reset all connections to an address of this host, at both ends. Raises ServiceError."""
    diag = Netlink(connections.FAMILY)
    try:
        sockets = connections.list_sockets(diag, [pack_address(address)])
        if not sockets:
            return
        if connections.can_destroy(diag):
            failure = connections.destroy(diag, sockets)
            if failure is not None:
                raise failure
            return
        with closing(RawSender()) as sender:
            connections.reset(sender, sockets)
    except OSError as error:
        raise ServiceError(f"cannot end the connections to '{address}': {error.strerror}") from None
    finally:
        diag.close()


def update_tickles(node: Node, port: int = 0) -> None:
    """Make the daemon's list match the current connections to this node's public addresses.

    port: only connections to this port; 0 for all ports. Raises ServiceError.
    """
    hosted = addresses.hosted(node)
    if hosted:
        # Most connections of such an address are on its new node, and would look closed.
        kept = _kept_addresses()
        hosted = [each for each in hosted if each not in kept]
    if not hosted:
        return
    try:
        with Daemon(node.daemon_socket, timeout_s=10.0) as daemon:
            known = set()
            for address in hosted:
                known.update(daemon.ask(Control.GET_TCP_TICKLE_LIST, SockAddr(address, port)).connections)
            # List sockets last, or a connection that smbd reports meanwhile would look closed.
            established = _established(hosted, port)
            for connection in established - known:
                daemon.ask(Control.TCP_ADD_DELAYED_UPDATE, connection)
            for connection in known - established:
                daemon.ask(Control.TCP_REMOVE, connection)
    except ServiceError:
        raise
    except CtdbpyError as error:
        raise ServiceError(f"cannot tell the daemon {_describe(port)}: {error}") from None


def _kept_addresses() -> set[str]:
    """The public addresses that this host has only for its forwarded clients."""
    try:
        with closing(Netlink()) as kernel:
            assigned = netlink.addresses(kernel)
    except (HostError, OSError) as error:
        raise ServiceError(f"cannot list the host's addresses: {error}") from None
    return {format_address(each.address) for each in assigned if each.metric == netlink.KEPT_METRIC}


def _established(hosted: list[str], port: int) -> set[Connection]:
    diag = Netlink(connections.FAMILY)
    try:
        sockets = connections.list_sockets(diag, [pack_address(address) for address in hosted])
    except OSError as error:
        raise ServiceError(f"cannot list {_describe(port)}: {error.strerror}") from None
    finally:
        diag.close()
    return {to_connection(each) for each in sockets if each.is_established and port in (0, each.port)}


def _describe(port: int) -> str:
    return f"the connections at port {port}" if port else "the connections of public addresses"


def to_connection(each: TcpSocket) -> Connection:
    """A socket as the daemon's tickle list has it: from the client to the server."""
    return Connection(
        SockAddr(format_address(each.client), each.client_port),
        SockAddr(format_address(each.address), each.port),
    )
