# SPDX-License-Identifier: GPL-3.0-or-later
"""Builds the cluster file of a new cluster from an administrator's answers and what its hosts report.

This module does no I/O. `host_facts` collects the reports.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Interface, IPv6Interface, ip_address
from typing import Any, Final

from ctdbpy.admin.configuration.interfaces import HostInterface, public_addresses
from ctdbpy.config.parsing.addresses import parse_address, why_not_an_address
from ctdbpy.config.schema.cluster_file import ClusterFile, ClusterNode, RawSetting
from ctdbpy.config.schema.storage import file_system_of
from ctdbpy.errors import ConfigError
from ctdbpy.wire.tunables import FAILBACK_WAITS

#: The file's name in messages about answers.
SOURCE: Final = "cluster.yaml"
#: The proposed cluster lock, relative to the mount point of the cluster file system.
DEFAULT_LOCK_PATH: Final = ".ctdb/lock"
_LETTER: Final = re.compile("[A-Za-z]")


@dataclass(frozen=True, slots=True)
class HostReport:
    """Facts about a host. They are sent between hosts as JSON.

    taken: why it cannot become a node of a new cluster, "" if it can. is_unfinished: an earlier run has
    written files there, but has not finished. wall_us: its clock. mounts: its cluster file systems.
    """

    name: str
    release: str
    samba: str
    wall_us: int
    interfaces: tuple[HostInterface, ...]
    mounts: tuple[str, ...] = ()
    taken: str = ""
    is_unfinished: bool = False

    def networks(self) -> list[tuple[HostInterface, IPv4Interface | IPv6Interface]]:
        return [(each, cidr) for each in self.interfaces for cidr in each.networks()]

    @classmethod
    def from_data(cls, data: Mapping[str, Any]) -> HostReport:
        """Build a report from its JSON data."""
        interfaces = tuple(
            HostInterface(each["name"], tuple(each["addresses"]), each["has_default"])
            for each in data["interfaces"]
        )
        return cls(**{**data, "interfaces": interfaces, "mounts": tuple(data["mounts"])})


@dataclass(frozen=True, slots=True)
class NewNode:
    """A node as the administrator gave it. Without a name, the host name is used."""

    address: str
    name: str = ""


@dataclass(frozen=True, slots=True)
class InitAnswers:
    """What an administrator decides. interfaces: for the public addresses; empty to detect them.

    lock: "" for none. quorum: "" for the default. pause_tolerance_s: None to leave it out of the file.
    second_addresses: one for each node, or none.
    """

    addresses: tuple[str, ...] = ()
    interfaces: tuple[str, ...] = ()
    lock: str = ""
    quorum: str = ""
    pause_tolerance_s: int | None = None
    storage_driver: str = ""
    arbiter: str = ""
    second_addresses: tuple[str, ...] = ()


# -- proposals ----------------------------------------------------------------------------------------


def private_addresses(report: HostReport) -> list[str]:
    """Addresses of a host that may be its private one, the likeliest first.

    A private network usually has no default route, and uses a private address range.
    """
    found = [(each, cidr.ip) for each, cidr in report.networks()]
    found.sort(key=lambda pair: (pair[0].has_default, not pair[1].is_private, pair[1].version))
    return [str(address) for _interface, address in found]


def neighbours(hosts: str, report: HostReport, own_address: str) -> list[str]:
    """Names in the text of /etc/hosts whose addresses are in this host's private network."""
    network = next((cidr.network for _, cidr in report.networks() if str(cidr.ip) == own_address), ())
    found: dict[str, str] = {}
    for line in hosts.splitlines():
        words = line.partition("#")[0].split()
        address = parse_address(words[0]) if len(words) > 1 else None
        if address not in (None, own_address) and ip_address(address or "") in network:
            found.setdefault(str(address), words[1])
    return list(found.values())


def propose_interface(reports: Sequence[HostReport], private: set[str]) -> str | None:
    """An interface that all hosts have, if possible one without a private address."""
    names = [
        (any(str(one.ip) in private for one in each.networks()), each.name)
        for each in reports[0].interfaces
        if each.name != "lo" and all(each.name in [one.name for one in other.interfaces] for other in reports)
    ]
    return min(names, key=lambda pair: pair[0])[1] if names else None


def propose_lock(reports: Iterable[HostReport]) -> str:
    """A lock file on a cluster file system that all hosts have mounted at the same place, "" without one."""
    mounts = [report.mounts for report in reports]
    common = [mount_point for mount_point in mounts[0] if all(mount_point in each for each in mounts)]
    return f"{common[0].rstrip('/')}/{DEFAULT_LOCK_PATH}" if common else ""


