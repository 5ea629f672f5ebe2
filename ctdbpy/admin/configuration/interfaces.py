# SPDX-License-Identifier: GPL-3.0-or-later
"""Chooses the hosts' interfaces for public addresses. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Interface, IPv6Interface, ip_address, ip_interface
from itertools import chain

from ctdbpy.config.parsing.addresses import parse_address
from ctdbpy.config.schema.cluster_file import ClusterAddress, ClusterNode
from ctdbpy.config.schema.public_addresses import parse_address_with_prefix
from ctdbpy.errors import ConfigError


@dataclass(frozen=True, slots=True)
class HostInterface:
    """An interface with its addresses, each with a prefix length. has_default: the default route uses it."""

    name: str
    addresses: tuple[str, ...]
    has_default: bool = False

    def networks(self) -> Iterator[IPv4Interface | IPv6Interface]:
        """Its addresses that other hosts can use."""
        for text in self.addresses:
            cidr = ip_interface(text)
            if not (cidr.ip.is_loopback or cidr.ip.is_link_local):
                yield cidr


def public_addresses(
    nodes: Sequence[ClusterNode],
    hosts: Sequence[Sequence[HostInterface]],
    texts: Iterable[str],
    named: tuple[str, ...],
) -> Iterator[ClusterAddress]:
    """The entries for these addresses, on the `named` interfaces or else on those that fit.

    hosts: the interfaces of each node. Raises ConfigError.
    """
    private = {node.address for node in nodes}
    for text in texts:
        address, prefix = _parse_public_address(text, hosts)
        by_interfaces: dict[tuple[str, ...], list[int]] = {}
        for node, host in zip(nodes, hosts, strict=True):
            interfaces = named or matching_interfaces(host, address, private)
            if not interfaces:
                known = ", ".join(each.name for each in host)
                raise ConfigError(
                    f"cannot choose an interface for '{address}': {node.name or node.address} has none in "
                    f"its network; name one of {known} with --interface"
                )
            by_interfaces.setdefault(interfaces, []).append(node.number)
        for interfaces, numbers in by_interfaces.items():
            members = None if len(by_interfaces) == 1 else frozenset(numbers)
            yield ClusterAddress(address, prefix, interfaces, members)


def matching_interfaces(
    host: Iterable[HostInterface], address: str, private: Iterable[str] = ()
) -> tuple[str, ...]:
    """The interface of a host that has an address in the network of a public address; empty without one.

    If there are several, one without a private address is used: clients should not use that network.
    """
    public_ip = ip_address(address.partition("/")[0])
    found = [
        (str(cidr.ip) in private, each.name)
        for each in host
        for cidr in each.networks()
        if cidr.ip.version == public_ip.version and public_ip in cidr.network
    ]
    return (min(found, key=lambda pair: pair[0])[1],) if found else ()


def _parse_public_address(text: str, hosts: Iterable[Sequence[HostInterface]]) -> tuple[str, int]:
    """Parse ADDRESS[/BITS]. The default prefix length is that of the hosts' network. Raises ConfigError."""
    address = parse_address(text)
    if address is not None:
        for each in chain.from_iterable(hosts):
            for cidr in each.networks():
                if ip_address(address) in cidr.network:
                    return address, cidr.network.prefixlen
    parsed = parse_address_with_prefix(text)
    if isinstance(parsed, str):
        raise ConfigError(f"cannot use public address '{text}': {parsed}")
    return parsed
