# SPDX-License-Identifier: GPL-3.0-or-later
"""Asynchronous operations on this host's IP addresses, and the last known interface of each."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Mapping
from ipaddress import ip_address, ip_network
from typing import Final

from ctdbpy.core import effects
from ctdbpy.core.failover.table import AddressEntry
from ctdbpy.core.inputs import AddressDone, HostAddress, InterfacesChanged
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.wire.structures import Connection, SockAddr

_NO_INTERFACES: Final[frozenset[str]] = frozenset()
#: Placeholder for the address in an operation on all addresses.
_ALL_ADDRESSES: Final = ""


class AddressOperations:
    """Emits an effect for each operation, and returns a promise for its result.

    A promise resolves to an error text, or "". The daemon runs the operations on one address in order. With
    `configure addresses = false` other software manages the addresses: then every operation succeeds at once.
    """

    def __init__(self, state: State, runner: Runner) -> None:
        self._state = state
        self._runner = runner
        self._last_id = 0
        self._pending: dict[int, Promise[str]] = {}
        #: By address: the number of operations that are not finished yet.
        self._busy: Counter[str] = Counter()
        #: By address: the interfaces of this host that carry it.
        self._interfaces: Mapping[str, frozenset[str]] = {}
        self._host_addresses: tuple[HostAddress, ...] = ()

    # -- changing the host -------------------------------------------------------------------------

    def assign(self, entry: AddressEntry) -> Promise[str]:
        """Assign the address to the entry's interface, and remove it from any other."""
        return self._start(
            entry.address,
            lambda op_id: effects.AddAddress(op_id, entry.address, entry.prefix, entry.interface),
        )

    def remove(self, entry: AddressEntry) -> Promise[str]:
        """Remove the address from every interface and end its connections."""
        return self._start(
            entry.address, lambda op_id: effects.RemoveAddress(op_id, entry.address, entry.prefix)
        )

    def probe(self, entry: AddressEntry, interface: str) -> Promise[str]:
        """Find out whether the interface would accept the address, which another node may have."""
        return self._start(
            _ALL_ADDRESSES, lambda op_id: effects.ProbeInterface(op_id, entry.address, interface)
        )

    def hold_requests(self, entry: AddressEntry, ports: tuple[int, ...]) -> Promise[str]:
        """Let no new request in at these ports, and wait until the earlier ones are answered."""
        return self._start(entry.address, lambda op_id: effects.HoldRequests(op_id, entry.address, ports))

    def wait_for_idle(self, entry: AddressEntry, ports: tuple[int, ...]) -> Promise[str]:
        """Wait until the clients at these ports are idle. The result is an error if one never is."""
        return self._start(
            entry.address, lambda op_id: effects.WaitForIdleClients(op_id, entry.address, ports)
        )

    def hold_replies(self, entry: AddressEntry, ports: tuple[int, ...]) -> Promise[str]:
        """Let servers finish the requests received on these ports, but hold their replies back.

        New connections to these ports are blocked.
        """
        return self._start(entry.address, lambda op_id: effects.HoldReplies(op_id, entry.address, ports))

    def drain(self, entry: AddressEntry) -> Promise[str]:
        """Wait until the servers have closed their connections, then deliver the held replies."""
        return self._start(entry.address, lambda op_id: effects.DrainConnections(op_id, entry.address))

    def keep(self, entry: AddressEntry) -> Promise[str]:
        """Take the address off its interface, and end all its connections but those of SMB clients."""
        assert entry.kept is not None
        via = entry.kept.via
        return self._start(entry.address, lambda op_id: effects.KeepClients(op_id, entry.address, via))

    def reset_clients(
        self, groups: tuple[effects.ClientGroup, ...], idle_since_s: float | None
    ) -> Promise[str]:
        """Reset those of these kept clients that have been idle since then; with None, all of them."""
        return self._start(_ALL_ADDRESSES, lambda op_id: effects.ResetClients(op_id, groups, idle_since_s))

    def forward(self, rules: tuple[effects.ForwardingRule, ...]) -> Promise[str]:
        """Replace the rules that forward the clients which other nodes keep."""
        return self._start(_ALL_ADDRESSES, lambda op_id: effects.ForwardClients(op_id, rules))

    def probe_path(self, address: str, via: str, client: str) -> Promise[str]:
        """Find out whether the host `via` forwards this client's packets to this host."""
        return self._start(_ALL_ADDRESSES, lambda op_id: effects.ProbePath(op_id, address, via, client))

    def silence(self) -> Promise[str]:
        """Keep all addresses and their sockets, but let no packet in or out."""
        return self._start(_ALL_ADDRESSES, lambda op_id: effects.SilenceAddresses(op_id))

    def announce(self, entry: AddressEntry, connections: tuple[Connection, ...]) -> None:
        """Announce on the network that this node has the address, and send tickles for these connections."""
        if self._manages_host:
            self._state.emit(effects.AnnounceAddress(entry.address, entry.interface, connections))

    def stop_announcing(self, entry: AddressEntry) -> None:
        """Send no more announcements and tickles for the address."""
        if self._manages_host:
            self._state.emit(effects.StopAnnouncing(entry.address))

    def on_done(self, done: AddressDone) -> None:
        """Handle the result of an operation."""
        promise = self._pending.get(done.operation_id)
        if promise is not None:
            promise.resolve(done.error)

    async def wait_for_pending(self) -> None:
        """Wait until every operation started so far has succeeded or failed."""
        for promise in list(self._pending.values()):
            await promise

    @property
    def _manages_host(self) -> bool:
        return self._state.config.manages_interfaces

    def _start(self, address: str, make_effect: Callable[[int], effects.Effect]) -> Promise[str]:
        promise: Promise[str] = Promise()
        self._last_id += 1
        if not self._manages_host:
            promise.resolve("")
            return promise
        operation_id = self._last_id
        self._pending[operation_id] = promise
        self._busy[address] += 1
        promise.when_done(lambda: self._end(operation_id, address))
        timeout_s = float(max(self._state.tunables.takeover_timeout, 1))
        self._state.emit(make_effect(operation_id))
        return self._runner.with_timeout(
            promise, timeout_s, f"the host did not finish within {timeout_s:g} s"
        )

    def _end(self, operation_id: int, address: str) -> None:
        del self._pending[operation_id]
        self._busy[address] -= 1
        if not self._busy[address]:
            del self._busy[address]

    # -- addresses on the host -----------------------------------------------------------------------

    def update_from_host(self, snapshot: InterfacesChanged) -> None:
        """Record which interface of this host carries which address."""
        self._host_addresses = snapshot.addresses
        interfaces: dict[str, set[str]] = {}
        for each in snapshot.addresses:
            interfaces.setdefault(SockAddr.of(each.address).host, set()).add(each.interface)
        self._interfaces = {address: frozenset(names) for address, names in interfaces.items()}

    def interfaces_with(self, address: str) -> frozenset[str]:
        """The interfaces that carried the address when the host last reported its addresses."""
        return self._interfaces.get(address, _NO_INTERFACES) if self._manages_host else _NO_INTERFACES

    def fixed_addresses_near(self, address: str, public: Container[str]) -> list[HostAddress]:
        """This host's addresses whose network contains `address`, except for the public ones."""
        wanted = ip_address(address)
        return [
            each
            for each in self._host_addresses
            if each.address not in public
            and each.interface != effects.LOOPBACK
            and wanted in ip_network((each.address, each.prefix), strict=False)
        ]

    @property
    def has_pending(self) -> bool:
        """True while any operation is unfinished."""
        return bool(self._busy)

    def is_busy(self, address: str) -> bool:
        """True while an operation on this address is pending. `interfaces_with` may then be stale."""
        return address in self._busy