def propose_second_addresses(
    private: Sequence[str], reports: Sequence[HostReport], public: Iterable[str]
) -> Iterator[tuple[str, ...]]:
    """For each further subnet that all hosts are in, the address of each. public: these addresses move."""
    moving = {parse_address(each.partition("/")[0]) for each in public}
    hosts = [
        {
            cidr.network: str(cidr.ip)
            for interface, cidr in reversed(report.networks())
            if cidr.version == ip_address(own).version
            and str(cidr.ip) not in moving
            and all(str(each.ip) != own for each in interface.networks())
        }
        for own, report in zip(private, reports, strict=True)
    ]
    for network in reversed(hosts[0]):
        found = tuple(each[network] for each in hosts if network in each)
        # The bridges for containers and virtual machines have the same address on each host.
        if len(set(found)) == len(hosts):
            yield found


def missing_mounts(reports: Mapping[str, HostReport]) -> Iterator[str]:
    """A text for each cluster file system that only some hosts have mounted."""
    mount_points = dict.fromkeys(mount_point for report in reports.values() for mount_point in report.mounts)
    for mount_point in mount_points:
        without = [name for name, report in reports.items() if mount_point not in report.mounts]
        if without:
            yield f"'{mount_point}' is not mounted on {', '.join(without)}, but on the other hosts"


# -- the cluster file ------------------------------------------------------------------------------------


def strip_location(problem: str) -> str:
    """Remove file name and line from a message: the administrator has not seen the file yet."""
    return re.sub(rf"^(cannot \w+ the [\w ]+: )?{SOURCE}:\d+: ", "", problem)


def parse_node(text: str, resolved: str) -> NewNode:
    """Parse NAME=ADDRESS, ADDRESS or NAME. Raises ConfigError.

    resolved: The address of a name without one, "" if it is not known.
    """
    name, equals, host = text.rpartition("=")
    address = parse_address(host)
    if address is None and resolved:
        return NewNode(resolved, host)
    if address is None:
        why = (
            why_not_an_address(host)
            if equals or not _LETTER.search(host) or ":" in host
            else f"no address is known for this name; write {host}=ADDRESS"
        )
        raise ConfigError(f"cannot use node '{text}': {why}")
    return NewNode(address, name)


def driver_settings(driver: str) -> list[tuple[str, str]]:
    """The options of the cluster file for a storage driver, with their values; none for ""."""
    settings = [("storage driver", driver)] if driver else []
    file_system = file_system_of(driver.strip() or None)
    if file_system and file_system.evicts:
        settings.append(("fence by eviction", "yes"))
    return settings


def cluster_file(
    nodes: Sequence[NewNode],
    reports: Sequence[HostReport],
    answers: InitAnswers,
    settings: Sequence[RawSetting] = (),
) -> ClusterFile:
    """The cluster file for these nodes, with their hosts' reports in the same order. Raises ConfigError."""
    for words in ([node.address for node in nodes], [node.name for node in nodes if node.name]):
        if duplicate := next((word for word in words if words.count(word) > 1), ""):
            raise ConfigError(f"cannot use '{duplicate}' for two nodes: each has its own name and address")
    names = [node.name or report.name for node, report in zip(nodes, reports, strict=True)]
    members = tuple(
        # Two hosts may have the same host name. Such nodes have no name.
        ClusterNode(number, node.address, name if node.name or names.count(name) == 1 else "")
        for number, (node, name) in enumerate(zip(nodes, names, strict=True))
    )
    if answers.second_addresses:
        members = tuple(map(ClusterNode.with_second_address, members, answers.second_addresses))
    cluster_settings = (
        ("cluster lock", answers.lock),
        ("quorum", answers.quorum),
        ("arbiter", answers.arbiter),
        *driver_settings(answers.storage_driver),
    )
    tunables = [("NoIPFailback", FAILBACK_WAITS)]
    if answers.pause_tolerance_s is not None:
        tunables.insert(0, ("PauseTolerance", answers.pause_tolerance_s))
    return ClusterFile(
        SOURCE,
        members,
        tuple(
            public_addresses(
                members, [each.interfaces for each in reports], answers.addresses, answers.interfaces
            )
        ),
        (*(RawSetting("cluster", option, text) for option, text in cluster_settings if text), *settings),
        tunables=tuple(tunables),
    )
