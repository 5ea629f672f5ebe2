# SPDX-License-Identifier: GPL-3.0-or-later
"""Open files that this node's server still has, although their address has left.

NFS-Ganesha begins a grace period whenever it releases state, and the clients of this node's other roles would
have to wait for that. So mere open files are left to expire. The server has to release them earlier in two
cases. If their address returns, it would take each client for its old self, and refuse its reclaims. And a
request that the storage has delayed can still take a lock, of which its client never hears.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from ctdbpy.servers.nfs.client_names import host_of
from ctdbpy.servers.nfs.handover.core.model import Holding
from ctdbpy.servers.nfs.handover.core.state import State


@dataclass(slots=True)
class _Leftover:
    clients: frozenset[str]
    since_service_s: float
    has_lock: bool = False


class Leftovers:
    """By address."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._by_address: dict[str, _Leftover] = {}

    def __contains__(self, address: str) -> bool:
        return address in self._by_address

    @property
    def are_watched(self) -> bool:
        """Whether observations have to tell what hosts hold, because a delayed request may take a lock."""
        timeout_s = self._state.traits.client_timeout_s
        return any(each.clients and self._age_s(each) < timeout_s for each in self._by_address.values())

    def clients_at(self, addresses: Collection[str]) -> dict[str, frozenset[str]]:
        """The clients of those of these addresses that have leftovers."""
        return {address: each.clients for address, each in self._by_address.items() if address in addresses}

    def with_locks(self) -> dict[str, frozenset[str]]:
        """The same for the addresses whose leftovers have to be released now."""
        return {address: each.clients for address, each in self._by_address.items() if each.has_lock}

    def add(self, address: str, clients: Collection[str]) -> None:
        self._by_address[address] = _Leftover(frozenset(clients), self._state.service_s)

    def on_observed(self, holdings: Mapping[str, Holding]) -> None:
        traits = self._state.traits
        for address, each in list(self._by_address.items()):
            each.has_lock |= any(holdings.get(host_of(client)) == "locks" for client in each.clients)
            if self._age_s(each) > traits.expiry_s + traits.client_timeout_s:
                del self._by_address[address]

    def on_released(self, addresses: Collection[str]) -> None:
        for address in addresses:
            self._by_address.pop(address, None)

    def on_server_changed(self) -> None:
        self._by_address.clear()

    def _age_s(self, leftover: _Leftover) -> float:
        return self._state.service_s - leftover.since_service_s
