# SPDX-License-Identifier: GPL-3.0-or-later
"""Forwards the packets of clients that other nodes keep.

Each node that knows an address loads the rules, whether it has the address or not. So the next node is ready
in any move or failover, and a client whose neighbour cache is outdated reaches its backend, too.

Source: docs/decisions/042.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from ctdbpy.core.effects import ForwardingRule, LogLevel, NotifyBackend, SendTickles
from ctdbpy.core.failover.addresses import LocalAddresses
from ctdbpy.core.failover.table import AddressEntry
from ctdbpy.core.messaging.routing import DISCONNECTED, TIMED_OUT, ControlRouter
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.forwarding import Forwarding, Forwardings, KeptAddress, KeptClients
from ctdbpy.wire.structures import SockAddr


@dataclass(frozen=True, slots=True)
class _Path:
    """This node's fixed address in a backend's network, and its interfaces there. The first one sends."""

    source: str
    interfaces: tuple[str, ...]


class Forwarder:
    """Keeps the list of each backend, and the host's rules in line with these lists.

    request_run(): asks for a takeover run, if this node leads.
    """

    def __init__(
        self,
        state: State,
        runner: Runner,
        routing: ControlRouter,
        addresses: LocalAddresses,
        request_run: Callable[[], None],
    ) -> None:
        self._state = state
        self._runner = runner
        self._routing = routing
        self._table = addresses.table
        self._operations = addresses.operations
        self._request_run = request_run
        #: By pnn, this node included: what the node keeps. None is empty.
        self.lists: dict[int, tuple[KeptAddress, ...]] = {}
        #: By a backend's fixed address. A path outlasts a restart of the network.
        self._paths: dict[str, _Path] = {}
        self._rules: tuple[ForwardingRule, ...] = ()
        #: The result of loading them.
        self._loaded: Promise[str] = Promise()
        self._loaded.resolve("")
        self._is_outdated = False
        self._table_changes = 0

    # -- the lists ------------------------------------------------------------------------------------

    async def on_list(self, pnn: int, kept: KeptClients) -> Forwardings:
        """FORWARD_CLIENTS: load the rules for a backend's clients, and say what becomes of them."""
        if self._is_gone(pnn):
            return Forwardings()
        self.store(pnn, kept.addresses)
        self.reconcile()
        error = await self._loaded
        return Forwardings(tuple(self._describe(kept.addresses, error)))

    def store(self, pnn: int, addresses: tuple[KeptAddress, ...]) -> None:
        """Replace what a node keeps."""
        before = self.lists.get(pnn, ())
        if addresses == before:
            return
        if addresses:
            self.lists[pnn] = addresses
        else:
            del self.lists[pnn]
        self._is_outdated = True
        if self._troubled(pnn, before) != self._troubled(pnn, addresses):
            self._request_run()

    def link_up(self, pnn: int) -> None:
        """A backend may have restarted, or have changed its list while the link was down."""
        if pnn in self.lists:
            self._runner.spawn("ask a backend", self._ask(pnn))

    def on_host_changed(self) -> None:
        """This host's interfaces or addresses have changed."""
        self._is_outdated = True

    async def _ask(self, pnn: int) -> None:
        reply = await self._routing.call(pnn, Control.GET_KEPT_CLIENTS)
        # A node that hangs still has its clients. They would be reset here if its rules were removed.
        while reply.error == TIMED_OUT and pnn in self.lists:
            reply = await self._routing.call(pnn, Control.GET_KEPT_CLIENTS)
        if reply.error == DISCONNECTED or pnn not in self._state.linked or pnn not in self.lists:
            return
        try:
            self.store(pnn, KeptClients.unpack(reply.data).addresses)
        except ProtocolError:  # It runs an older release now.
            self.store(pnn, ())

    def _troubled(self, pnn: int, addresses: tuple[KeptAddress, ...]) -> set[tuple[SockAddr, bool]]:
        """What the leader has to decide on: see `Destinations`."""
        is_unhealthy = self._state.nodes[pnn].flags & NodeFlag.UNHEALTHY
        return {(each.address, each.has_link) for each in addresses if is_unhealthy or not each.has_link}

    def _describe(self, addresses: tuple[KeptAddress, ...], load_error: str) -> Iterator[Forwarding]:
        for kept in addresses:
            entry = self._table.find(kept.address.host)
            if entry is None:
                continue
            is_holder = entry.is_assigned and not entry.is_releasing and not self._table.is_silent
            path = self._paths.get(kept.via.host)
            if path is None:
                error = f"it has no fixed address in the network of {entry.address}"
                yield Forwarding(kept.address, SockAddr(""), is_holder, error)
                continue
            if is_holder and kept.has_strays:
                self._operations.announce(entry, ())
            local = tuple(each for each in kept.clients if self._operations.interfaces_with(each.host))
            has_link = self._table.is_up(entry.interface)
            yield Forwarding(kept.address, SockAddr(path.source), is_holder, load_error, local, has_link)

    # -- the rules ------------------------------------------------------------------------------------

    def reconcile(self) -> None:
        """Forget backends that have left the cluster, and load the rules that have changed."""
        if not self.lists and not self._rules:
            return
        for pnn in [pnn for pnn in self.lists if self._is_gone(pnn)]:
            self._forget(pnn)
        if self._is_outdated or self._table_changes != self._table.changes:
            self._is_outdated, self._table_changes = False, self._table.changes
            self._update_paths()
            self._load(tuple(self._wanted_rules()))

    def _is_gone(self, pnn: int) -> bool:
        """True if the locks of a node's clients no longer count. Only a node with the newest map can tell."""
        state = self._state
        if pnn == state.pnn:
            return False
        if state.own.is_remote or pnn in state.sites.remote:
            return True
        is_current = not (state.is_recovering or state.lease.suspended)
        return is_current and pnn not in state.membership.lock_owners

    def _forget(self, pnn: int) -> None:
        for kept in self.lists[pnn]:
            if path := self._paths.get(kept.via.host):
                # A backend that is cut off would keep its locks in the file system for a minute.
                self._state.emit(NotifyBackend(kept.address.host, path.source, kept.via.host))
            if kept.address.host in self._table.local:
                text = f"stops forwarding {len(kept.clients)} clients of {kept.address}: node {pnn} has left"
                self._state.log(LogLevel.WARNING, text)
        self.store(pnn, ())

    def _foreign(self) -> Iterator[tuple[AddressEntry, KeptAddress]]:
        for pnn, addresses in sorted(self.lists.items()):
            for kept in addresses if pnn != self._state.pnn else ():
                if (entry := self._table.find(kept.address.host)) is not None:
                    yield entry, kept

    def _update_paths(self) -> None:
        paths = {}
        for via, entry in {kept.via.host: entry for entry, kept in self._foreign()}.items():
            if path := self._find_path(entry, via) or self._paths.get(via):
                paths[via] = path
        self._paths = paths

    def _find_path(self, entry: AddressEntry, via: str) -> _Path | None:
        fixed = self._operations.fixed_addresses_near(via, self._table.entries)
        if not fixed:
            return None
        fixed.sort(
            key=lambda each: (each.interface != entry.interface, each.interface not in entry.interfaces)
        )
        # Linux answers ARP on each of its interfaces in a network, so packets may arrive on any.
        return _Path(fixed[0].address, tuple(dict.fromkeys(each.interface for each in fixed)))

    def _wanted_rules(self) -> Iterator[ForwardingRule]:
        for entry, kept in self._foreign():
            path = self._paths.get(kept.via.host)
            own = entry.kept.hosts if entry.kept is not None else frozenset()
            clients = tuple(each.host for each in kept.clients if each.host not in own)
            if path is not None and clients:
                yield ForwardingRule(entry.address, kept.via.host, path.interfaces, clients)

    def _load(self, rules: tuple[ForwardingRule, ...]) -> None:
        if rules != self._rules:
            self._loaded = self._operations.forward(rules)
        forwarded: dict[str, set[str]] = {each.address: set() for each in (*self._rules, *rules)}
        for rule in rules:
            forwarded[rule.address].update(rule.clients)
        self._rules = rules
        for address, clients in forwarded.items():
            if (entry := self._table.find(address)) is not None:
                ended, entry.forwarded = entry.forwarded - clients, frozenset(clients)
                self._wake_clients(entry, ended)

    def _wake_clients(self, entry: AddressEntry, clients: frozenset[str]) -> None:
        """These clients reach this node from now on. If they have missed their reset, a tickle tells them."""
        if not entry.is_local or not clients:
            return
        ended = [each for each in entry.connections if each.src.host in clients and not entry.is_kept(each)]
        if not entry.is_assigned:
            entry.orphans.extend(ended)
        elif ended:
            self._state.emit(SendTickles(tuple(ended)))
            for each in ended:
                del entry.connections[each]
            self._table.unsent_connections.add(entry.address)
