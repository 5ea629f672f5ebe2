# SPDX-License-Identifier: GPL-3.0-or-later
"""Asynchronous operations on this host's IP addresses, and the last known interface of each."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

from ctdbpy.core.effects import (
    AnnounceAddress,
    HoldAnswers,
    PartFromClients,
    PutAddress,
    RemoveAddress,
    SilenceAddresses,
    StopAnnouncing,
)
from ctdbpy.core.failover.table import Entry
from ctdbpy.core.inputs import AddressDone, HostSeen
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.wire.structures import Connection, SockAddr

_NOWHERE: Final[frozenset[str]] = frozenset()
#: Placeholder for the address in an operation on all addresses.
_ALL: Final = ""


class AddressOperations:
    """Emits an effect for each operation, and returns a promise for its result.

    A promise resolves to an error text, or "". The daemon runs the operations on one address in order. With
    `configure addresses = false` other software manages the addresses: then every operation succeeds at once.
    """

    def __init__(self, state: State, runner: Runner) -> None:
        self._state = state
        self._runner = runner
        self._last_id = 0
        self._under_way: dict[int, Promise[str]] = {}
        #: By address: the number of operations that are not finished yet.
        self._busy: Counter[str] = Counter()
        #: By address: the interfaces of this host that carry it.
        self._carriers: Mapping[str, frozenset[str]] = {}

    # -- changing the host -------------------------------------------------------------------------

    def put(self, entry: Entry) -> Promise[str]:
        """Assign the address to the entry's interface, and remove it from any other."""
        deed_id, promise = self._begin(entry.address)
        if not promise.done:
            self._state.emit(PutAddress(deed_id, entry.address, entry.prefix, entry.interface))
        return promise

    def remove(self, entry: Entry) -> Promise[str]:
        """Remove the address from every interface and end its connections."""
        deed_id, promise = self._begin(entry.address)
        if not promise.done:
            self._state.emit(RemoveAddress(deed_id, entry.address, entry.prefix))
        return promise

    def hold_answers(self, entry: Entry, ports: tuple[int, ...]) -> Promise[str]:
        """Let servers finish the requests received on these ports, but hold their replies back.

        New connections to these ports are blocked.
        """
        deed_id, promise = self._begin(entry.address)
        if not promise.done:
            self._state.emit(HoldAnswers(deed_id, entry.address, ports))
        return promise

    def part(self, entry: Entry) -> Promise[str]:
        """Wait until the servers have closed their connections, then deliver the held replies."""
        deed_id, promise = self._begin(entry.address)
        if not promise.done:
            self._state.emit(PartFromClients(deed_id, entry.address))
        return promise

    def silence(self) -> Promise[str]:
        """Keep all addresses and their sockets, but let no packet in or out."""
        deed_id, promise = self._begin(_ALL)
        if not promise.done:
            self._state.emit(SilenceAddresses(deed_id))
        return promise

    def announce(self, entry: Entry, connections: tuple[Connection, ...]) -> None:
        """Announce on the network that this node has the address, and send tickles for these connections."""
        if self._is_real:
            self._state.emit(AnnounceAddress(entry.address, entry.interface, connections))

    def stop_announcing(self, entry: Entry) -> None:
        """Send no more announcements and tickles for the address."""
        if self._is_real:
            self._state.emit(StopAnnouncing(entry.address))

    def done(self, done: AddressDone) -> None:
        """Handle the result of an operation."""
        promise = self._under_way.get(done.deed_id)
        if promise is not None:
            promise.resolve(done.error)

    async def finish(self) -> None:
        """Wait until every operation started so far has succeeded or failed."""
        for promise in list(self._under_way.values()):
            await promise

    @property
    def _is_real(self) -> bool:
        return self._state.config.puts_addresses

    def _begin(self, address: str) -> tuple[int, Promise[str]]:
        promise: Promise[str] = Promise()
        self._last_id += 1
        if not self._is_real:
            promise.resolve("")
            return self._last_id, promise
        deed_id = self._last_id
        self._under_way[deed_id] = promise
        self._busy[address] += 1
        promise.when_done(lambda: self._end(deed_id, address))
        limit_s = float(max(self._state.tunables.takeover_timeout, 1))
        return deed_id, self._runner.limit(promise, limit_s, f"the host did not finish within {limit_s:g} s")

    def _end(self, deed_id: int, address: str) -> None:
        del self._under_way[deed_id]
        self._busy[address] -= 1
        if not self._busy[address]:
            del self._busy[address]

    # -- addresses on the host -----------------------------------------------------------------------

    def see(self, seen: HostSeen) -> None:
        """Record which interface of this host carries which address."""
        carriers: dict[str, set[str]] = {}
        for each in seen.addresses:
            carriers.setdefault(SockAddr.of(each.address).host, set()).add(each.interface)
        self._carriers = {address: frozenset(names) for address, names in carriers.items()}

    def carriers(self, address: str) -> frozenset[str]:
        """The interfaces that carried the address when the host last reported its addresses."""
        return self._carriers.get(address, _NOWHERE) if self._is_real else _NOWHERE

    @property
    def are_busy(self) -> bool:
        """True while any operation is unfinished."""
        return bool(self._busy)

    def is_busy(self, address: str) -> bool:
        """True while an operation on this address is pending. `interfaces_with` may then be stale."""
        return address in self._busy
