# SPDX-License-Identifier: GPL-3.0-or-later
"""What a node should do with lock traffic, and the numbers and addresses on which all nodes agree."""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Network, ip_address
from typing import Final

from ctdbpy.net.links.second_routes import ANSWERS_MARK

#: DSCP has six bits, and 0 means that the packet was not forwarded.
NODES_MAX: Final = 63
#: NAT cannot change the IP version. So each node gets a unique local address that ends in its IPv4 address.
NODES_NETWORK: Final = IPv6Network("fd6e:6c6d:4e4c:4d00::/96")
#: The client that a probe claims to be, by IP version. No host has these; RFC 7600 reserves the first.
PROBE_CLIENTS: Final = {4: "192.0.0.8", 6: "fd6e:6c6d:4e4c:4d01::8"}
#: The mark of a probe's socket. The marks of the forwarders follow it.
PROBE_MARK: Final = ANSWERS_MARK - 1
#: The mark of packets to the clients of the first public address. Those of the others follow it.
CLIENTS_MARK: Final = 0x4E4D_0000
#: A node asks with this TTL whether the lock node answers probes.
QUERY_TTL: Final = 1
#: A node that cannot forward lock calls refuses them at this port.
REFUSAL_PORT: Final = 598


@dataclass(frozen=True, slots=True)
class LockRouting:
    """What this node should do with lock traffic.

    nodes: each node's own address by pnn; empty while they are unknown.
    lock_node: the pnn of the lock node, or None if there is none.
    public: the addresses that clients may use.
    ports: those of the lock manager and of the status monitor, the same on every node.
    routed: the nodes of other sites that are behind a router. No lock traffic passes between them and this.
    """

    pnn: int
    nodes: dict[int, str]
    lock_node: int | None
    public: tuple[str, ...]
    ports: tuple[int, ...]
    routed: tuple[int, ...] = ()

    def __str__(self) -> str:
        if self.lock_node is None:
            return "lock traffic is dropped: there is no lock node"
        if self.lock_node == self.pnn:
            return "lock traffic is served by this node"
        if self.is_refusing:
            return f"NFSv3 locks are refused: the lock node, node {self.lock_node}, is behind a router"
        return f"lock traffic is forwarded to node {self.lock_node} at '{self.nodes[self.lock_node]}'"

    @property
    def is_refusing(self) -> bool:
        """Whether this node refuses locks, because the lock node could not answer through it."""
        return self.lock_node in self.routed

    @property
    def versions(self) -> tuple[int, ...]:
        """The IP versions that are set up. IPv6 is left alone unless a public address needs it."""
        return (4, 6) if self.public_of(6) else (4,)

    @property
    def peers(self) -> list[int]:
        """The other nodes that can forward to this one."""
        return [pnn for pnn in self.nodes if pnn != self.pnn and pnn not in self.routed]

    def public_of(self, version: int) -> list[str]:
        """The public addresses of an IP version."""
        return [address for address in self.public if ip_address(address).version == version]

    def clients_mark(self, address: str) -> int:
        """The mark of packets that will have this public address as their source."""
        return CLIENTS_MARK + self.public.index(address)

    def address(self, pnn: int, version: int) -> str:
        """A node's own address for lock traffic of an IP version."""
        return self.nodes[pnn] if version == 4 else str(NODES_NETWORK[int(IPv4Address(self.nodes[pnn]))])


def dscp(pnn: int) -> int:
    """What a forwarder writes into the packets that it forwards."""
    return pnn + 1


def mark(pnn: int) -> int:
    """The lock node's mark for the connections of a forwarder."""
    return ANSWERS_MARK + pnn
