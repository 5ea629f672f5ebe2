# SPDX-License-Identifier: GPL-3.0-or-later
"""Clients' TCP connections to public addresses.

Every node keeps the list, so that the next owner of an address can send tickles to its clients. The node that
serves an address sends each new connection to the others at once (TCP_ADD). It sends the whole list after
changes, at most once in each TickleUpdateInterval, and to nodes that have just started or connected.

Source: docs/reference 5.6 (44, 45, 46, 47, 55, 56, 126, 159, 160), 7.15.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ctdbpy.core.effects import LogLevel, SendTickles
from ctdbpy.core.failover.table import AddressEntry, AddressTable
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Promise
from ctdbpy.core.state import Client, State
from ctdbpy.wire.constants import BROADCAST_CONNECTED
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import Connection, SockAddr, TickleList

#: Maximum number of connections that one local server may register. More than this is a bug in the server.
PER_CLIENT_MAX: Final = 10_000
#: Maximum number of connections that are kept for one address. Clients beyond that get no tickle.
PER_ADDRESS_MAX: Final = 20_000


class TickleLists:
    """Changes the lists of connections, which are in the table's entries, and sends them to other nodes."""

    def __init__(self, state: State, routing: ControlRouter, table: AddressTable) -> None:
        self._state = state
        self._routing = routing
        self._table = table
        #: When changed lists are sent to other nodes.
        self.deadline_s: float | None = None
        self._change: Promise[None] = Promise()

    # -- programs of this node ------------------------------------------------------------------

    def on_opened(self, client: Client, connection: Connection) -> str:
        """A local server serves this connection from now on. Returns why it must not, or ""."""
        connection = canonical(connection)
        entry = self._table.find(connection.dst.host)
        if entry is None:
            client.fixed_peers.add((connection.dst.host, connection.src.host))
        if not self._table.entries:
            # Without public addresses there is no node that could send a tickle for it.
            return ""
        if entry is None:
            self._state.log(
                LogLevel.INFO, f"{connection.dst.host} is not a public address: its clients get no tickles"
            )
            return ""
        if not self._is_local(entry) and entry.kept is None:
            # smbd only logs this error. The host has ended the connection with the address.
            return f"{entry.address} is not on this node"
        if len(client.connections) >= PER_CLIENT_MAX:
            return f"this client has {PER_CLIENT_MAX} connections, and cannot have more"
        client.connections.append(connection)
        client.has_served = True
        self._change.resolve(None)
        if self._is_local(entry) or entry.is_kept(connection):
            self._routing.send_noreply(BROADCAST_CONNECTED, Control.TCP_ADD, connection.pack())
        return ""

    def on_closed(self, client: Client, connection: Connection) -> str:
        """A local server's connection has ended. Returns an error if it had not registered it."""
        connection = canonical(connection)
        if problem := self.on_passed(client, connection):
            return problem
        self._on_ended(connection)
        return ""

    def on_passed(self, client: Client, connection: Connection) -> str:
        """A local server has handed its connection to another.

        Returns an error if it had not registered it.
        """
        if not self._table.entries:
            return ""
        try:
            client.connections.remove(canonical(connection))
        except ValueError:
            return "this client has no such connection"
        self._change.resolve(None)
        return ""

    def client_gone(self, client: Client) -> None:
        """A local server has disconnected, so its connections have ended.

        Connections to an address that this node is releasing stay listed, for the next node to send tickles.
        """
        for connection in client.connections:
            self._on_ended(connection)
        client.connections.clear()
        self._change.resolve(None)

    def served(self) -> list[Connection]:
        """Connections to public addresses that processes on this node serve."""
        return [each for client in self._state.clients.values() for each in client.connections]

    def next_change(self) -> Promise[None]:
        """A promise that is done when a local server's connections change."""
        if self._change.done:
            self._change = Promise()
        return self._change

    def _on_ended(self, connection: Connection) -> None:
        entry = self._table.find(connection.dst.host)
        if entry is None or entry.is_releasing:
            return
        if self._is_local(entry):
            self.remove(connection)
        elif entry.kept is not None and entry.is_kept(connection) and not self._table.is_silent:
            self._routing.send_noreply(BROADCAST_CONNECTED, Control.TCP_REMOVE, connection.pack())

    def _is_local(self, entry: AddressEntry) -> bool:
        return entry.pnn == self._state.pnn

    # -- the lists --------------------------------------------------------------------------------

    def add(self, connection: Connection, *, delayed_update: bool) -> str:
        """List a connection to a public address. Returns why it cannot be kept, or "".

        With `delayed_update`, other nodes get the changed list at the next TickleUpdateInterval.
        """
        if not self._table.entries:
            return ""
        connection = canonical(connection)
        entry = self._table.find(connection.dst.host)
        if entry is None:
            return f"{connection.dst.host} is not a public address of this node"
        if connection in entry.connections:
            return ""
        if len(entry.connections) >= PER_ADDRESS_MAX:
            return f"{PER_ADDRESS_MAX} connections to {entry.address} are known, and no more are kept"
        entry.connections[connection] = None
        if delayed_update and self._is_local(entry):
            self._table.unsent_connections.add(entry.address)
        return ""

    def add_from_peer(self, connection: Connection) -> str:
        """Another node reports a connection that it has or had. Returns why it cannot be kept, or ""."""
        connection = canonical(connection)
        entry = self._table.find(connection.dst.host)
        if entry is None or not self._is_local(entry) or self._table.is_silent:
            return self.add(connection, delayed_update=False)
        if entry.is_kept(connection):
            return self.add(connection, delayed_update=True)
        # This node has taken the address since, so only this node can still send a tickle to the client.
        if entry.is_assigned:
            self._state.emit(SendTickles((connection,)))
            self._table.unsent_connections.add(entry.address)
        else:
            entry.orphans.append(connection)
        return ""

    def add_orphans(self, ended: Iterable[Connection]) -> None:
        """The host reset these connections when it released their address. Broadcast the unlisted ones.

        Servers register a connection some time after the client has opened it. Without this, the next node
        could not send tickles to such clients.
        """
        for connection in map(canonical, ended):
            entry = self._table.find(connection.dst.host)
            if entry is None or (
                connection in entry.connections and entry.address not in self._table.unsent_connections
            ):
                continue
            if not self.add(connection, delayed_update=False):
                self._routing.send_noreply(
                    BROADCAST_CONNECTED, Control.TCP_ADD, connection.pack(), others_only=True
                )

    def remove(self, connection: Connection) -> None:
        """Take a connection off the list."""
        connection = canonical(connection)
        entry = self._table.find(connection.dst.host)
        if entry is not None and connection in entry.connections:
            del entry.connections[connection]
            if self._is_local(entry):
                self._table.unsent_connections.add(entry.address)

    def remove_for_script(self, connection: Connection) -> None:
        """A script has not found the connection on this host. That says nothing of a forwarded one."""
        connection = canonical(connection)
        entry = self._table.find(connection.dst.host)
        if entry is not None and not entry.is_kept(connection):
            self.remove(connection)

    def tickles(self, address: SockAddr) -> TickleList | None:
        """The connections to an address, or only to its port if one is given.

        Returns None if this node does not know the public address.
        """
        entry = self._table.find(address.canonical().host)
        if entry is None:
            return None
        port = address.port
        return TickleList(address, tuple(each for each in entry.connections if port in (0, each.dst.port)))

    def replace(self, tickles: TickleList) -> bool:
        """Replace the list with that of the node that serves the address.

        Returns False if this node does not know the public address.
        """
        entry = self._table.find(tickles.address.canonical().host)
        if entry is None:
            return False
        if not self._is_local(entry) or self._table.is_silent:
            kept = tickles.connections[:PER_ADDRESS_MAX]
            entry.connections = {canonical(each): None for each in kept}
            self._repeat_kept(entry)
        return True

    def _repeat_kept(self, entry: AddressEntry) -> None:
        """The node that has the address may have missed kept connections while a link was down."""
        if entry.kept is None or self._table.is_silent:
            return
        for each in self.served():
            if each.dst.host == entry.address and entry.is_kept(each) and each not in entry.connections:
                self._routing.send_noreply(BROADCAST_CONNECTED, Control.TCP_ADD, each.pack())

    # -- telling other nodes ------------------------------------------------------------------------

    def on_node_started(self, pnn: int) -> None:
        """A node has just started and knows no connections yet. Send this node's lists to all nodes.

        Also tell it the clients of addresses that no running node serves, such as its own before a power
        loss. It may be the node that takes them.
        """
        state = self._state
        serving = set(state.connected()) - {pnn}
        for entry in self._table.entries.values():
            if entry.is_local:
                self._send_list(entry)
            elif entry.pnn not in serving:
                for connection in entry.connections:
                    self._routing.send_noreply(pnn, Control.TCP_ADD, connection.pack())

    def link_up(self, pnn: int) -> None:
        """Send all lists to a node that has just connected: it has missed the changes meanwhile."""
        for entry in self._table.local.values():
            self._send_list(entry, pnn)

    def _send_list(self, entry: AddressEntry, destnode: int = BROADCAST_CONNECTED) -> None:
        if destnode == BROADCAST_CONNECTED:
            self._table.unsent_connections.discard(entry.address)
        if self._table.is_silent:
            return
        tickles = TickleList(SockAddr(entry.address), tuple(entry.connections))
        self._routing.send_noreply(destnode, Control.SET_TCP_TICKLE_LIST, tickles.pack(), others_only=True)

    def reconcile(self) -> None:
        """Schedule the next update if lists have changed."""
        if self.deadline_s is None and self._table.unsent_connections:
            interval_s = max(self._state.tunables.tickle_update_interval, 1)
            self.deadline_s = self._state.now_s + interval_s

    def wake(self, now_s: float) -> None:
        """Send the changed lists, if it is time."""
        if self.deadline_s is not None and now_s >= self.deadline_s:
            self.deadline_s = None
            for address in sorted(self._table.unsent_connections):
                self._send_list(self._table.entries[address])


def canonical(connection: Connection) -> Connection:
    """The connection with IPv4 addresses in their plain form, not mapped into IPv6."""
    return Connection(connection.src.canonical(), connection.dst.canonical())
