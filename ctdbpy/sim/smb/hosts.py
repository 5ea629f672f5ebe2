# SPDX-License-Identifier: GPL-3.0-or-later
"""A machine on the public network: its sockets, and what its address helper does for SMB clients.

It follows `daemon.helpers.address_helper` and `daemon.helpers.forwarding`.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Final

from ctdbpy.core import effects, inputs
from ctdbpy.sim.machine.addresses import DROP_S, INTERFACE, SimAddresses
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.smb.network import Host, PublicNetwork, Socket
from ctdbpy.wire.structures import Connection

#: The pauses after announcements, tickles, notices and probes.
ANNOUNCEMENTS_S: Final = (1.1, 1.1)
TICKLES_S: Final = (1.1, 1.1, *(5.0,) * 13)
NOTICES_S: Final = (1.1,) * 4
PROBES_S: Final = (0.15,) * 5
#: A host tickles the clients of a removed address after this time, and after the daemon's end sooner.
SUCCESSOR_FIRST_S: Final = 2.0
TAKEOVER_DELAY_S: Final = 0.3
#: Strays are reported after this time. A client that was reset does not count as one for `LEAVING_S`.
INSPECT_S: Final = 1.0
LEAVING_S: Final = 5.0
#: The share of releases in which a client is never idle.
BUSY_SHARE: Final = 0.3


class SmbHost(SimAddresses):
    """`assigned` has only the addresses on the interface. Those on the loopback interface are in `kept`."""

    def __init__(self, network: PublicNetwork, node: SimNode) -> None:
        super().__init__(node.world, node, lambda: node.guard.hold_until_s)
        self.node = node
        self.pnn = node.pnn
        self.fixed_address = f"192.0.2.{100 + node.pnn}"
        self._network = network
        network.hosts[self.fixed_address] = self
        #: Its switch port drops packets with the source address of another machine.
        self.filters_sources = False
        #: The connections that are open on this host.
        self.sockets: dict[Connection, Socket] = {}
        #: By address on the loopback interface: the clients that reach it.
        self.kept: dict[str, set[str]] = {}
        #: By client and address: where packets are forwarded to.
        self.rules: dict[tuple[str, str], str] = {}
        self.paused_pids: tuple[int, ...] = ()
        #: Addresses at which answers and new connections are held back.
        self._holding: set[str] = set()
        self._leaving_until_s: dict[tuple[str, str], float] = {}
        self._strays: set[str] = set()
        #: By address: identifies the series of announcements that is being sent.
        self._announcing: dict[str, object] = {}
        self._power_cuts = 0

    # -- packets ------------------------------------------------------------------------------------

    @property
    def is_on_network(self) -> bool:
        return self.has_carrier and self._node.has_power and not self._node.is_paused

    @property
    def is_silent(self) -> bool:
        """The kernel notices the end of the lease even before the helper does."""
        left_s = self._lease_left_s() if self._node.incarnation else None
        return self._silent is not None or (left_s is not None and left_s <= 0)

    def has_address(self, address: str) -> bool:
        return address in self.assigned or address in self.kept

    def can_send(self, address: str) -> bool:
        """True if packets from this address leave the host."""
        if address == self.fixed_address:
            return self.is_on_network
        return self.is_on_network and self.has_address(address) and not self.is_silent

    def can_answer(self, address: str) -> bool:
        return self.can_send(address) and address not in self._holding

    def answers_arp(self, address: str) -> bool:
        return self.can_send(address) and address not in self.kept

    def receive(self, client: str, address: str) -> Host | None:
        """See `Host`."""
        if self.is_on_network and (client, address) in self.rules:
            return self._forward(client, address)
        if not self.can_send(address):
            return None
        if address in self.kept and client not in self.kept[address]:
            self._note_stray(client, address)
            return None
        return self

    def _forward(self, client: str, address: str) -> Host | None:
        if self.is_silent or self.filters_sources:
            return None
        return self._network.hosts[self.rules[client, address]]

    def _note_stray(self, client: str, address: str) -> None:
        if address in self._strays or self._world.now_s < self._leaving_until_s.get((client, address), 0.0):
            return

        def report() -> None:
            self._strays.discard(address)
            if address in self.kept:
                self._node.post(inputs.StraysSeen(address))

        self._strays.add(address)
        self._node.host_later(INSPECT_S, report)

    # -- sockets ------------------------------------------------------------------------------------

    def close(self, socket: Socket) -> None:
        """The server closes a connection. If the FIN is lost, the client is tickled later."""
        if self.sockets.pop(socket.endpoints, None) is None:
            return
        socket.is_open_on_server = False
        if self.can_send(socket.address):
            self._network.close_on_client(socket)
        else:
            self._tickle_later(TICKLES_S[0], socket.endpoints, TICKLES_S)

    def destroy(self, socket: Socket) -> None:
        """The connection ends without a packet from this host, and its server notices that."""
        if self.sockets.pop(socket.endpoints, None):
            socket.is_open_on_server = False
            socket.on_server_closed()

    def _sockets_of(self, address: str, client: str = "") -> list[Socket]:
        return [
            each for each in self.sockets.values() if each.address == address and client in ("", each.client)
        ]

    def _end_connections(self, address: str, tickle_delay_s: float) -> None:
        self.kept.pop(address, None)
        self._holding.discard(address)
        self._announcing.pop(address, None)
        ended = self._sockets_of(address)
        for each in ended:
            self.destroy(each)
            self._tickle_later(tickle_delay_s, each.endpoints, TICKLES_S)
        if ended:
            self._node.post(inputs.ConnectionsEnded(tuple(each.endpoints for each in ended)))

    # -- the daemon ---------------------------------------------------------------------------------

    def handle(self, effect: effects.AddressEffect) -> None:
        """Execute any effect, in order."""
        self.submit(effect)

    def daemon_gone(self) -> None:
        """The helper removes its rules and addresses. The child that tickles the clients outlives it."""
        held = sorted(self._held)
        self.rules, self.paused_pids = {}, ()
        self._strays.clear()

        def end_connections() -> None:
            for address in held:
                self._end_connections(address, TAKEOVER_DELAY_S)

        self._world.later(DROP_S[0], end_connections)
        super().daemon_gone()

    def power_lost(self) -> None:
        """Nothing is left, and no client is told."""
        super().power_lost()
        self._power_cuts += 1
        self.kept, self.rules, self.paused_pids = {}, {}, ()
        self._holding, self._strays, self._announcing = set(), set(), {}
        for each in list(self.sockets.values()):
            self.destroy(each)

    def set_carrier(self, *, is_up: bool) -> None:
        """A link that returns has its addresses announced."""
        super().set_carrier(is_up=is_up)
        for address in sorted(self.assigned) if is_up else ():
            self._announce(address)

    def _host_addresses(self) -> tuple[inputs.HostAddress, ...]:
        kept = (inputs.HostAddress(each, 32, effects.LOOPBACK) for each in sorted(self.kept))
        return (inputs.HostAddress(self.fixed_address, 24, INTERFACE), *super()._host_addresses(), *kept)

    def _execute(self, operation: effects.AddressEffect) -> None:
        match operation:
            case effects.KeepClients(operation_id, address):
                self._done(operation_id, self._keep(address))
            case effects.ResetClients(operation_id, groups, idle_since_s):
                for group in groups:
                    self._reset_if_idle(group, idle_since_s)
                self._done(operation_id)
            case effects.ForwardClients(operation_id, rules):
                self.rules = {(client, each.address): each.via for each in rules for client in each.clients}
                self._done(operation_id)
            case effects.ProbePath():
                self._probe(operation, PROBES_S)
            case effects.NotifyBackend():
                self._notify(operation, NOTICES_S)
            case effects.AnnounceAddress(address, _, connections):
                self._announce(address)
                self._tickle_all(connections)
            case effects.SendTickles(connections):
                self._tickle_all(connections)
            case effects.StopAnnouncing(address):
                self._announcing.pop(address, None)
            case effects.PauseProcesses(pids):
                self.paused_pids = pids
            case effects.WaitForIdleClients(operation_id):
                self._done(operation_id, "a client is busy" if self._random.random() < BUSY_SHARE else "")
            case _:
                self._change_address(operation)

    def _change_address(self, operation: effects.AddressEffect) -> None:
        if isinstance(operation, effects.RemoveAddress):
            self.assigned.pop(operation.address, None)
            self._end_connections(operation.address, SUCCESSOR_FIRST_S)
        elif isinstance(operation, effects.HoldReplies):
            self._holding.add(operation.address)
        super()._execute(operation)
        if isinstance(operation, effects.AddAddress):
            self._holding.discard(operation.address)
            if operation.address in self.assigned:
                self.kept.pop(operation.address, None)

    def _done(self, operation_id: int, error: str = "") -> None:
        self._node.post(inputs.AddressDone(operation_id, error))

    # -- as a backend -------------------------------------------------------------------------------

    def _keep(self, address: str) -> str:
        if address not in self._held:
            return "it has left this host"
        if address not in self.kept:
            self.kept[address] = {each.client for each in self._sockets_of(address)}
            self._report_kept(address)
        self.assigned.pop(address, None)
        self._holding.discard(address)
        self._announcing.pop(address, None)
        self._changed()
        return ""

    def _reset_if_idle(self, group: effects.ClientGroup, since_s: float | None) -> None:
        sockets = [each for address, client in group for each in self._sockets_of(address, client)]
        if since_s is not None and any(each.is_unanswered or each.last_data_s > since_s for each in sockets):
            return
        for each in sockets:
            self.destroy(each)
            if self.can_send(each.address):
                self._network.close_on_client(each)
        for address, client in group:
            if client in self.kept.get(address, ()):
                self.kept[address].remove(client)
                self._leaving_until_s[client, address] = self._world.now_s + LEAVING_S
                self._report_kept(address)

    def _report_kept(self, address: str) -> None:
        self._node.post(inputs.ClientsKept(address, tuple(sorted(self.kept[address]))))

    def _probe(self, probe: effects.ProbePath, pauses_s: tuple[float, ...]) -> None:
        forwarder = self._network.hosts[probe.via]
        is_sent = self.is_on_network and not self.filters_sources
        if not pauses_s:
            self._done(probe.operation_id, "it has not come back")
        elif is_sent and forwarder.receive(probe.client, probe.address) is self:
            self._done(probe.operation_id)
        else:
            self._node.host_later(pauses_s[0], partial(self._probe, probe, pauses_s[1:]))

    def _notify(self, notice: effects.NotifyBackend, pauses_s: tuple[float, ...]) -> None:
        backend = self._network.hosts[notice.via]
        assert isinstance(backend, SmbHost)
        if self.is_on_network and backend.is_on_network:
            backend._on_notice(notice.address)
        if pauses_s:
            self._node.host_later(pauses_s[0], partial(self._notify, notice, pauses_s[1:]))

    def _on_notice(self, address: str) -> None:
        if self._silent is None or address not in self.kept or not self._node.is_up:
            return
        self._world.log(f"n{self.pnn} removes its silent addresses: it is told that {address} is taken over")
        self._node.post(inputs.AddressesSilenced(f"another host has taken over {address}"))
        held, self._held = self._held, set()
        for each in sorted(held):
            self.assigned.pop(each, None)
            self._end_connections(each, TAKEOVER_DELAY_S)
        self._changed()

    # -- announcements and tickles ------------------------------------------------------------------

    def _announce(self, address: str) -> None:
        series = self._announcing[address] = object()

        def send(pauses_s: tuple[float, ...]) -> None:
            if self._announcing.get(address) is not series:
                return
            if self.answers_arp(address):
                self._network.announce(self, address, is_first=pauses_s == ANNOUNCEMENTS_S)
            if pauses_s:
                self._node.host_later(pauses_s[0], partial(send, pauses_s[1:]))

        send(ANNOUNCEMENTS_S)

    def _tickle_all(self, connections: Iterable[Connection]) -> None:
        for each in connections:
            self._tickle(each, TICKLES_S)

    def _tickle(self, endpoints: Connection, pauses_s: tuple[float, ...]) -> None:
        socket = self._network.sockets.get(endpoints)
        if socket is None or not pauses_s:
            return
        if self.is_on_network and not (self.is_silent and self.has_address(socket.address)):
            if len(pauses_s) < len(TICKLES_S) and self.answers_arp(socket.address):
                self._network.announce(self, socket.address, is_first=False)
            self._network.transmit(socket)
            self._tickle_later(pauses_s[0], endpoints, pauses_s[1:])
        else:
            self._tickle_later(TICKLES_S[0], endpoints, pauses_s)

    def _tickle_later(self, seconds: float, endpoints: Connection, pauses_s: tuple[float, ...]) -> None:
        power_cuts = self._power_cuts

        def tickle() -> None:
            if self._power_cuts == power_cuts:
                self._tickle(endpoints, pauses_s)

        self._world.later(seconds, tickle)
