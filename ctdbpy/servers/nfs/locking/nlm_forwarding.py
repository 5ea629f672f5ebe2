# SPDX-License-Identifier: GPL-3.0-or-later
"""How a node treats lock traffic that arrives at its public addresses: it serves, forwards or drops it.

A forwarder sends this traffic to the lock node's own address and keeps the client's address as the source,
because the lock node's status monitor has to know the client, not the forwarder. By itself the lock node
would then answer the client directly, from an address that the client never contacted. So a forwarder writes
its number into the packets (DSCP). The lock node keeps the number as the connection's mark, and routes
packets with this mark back through the forwarder, which restores the addresses.

All rules are in one nftables table. It is replaced atomically, so there is no moment without rules.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address
from itertools import product
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ServiceError
from ctdbpy.host.ip import nftables, table_watch
from ctdbpy.host.ip.table_watch import Stamp
from ctdbpy.runtime import addresses, commands, state
from ctdbpy.servers.nfs.locking.forwarding import probe, routes, rules, sysctls, upgrade
from ctdbpy.servers.nfs.locking.forwarding.routing import NODES_MAX
from ctdbpy.servers.nfs.locking.forwarding.routing import LockRouting as LockRouting

#: What a router between two sites means for clients.
REFUSAL_NOTE: Final = "the remote site refuses NFSv3 locks; its clients can lock by NFSv4 and SMB"

_TIMEOUT_S: Final = 5.0
_PROTOCOLS: Final = ("tcp", "udp")


def apply(routing: LockRouting, before: LockRouting | None = None) -> Stamp:
    """Load the rules and routes, then flush the conntrack entries that they outdate. Raises ServiceError.

    before: what is applied now, if that is known.
    """
    if reason := why_not_between(routing.nodes):
        raise ServiceError(f"cannot forward lock traffic: {reason}")
    if not _record().exists():
        upgrade.take_over()
    routes.ensure(routing)
    return load_table(routing, before)


def load_table(routing: LockRouting, before: LockRouting | None = None) -> Stamp:
    """As `apply`, but leave the routes alone."""
    stamp = Stamp(rules.TABLE)
    _configure(routing, stamp)
    if before and replace(before, public=routing.public) == routing:
        for address in set(routing.public) - set(before.public):
            flush_conntrack(routing.ports, address)
    else:
        flush_conntrack(routing.ports)
    return stamp


def ensure_routes(routing: LockRouting) -> bool:
    """Follow changes of the host since `apply`, and leave connections alone. Raises ServiceError.

    Returns True if an address, a routing rule or a route was missing. Network managers may remove them.
    """
    _configure(routing)
    return routes.ensure(routing)


def check_path(routing: LockRouting) -> list[Condition]:
    """Probe the path to the lock node, and report each IP version that does not pass."""
    if routing.is_refusing:
        return [codes.NFS_LOCKS_REFUSED(lock_node=routing.lock_node)]
    if table_watch.has_elements(rules.TABLE, rules.DROPPED_SET):
        return [codes.NFS_LOCKS_NOT_FORWARDED(lock_node=routing.lock_node)]
    return [
        codes.NFS_LOCK_PATH_BLOCKED(version=version, lock_node=routing.lock_node)
        for version in probe.blocked_versions(routing)
    ]


def remove(ports: Sequence[int]) -> None:
    """Undo `apply`, so that this node's own server gets its lock traffic. Raises ServiceError."""
    if not _record().exists():
        if missing_package() or not table_watch.exists(rules.TABLE):
            return
        upgrade.take_over()
    # First, because only the table keeps the host from routing other traffic.
    sysctls.restore(state.read_dict(_record()).get("original", {}))
    routes.remove()
    nftables.load(commands.run, nftables.delete_table(rules.TABLE))
    flush_conntrack(ports)
    state.delete(_record())


def remove_saved_copy(ports: Sequence[int]) -> None:
    """Remove a table that a firewall has loaded from its files, and not `apply`. Raises ServiceError."""
    if table_watch.exists(rules.TABLE) and not _record().exists():
        remove(ports)


