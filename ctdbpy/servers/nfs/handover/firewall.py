# SPDX-License-Identifier: GPL-3.0-or-later
"""The hand-over's rules in nftables: the ports that are blocked, and the route of lock traffic.

A client that came too early would be refused its own locks. So at a blocked port its connection is reset, and
its attempts to connect get no answer. It repeats them, as it does for a server that boots.

A firewall may delete both tables at any time. They are loaded again at once, and until then XFRM policies
drop what the tables would have blocked or redirected (docs/decisions/039).
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.host.ip import netlink, nftables, table_watch, xfrm
from ctdbpy.host.ip.table_watch import RulesetEvents, Stamp
from ctdbpy.runtime import addresses, commands, log
from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs.handover import notices
from ctdbpy.servers.nfs.handover.core.effects import BlockPorts, RouteLocks
from ctdbpy.servers.nfs.handover.daemon_link import DaemonLink
from ctdbpy.servers.nfs.handover.local_server import LocalServer
from ctdbpy.servers.nfs.local_state import is_forwarding
from ctdbpy.servers.nfs.locking import nlm_forwarding
from ctdbpy.servers.nfs.locking.forwarding import routes
from ctdbpy.servers.nfs.locking.forwarding.routing import PROBE_CLIENTS, LockRouting
from ctdbpy.servers.nfs.locking.refusal import RefusingLockManager
from ctdbpy.waiting import readable

_log = logging.getLogger(__name__)

TABLE: Final = "inet ctdb_nfs_handover"

_POLICY_LIFETIME_S: Final = 60
#: Without any event, failed repairs are retried and due policies are renewed at this interval.
_INTERVAL_S: Final = 5.0
#: A network manager makes its changes in bursts, so routes are checked this long after the first one.
_ROUTES_DELAY_S: Final = 0.3
#: Routes cannot be added while the private interface is down. Only a longer failure fails the health check.
_ROUTES_TOLERANCE_S: Final = 30.0


class Firewall:
    """Remembers the last jobs, so that it can restore what other programs have removed."""

    def __init__(self, node: Node, link: DaemonLink, local: LocalServer) -> None:
        self._node = node
        self._link = link
        self._local = local
        self._ruleset_events = RulesetEvents()
        self._route_events = routes.open_events()

        self._ports_lock = threading.RLock()
        #: None until the first job: the rules of an earlier process have to stay.
        self._blocked: BlockPorts | None = None
        #: None if the last job has failed.
        self._ports_stamp: Stamp | None = None
        self._port_policies = _adopt_policies(xfrm.BLOCKED_PORTS_BIT)

        self._routing_lock = threading.RLock()
        self._route: RouteLocks | None = None
        self._routing_stamp: Stamp | None = None
        self._routing_policies = _adopt_policies(xfrm.LOCK_ROUTING_BIT)
        self._routes_failed_s: float | None = None
        self._refuser = RefusingLockManager()
        #: False after the event `shutdown` of 61.nlm-forward, which removes the rules.
        self.is_routing = True
        #: What is loaded.
        self.routing: LockRouting | None = None

    def block(self, job: BlockPorts) -> None:
        """Raises ServiceError."""
        nfs_port, lock_port = self._local.nfs_port, self._local.lock_port
        flows, stamp = _flows(job, nfs_port, lock_port), Stamp(TABLE)
        table = rules(job, nfs_port, lock_port)
        if flows:
            table += stamp.commands
        with self._ports_lock:
            self._blocked, self._ports_stamp = job, None
            # Ports open here first, so that a client finds them open as soon as the table says so.
            self._port_policies.replace(flows & self._port_policies.flows)
            try:
                nftables.load(commands.run, table)
            except CtdbpyError as error:
                raise ServiceError(f"cannot keep NFS clients waiting during a hand-over: {error}") from None
            self._port_policies.replace(flows)
            self._ports_stamp = stamp

    def route(self, job: RouteLocks) -> None:
        """Load the rules and routes of 61.nlm-forward, unless they are there. Raises CtdbpyError."""
        link, ports = self._link, self._lock_ports
        with self._routing_lock:
            self._route = job
            if not self.is_routing:
                return
            public = tuple(sorted({*addresses.public_of_cluster(self._node), *link.public}))
            lock_node = job.lock_node if job.lock_node in link.members else None
            routing = LockRouting(link.pnn, link.members, lock_node, public, ports, tuple(sorted(job.routed)))
            self._restore_routing_table()
            if routing == self.routing:
                return
            if routing.is_refusing:
                self._refuser.listen(routing.versions)
            before, self.routing = self.routing, None
            self._routing_stamp = nlm_forwarding.apply(routing, before)
            self._routing_policies.replace(
                flow for port in ports for flow in xfrm.flows_to_port(xfrm.ANY_ADDRESS, port)
            )
            self.routing, self._routes_failed_s = routing, None
            _log.log(log.NOTICE, "%s", routing)

    def reset_lock_clients(self, address: str) -> None:
        """Have the lock manager's clients at an address that has arrived connect again.

        Conntrack entries from its last stay would keep the rules from resetting them. The tickles are for
        clients that wait for an answer, which the lock node sends through the address's last node.
        """
        if self.routing is None:
            return
        port = self._local.lock_port
        try:
            nlm_forwarding.flush_conntrack([port], address)
        except CtdbpyError as error:
            _log.warning("NFSv3 clients of %s may wait a minute for their next lock: %s", address, error)
        notices.tickle(address, port, self._link.lock_connections)

    @property
    def _lock_ports(self) -> tuple[int, int]:
        return self._local.lock_port, self._local.server.status_port

    def close(self) -> None:
        """Wait for running changes, and let none of another thread begin."""
        self._ports_lock.acquire()
        self._routing_lock.acquire()

    # -- repairs -----------------------------------------------------------------------------

    def watch(self) -> None:
        """Undo what firewalls and network managers do, for ever. The health check reports lasting errors."""
        routes_due_s = math.inf
        while True:
            sources = list(self._ruleset_events.sockets)
            if routes_due_s == math.inf:
                sources.append(self._route_events)
            if self._route_events in readable(sources, min(_INTERVAL_S, routes_due_s - time.monotonic())):
                routes_due_s = time.monotonic() + _ROUTES_DELAY_S
            self._ruleset_events.drain()
            repairs: list[Callable[[], None]] = [self.repair_ports, self._restore_routing_table]
            if time.monotonic() >= routes_due_s:
                routes_due_s = math.inf
                netlink.drain(self._route_events)
                repairs.append(self._restore_routes)
            for repair in repairs:
                with suppress(CtdbpyError, OSError):
                    repair()

    def repair_ports(self) -> None:
        """Repeat the last `block` if it has failed, or if another program has changed its table."""
        with self._ports_lock:
            self._port_policies.renew()
            if self._blocked is not None and not self._has_port_rules():
                self.block(self._blocked)

    def repair_routing(self) -> None:
        """Repeat the last `route`, with the nodes and public addresses of now."""
        with self._routing_lock:
            if not self._local.traits.is_forwarding:
                self._route, self.routing, self.is_routing = None, None, True
                self._routing_policies.replace(())
            elif not self.is_routing:
                self.routing = None
                self._routing_policies.replace(())
            elif self._route:
                self.route(self._route)
                if self._routes_failed_s is not None:
                    self._restore_routes()

    def _has_port_rules(self) -> bool:
        if self._ports_stamp is None:
            return False
        if self._blocked == BlockPorts():
            return not table_watch.exists(TABLE)
        return self._ports_stamp.is_intact()

    def _restore_routing_table(self) -> None:
        with self._routing_lock:
            if not is_forwarding(self._node):
                # 60.nfs removes what the script had loaded before it was disabled.
                self.routing = None
                self._routing_policies.replace(())
                nlm_forwarding.remove_saved_copy(self._lock_ports)
                return
            self._routing_policies.renew()
            if self.routing and self._routing_stamp and not self._routing_stamp.is_intact():
                self._routing_stamp = nlm_forwarding.load_table(self.routing)
                _log.log(log.NOTICE, "restored the rules for lock traffic, which a firewall had changed")

    def _restore_routes(self) -> None:
        """Raises ServiceError if that has been failing for too long."""
        with self._routing_lock:
            try:
                if self.routing and nlm_forwarding.ensure_routes(self.routing):
                    _log.log(log.NOTICE, "restored the routes for lock traffic after a change of the network")
            except ServiceError:
                if self._routes_failed_s is None:
                    self._routes_failed_s = time.monotonic()
                if time.monotonic() > self._routes_failed_s + _ROUTES_TOLERANCE_S:
                    raise
            else:
                self._routes_failed_s = None


def remove() -> None:
    """Remove what only a running hand-over needs, whichever process has made it. Raises CtdbpyError."""
    for bit in (xfrm.BLOCKED_PORTS_BIT, xfrm.LOCK_ROUTING_BIT):
        _adopt_policies(bit).replace(())
    nftables.load(commands.run, nftables.delete_table(TABLE))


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
    exempt = f"meta mark set meta mark | {xfrm.BLOCKED_PORTS_BIT} accept"
    return f"""{nftables.delete_table(TABLE)}table {TABLE} {{
        chain blocked {{
            iifname lo {exempt}
            ip saddr {PROBE_CLIENTS[4]} {exempt}
            ip6 saddr {PROBE_CLIENTS[6]} {exempt}
            tcp flags & rst == rst {exempt}
            tcp flags & syn == 0 reject with tcp reset
            drop
        }}
        chain input {{
            type filter hook input priority -10
            {jumps}
        }}
    }}\n"""


def _flows(blocked: BlockPorts, nfs_port: int, lock_port: int) -> set[xfrm.Flow]:
    flows = set()
    for hosts, port in ((blocked.nfs, nfs_port), (blocked.locks, lock_port)):
        flows |= xfrm.flows_to_port((ip_address(each).packed for each in hosts), port)
    if blocked.all_locks:
        flows |= xfrm.flows_to_port(xfrm.ANY_ADDRESS, lock_port)
    return flows


def _adopt_policies(bit: int) -> xfrm.BlockPolicies:
    policies = xfrm.BlockPolicies(bit, _POLICY_LIFETIME_S, _log.warning)
    policies.adopt()
    return policies
