# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds values that are well-formed, but endanger the service: alone, together, or on this host.

A new cluster file with such an error is refused. Files that a node has already still load, because an
earlier release may have accepted them: the daemon starts, and reports the error.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from ipaddress import ip_address
from typing import Final

from ctdbpy.config.cluster_settings import tunables_for
from ctdbpy.config.configuration import Configuration
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.schema.cluster_file import ClusterAddress, ClusterFile
from ctdbpy.config.schema.public_addresses import ConfiguredAddress
from ctdbpy.config.validation.fence_devices import missing_programs, shared_devices, unsupported_devices

#: No network of clients is larger. A shorter prefix has lost a digit, and its route hides other networks.
PREFIX_MIN: Final = 8


def file_errors(file: ClusterFile) -> list[str]:
    """The errors that can be found in a cluster file on any host."""
    conflicts = (tunables_for(file, node).conflict() for node in file.nodes if not node.deleted)
    return [
        *file.below_minimum,
        *(f"{file.source}: {text}" for text in dict.fromkeys(conflicts) if text),
        *_short_prefixes(file.addresses, file.source),
        *_loopback_nodes(file),
        *shared_devices(file),
        *unsupported_devices(file),
    ]


def configuration_errors(configuration: Configuration) -> list[str]:
    """The errors in a node's configuration, and the programs that this host lacks for it."""
    if (file := configuration.cluster) is not None:
        return [*file_errors(file), *missing_programs(file, configuration.settings.node_address)]
    found = list(_short_prefixes(configuration.public_addresses, configuration.public_addresses_source))
    if conflict := configuration.tunables.conflict():
        found.append(f"{configuration.paths.tunables}: {conflict}")
    return found


def static_address_conflicts(configuration: Configuration, public: Collection[str]) -> list[str]:
    """An error for each public address that is an address of this host itself.

    public: The addresses that the cluster may have put on this host.
    """
    settings, file = configuration.settings, configuration.cluster
    if configuration.paths.test_mode or settings.failover_disabled or not settings.puts_addresses:
        return []
    # Addresses for other nodes count, too: two hosts would answer for them.
    configured = configuration.public_addresses if file is None else file.addresses
    return [
        f"{configuration.public_addresses_source}:{each.line}: '{each.address}' is an address of this host "
        "itself, which would lose it; choose another public address, or remove this one from the host first"
        for each in configured
        if each.address not in public and is_local_address(each.address)
    ]


def _loopback_nodes(file: ClusterFile) -> Iterator[str]:
    nodes = [each for each in file.nodes if not each.deleted]
    on_loopback = [each for each in nodes if ip_address(each.address).is_loopback]
    if on_loopback and on_loopback != nodes:
        yield (
            f"{file.source}:{on_loopback[0].line}: other hosts cannot reach '{on_loopback[0].address}'; "
            "on a single server, 'ctdbctl serve --address' or 'ctdbctl node add' replaces it"
        )


def _short_prefixes(addresses: Iterable[ConfiguredAddress | ClusterAddress], source: str) -> Iterator[str]:
    for each in addresses:
        if each.prefix < PREFIX_MIN:
            yield (
                f"{source}:{each.line}: the prefix of '{each.address}/{each.prefix}' is too short for a "
                f"network of clients; write that network's, such as /{64 if ':' in each.address else 24}"
            )