def shut_down(ports: Sequence[int]) -> None:
    """Undo `apply`, or drop lock traffic if a server here could still grant locks. Raises ServiceError."""
    if addresses.listeners(ports[0]):
        apply(LockRouting(0, {}, None, (), tuple(ports)))
    else:
        remove(ports)


def missing_package() -> str:
    """A package that has to be installed on this host for forwarding, or ""."""
    programs = {"nftables": "nft", "conntrack": "conntrack"}
    return next((package for package, program in programs.items() if not shutil.which(program)), "")


def why_not_on_host() -> str:
    """Why this host cannot forward lock traffic, or ""."""
    if package := missing_package():
        return f"{package} is not installed"
    return "" if sysctls.is_writable() else f"'{sysctls.ROOT}' is read-only"


def why_not_between(nodes: Mapping[int, str]) -> str:
    """Why lock traffic cannot be forwarded between the nodes with these own addresses, or ""."""
    if max(nodes, default=0) >= NODES_MAX:
        return f"there are more than {NODES_MAX} nodes"
    not_ipv4 = [address for address in nodes.values() if ip_address(address).version != 4]
    return f"node address '{not_ipv4[0]}' is not an IPv4 address" if not_ipv4 else ""


def why_not_on_link(nodes: Iterable[str]) -> str:
    """Why the nodes at these addresses cannot be gateways of this host, as forwarders are, or ""."""
    for address in nodes:
        with suppress(ServiceError):  # A node without any route is not in service.
            if routes.is_behind_router(address):
                return f"node address '{address}' is behind a router"
    return ""


def routed_nodes(others: Mapping[int, str]) -> frozenset[int]:
    """Those of these nodes, given with their addresses, that are behind a router or have no route."""
    found = set()
    for pnn, address in others.items():
        try:
            if routes.is_behind_router(address):
                found.add(pnn)
        except ServiceError:
            found.add(pnn)
    return frozenset(found)


def flush_conntrack(ports: Sequence[int], address: str = "") -> None:
    """Delete the conntrack entries for these ports, at one address or at all. Raises ServiceError.

    Otherwise the kernel would keep sending their packets where the old rules sent them. A client that repeats
    its call from the same port would ask a dead node forever.

    The kernel tracks a flushed connection again from its next packet. If that is an answer, the server
    counts as the connection's origin. So both directions are deleted.
    """
    for protocol, port, end in product(_PROTOCOLS, ports, ("dst", "src")):
        argv = ["conntrack", "-D", "-p", protocol, f"--orig-port-{end}", str(port)]
        if address:
            # Before NAT, an answer has the lock node's own address as its source.
            argv += ["--orig-dst" if end == "dst" else "--reply-dst", address]
        result = commands.run(argv, timeout_s=_TIMEOUT_S, check=False)
        # conntrack also fails if there was nothing to delete.
        if result.status != 0 and "0 flow entries" not in result.errors:
            raise ServiceError(f"cannot delete connections with '{' '.join(argv)}': {result.last_line}")


def _configure(routing: LockRouting, stamp: Stamp | None = None) -> None:
    """Load the rules, and only then change the kernel's settings: no other packet is routed in between.

    stamp: replace the whole table, and give it this stamp.
    """
    saved = state.read_dict(_record())
    missing = {} if routing.lock_node is None else sysctls.missing(routing.versions)
    original = saved.get("original", {}) | {name: sysctls.read(name) for name in missing}
    transit = sysctls.transit(original)
    chain = rules.transit_chain(transit)
    if stamp:
        nftables.load(commands.run, rules.table(routing, transit) + stamp.commands)
    elif chain != saved.get("transit"):
        nftables.load(commands.run, chain)
    if (record := {"original": original, "transit": chain}) != saved:
        state.write(_record(), record)
    for name, value in missing.items():
        sysctls.write(name, value)


def _record() -> Path:
    """The file with the original kernel settings. Like them, it outlasts the daemon, but not a reboot."""
    return Paths.from_environment(os.environ).socket.with_name("nlm-forward.json")
