# SPDX-License-Identifier: GPL-3.0-or-later
"""The hand-over's rules in nftables: the ports that are blocked, and the route of lock traffic.

A client that came too early would be refused its own locks. So at a blocked port its connection is reset, and
its attempts to connect get no answer. It repeats them, as it does for a server that boots.
"""

from __future__ import annotations

import logging
import threading
from typing import Final

from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.host.ip import nftables
from ctdbpy.services.nfs.handover.core.effects import BlockPorts, RouteLocks
from ctdbpy.services.nfs.handover.daemon_link import DaemonLink
from ctdbpy.services.nfs.handover.local_server import LocalServer
from ctdbpy.services.nfs.locking import nlm_forwarding
from ctdbpy.services.nfs.locking.forwarding.routes import RouteWatch
from ctdbpy.services.nfs.locking.forwarding.routing import PROBE_CLIENTS, LockRouting
from ctdbpy.services.runtime import addresses, commands, log
from ctdbpy.services.runtime.event import ScriptEvent

_log = logging.getLogger(__name__)

TABLE: Final = "inet ctdb_nfs_handover"


class Firewall:
    """Remembers the last jobs, so that it can restore what other programs have removed."""

    def __init__(self, event: ScriptEvent, link: DaemonLink, local: LocalServer) -> None:
        self._event = event
        self._link = link
        self._local = local
        self._ports_lock, self._routing_lock = threading.RLock(), threading.RLock()
        self._blocked = BlockPorts()
        self._has_failed = False
        self._route: RouteLocks | None = None
        self._routes = RouteWatch()
        #: False after the event `shutdown` of 61.nlm-forward, which removes the rules.
        self.is_routing = True
        #: What is loaded.
        self.routing: LockRouting | None = None

    def block(self, job: BlockPorts) -> None:
        """Raises ServiceError."""
        with self._ports_lock:
            self._blocked, self._has_failed = job, True
            try:
                nftables.load(commands.run, rules(job, self._local.nfs_port, self._local.lock_port))
            except CtdbpyError as error:
                raise ServiceError(f"cannot keep NFS clients waiting during a hand-over: {error}") from None
            self._has_failed = False

    def route(self, job: RouteLocks) -> None:
        """Load the rules and routes of 61.nlm-forward, unless they are there. Raises CtdbpyError."""
        link, ports = self._link, (self._local.lock_port, self._local.server.status_port)
        with self._routing_lock:
            self._route = job
            if not self.is_routing:
                return
            public = tuple(sorted({*addresses.public_of_cluster(self._event), *link.public}))
            lock_node = job.lock_node if job.lock_node in link.members else None
            routing = LockRouting(link.pnn, link.members, lock_node, public, ports)
            before = self.routing if self.routing and nlm_forwarding.is_applied() else None
            if routing != before:
                self.routing = None
                nlm_forwarding.apply(routing, before)
                self.routing = routing
                _log.log(log.NOTICE, "%s", routing)
            elif nlm_forwarding.ensure_routes(routing, self._routes):
                _log.warning(
                    "another program has removed routing rules or routes of lock traffic; they are restored"
                )

    def close(self) -> None:
        """Wait for a running `block`, and let none of another thread begin."""
        self._ports_lock.acquire()

    def repair_ports(self) -> None:
        """Repeat the last `block` if it has failed, or if its rules are gone."""
        with self._ports_lock:
            if self._has_failed or (
                self._blocked != BlockPorts() and not nftables.has_table(commands.run, TABLE)
            ):
                self.block(self._blocked)

    def repair_routing(self) -> None:
        """Repeat the last `route`, with the nodes and public addresses of now."""
        with self._routing_lock:
            if not self._local.traits.is_forwarding:
                self._route, self.routing, self.is_routing = None, None, True
            elif self._route:
                self.route(self._route)


def rules(blocked: BlockPorts, nfs_port: int, lock_port: int) -> str:
    """The commands of nft that replace the table. This host's own calls and the forwarders' probes pass."""
    matches = [f"th dport {lock_port}"] * blocked.all_locks
    for hosts, port in ((blocked.nfs, nfs_port), (blocked.locks, lock_port)):
        for family, is_ipv6 in (("ip", False), ("ip6", True)):
            if chosen := sorted(each for each in hosts if (":" in each) == is_ipv6):
                matches.append(f"{family} daddr {{ {', '.join(chosen)} }} th dport {port}")
    if not matches:
        return nftables.delete_table(TABLE)
    jumps = "".join(f"meta l4proto {{ tcp, udp }} {each} jump blocked\n" for each in matches)
    return f"""{nftables.delete_table(TABLE)}table {TABLE} {{
        chain blocked {{
            iifname lo accept
            ip saddr {PROBE_CLIENTS[4]} accept
            ip6 saddr {PROBE_CLIENTS[6]} accept
            tcp flags & rst == rst accept
            tcp flags & syn == 0 reject with tcp reset
            drop
        }}
        chain input {{
            type filter hook input priority -10
            {jumps}
        }}
    }}\n"""
