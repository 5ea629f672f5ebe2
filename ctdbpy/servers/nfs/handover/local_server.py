# SPDX-License-Identifier: GPL-3.0-or-later
"""Carries out the hand-over's jobs on this node's NFS server, and watches its process."""

from __future__ import annotations

import logging
import os
import select
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

from ctdbpy import syscalls
from ctdbpy.config.schema.storage import CEPHFS, driver_of
from ctdbpy.errors import CtdbpyError
from ctdbpy.host.ip import connections
from ctdbpy.host.ip.netlink import Netlink
from ctdbpy.net.rpc import oncrpc
from ctdbpy.runtime import commands, configured, log, service_control
from ctdbpy.runtime.connections import to_connection
from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs.client_names import owner_of
from ctdbpy.servers.nfs.handover import ceph_connections, dlm_waits, notices
from ctdbpy.servers.nfs.handover.client_watch import ClientWatch
from ctdbpy.servers.nfs.handover.core import effects, inputs
from ctdbpy.servers.nfs.handover.core.model import Holding, Reclaims, Traits, home_role
from ctdbpy.servers.nfs.handover.daemon_link import DaemonLink
from ctdbpy.servers.nfs.handover.lock_calls import LockCalls
from ctdbpy.servers.nfs.handover.unmounts import Unmounts
from ctdbpy.servers.nfs.local_state import is_forwarding
from ctdbpy.servers.nfs.servers.base import LOCALHOST
from ctdbpy.servers.nfs.servers.counters import ReclaimCounts, StateCounts
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.servers.nfs.servers.selection import configured_server
from ctdbpy.wire.addresses import Connection
from ctdbpy.wire.constants import NFS_DEFAULT_PORT

_log = logging.getLogger(__name__)

#: Nothing reports that a server has started.
_POLL_MS: Final = 200
_PING_TIMEOUT_S: Final = 0.5
_LOCK_MANAGER: Final = oncrpc.RpcService("the lock manager", oncrpc.LOCK_MANAGER, 4)
_EVICT_TIMEOUT_S: Final = 30.0
#: CephFS keeps the session of NFS-Ganesha for 300 s.
_RELEASE_TIMEOUT_S, _RELEASE_TIMEOUT_MAX_S = 360, 480
#: The lock manager's connections are sent again at this interval, for nodes that have started since.
_RESEND_S: Final = 5.0


class LocalServer:
    """Jobs of different queues may run at the same time. All raise CtdbpyError and OSError."""

    def __init__(self, node: Node, link: DaemonLink, post: Callable[[inputs.Input], None]) -> None:
        self._node = node
        self._link = link
        self._post = post
        self.clients = ClientWatch(node.daemon_socket.parent)
        self._lock = threading.RLock()
        self._grace_lock = threading.Lock()
        self._incarnation = ""
        #: The incarnation of a server that runs, but has not answered yet.
        self._starting = ""
        self._pidfd: int | None = None
        #: While reclaims are counted: the server's counters at the start, and the NLM calls.
        self._counts_before: ReclaimCounts | None = None
        self._lock_calls: LockCalls | None = None
        self._counts_v4 = False
        self._unmounts: Unmounts | None = None
        self._connections: set[Connection] = set()
        self._lock_connections: set[tuple[str, int]] = set()
        #: By public address: the clients' ends of the connections that this process has reset.
        self._reset: defaultdict[str, set[tuple[str, int]]] = defaultdict(set)
        self._resend_s = 0.0
        self.server = configured_server(node)
        self.nfs_port, self.lock_port, self.traits = NFS_DEFAULT_PORT, self.server.lock_port, Traits()
        self._address = LOCALHOST
        #: Why the configuration cannot be read, or "".
        self.problem = ""
        self.refresh()
        self._find()

    # -- the process -------------------------------------------------------------------------

    def refresh(self, *, is_new: bool = False) -> None:
        """Read options and configuration again, and post them with the server's incarnation."""
        with self._lock:
            if self._has_ended():
                self._incarnation = ""
            try:
                self._configure(is_new=is_new)
                self.problem = ""
            except (CtdbpyError, ValueError) as error:
                self.problem = str(error)
            self._post(inputs.ServerChanged(self._incarnation, self.traits))

    def watch(self) -> None:
        """Post each start and end of the server, for ever."""
        while True:
            if not self._incarnation or self._has_ended():
                self._find()
            poll = select.poll()
            if self._pidfd is not None:
                poll.register(self._pidfd, select.POLLIN)
            poll.poll(_POLL_MS if self._pidfd is None else None)

    def _find(self) -> None:
        with self._lock:
            self._incarnation = ""
            self._post(inputs.ServerChanged("", self.traits))
            if self._pidfd is not None:
                os.close(self._pidfd)
                self._pidfd = None
        with suppress(CtdbpyError, OSError):
            before = self._starting
            self._starting = self.server.incarnation() if isinstance(self.server, Ganesha) else ""
            if before and not self._starting:
                self._post(inputs.StartFailed(before))
            with suppress(oncrpc.RpcRefusedError):
                service = oncrpc.RpcService("nfs", oncrpc.NFS, 4, self.nfs_port)
                oncrpc.null(self._address, service, timeout_s=_PING_TIMEOUT_S)
            if incarnation := self.server.incarnation():
                with self._lock:
                    if isinstance(self.server, Ganesha):
                        self._pidfd = syscalls.pidfd_open(int(incarnation.split()[0]))
                    self._incarnation, self._starting, self._counts_before = incarnation, "", None
                    self.refresh(is_new=True)

    def _has_ended(self) -> bool:
        if self._pidfd is None:
            return bool(self._incarnation) and self.server.incarnation() != self._incarnation
        poll = select.poll()
        poll.register(self._pidfd, select.POLLIN)
        return bool(poll.poll(0))

    def _configure(self, *, is_new: bool) -> None:
        node = self._node
        self.traits = replace(self.traits, is_forwarding=is_forwarding(node))
        if is_new or not self._incarnation:
            # A running server keeps the settings and the release with which it has started.
            self.server = server = configured_server(node)
            profile = server.profile()
            self.nfs_port, self.lock_port, self._address = (
                profile.port,
                server.lock_port,
                profile.address or LOCALHOST,
            )
            self._link.send_nfs_port(self.nfs_port)
            if is_new and not self.traits.is_forwarding:  # Only forwarding needs a fixed port.
                with suppress(CtdbpyError):
                    port = oncrpc.port_of(self._address, _LOCK_MANAGER, "tcp", timeout_s=_PING_TIMEOUT_S)
                    self.lock_port = port or self.lock_port
            self.traits = replace(
                self.traits,
                has_online_grace=server.has_online_grace,
                releases_by_address=is_new and server.releases_by_address,
                hides_clients=server.has_online_grace
                and 4 in profile.versions
                and server.v4_clients() is None,
                grace_s=server.grace_s,
                lease_s=server.lease_s,
                expiry_s=server.expiry_s if is_new and isinstance(server, Ganesha) else server.lease_s,
            )
        timeout_s = node.option_int(
            "CTDB_NFS_RELEASE_TIMEOUT", _RELEASE_TIMEOUT_S, maximum=_RELEASE_TIMEOUT_MAX_S
        )
        self.traits = replace(self.traits, release_timeout_s=timeout_s)

    # -- jobs --------------------------------------------------------------------------------

    def begin_grace(self, clients: frozenset[str]) -> None:
        with self._grace_lock:
            self.server.begin_grace(clients)

    def admit(self, job: effects.Admit) -> None:
        if job.has_v3:
            self.server.repair_status_monitor()
        for address, clients in sorted(job.leftovers.items()):
            self.server.release_v4_clients(address, _owners(clients))
        self.server.unlist_v4_clients(job.awaited)
        self.begin_grace(job.clients)
        for address in job.roles:  # The reset was lost if this node was cut off or silent.
            if ends := self._reset.pop(address, None):
                notices.tickle(address, self.nfs_port, ends)
        if job.awaited and self._counts_before is None:
            self._counts_v4 = True
            with suppress(CtdbpyError):  # Without counters, the hand-over waits for its timeout.
                self._counts_before = self.server.count_reclaims()
        if job.has_v3 and self._lock_calls:
            self._lock_calls.expect_all_again()
        elif job.has_v3:
            with suppress(OSError):
                self._lock_calls = LockCalls(self.lock_port)

    def observe(self, job: effects.Observe) -> None:
        # Connections come after the list of clients, and counters last: a client appears in this order.
        v3, v4 = self.clients.v3_hosts(self.server), frozenset(self.server.v4_clients() or ())
        # After the list, so that each entry that an unmount has deleted comes with that unmount.
        unmounted = self._list_unmounts()
        idle_s, holdings = self._list_connections(), {}
        if job.with_holdings:
            with suppress(CtdbpyError, OSError):
                if job.closed:
                    with closing(Netlink(connections.FAMILY)) as netlink:
                        self._reset_nfs_clients(netlink, job.closed)
                holdings = {host: _holding(counts) for host, counts in self.server.v4_state_counts().items()}
        reclaims = self._reclaims(job)
        self._post(inputs.ClientsObserved(job.number, v4, idle_s, v3, reclaims, holdings, unmounted))

    def release(self, job: effects.Release) -> None:
        server = self.server
        try:
            for address, clients in sorted(job.v4.items()):
                if self._incarnation == job.server:
                    server.release_v4_clients(address, _owners(clients))
            if job.v3 and self._incarnation == job.server:
                server.drop_locks(self.clients.names_of(job.v3))
        except CtdbpyError as error:
            if not isinstance(server, Ganesha):
                raise
            if server.incarnation() == job.server:
                _log.error(
                    "%s; NFS-Ganesha is killed and restarted, because it must not keep the locks "
                    "that another node grants from now on",
                    error,
                )
                service_control.crash(server.daemon)
            self.refresh()
        with suppress(OSError):  # `admit` removes the entry of a client that returns, too.
            server.unlist_v4_clients(job.unlisted)

    def evict(self, job: effects.Evict) -> None:
        if (
            driver_of(configured.settings(self._node).storage_driver) == CEPHFS
            and self.server.has_online_grace
        ):
            # In a process of its own, because Ceph's libraries cannot be interrupted.
            argv = [sys.executable, "-P", "-m", "ctdbpy.services", "statd", "evict"]
            argv += [each.split()[0] for each in job.servers]
            result = commands.run(argv, timeout_s=_EVICT_TIMEOUT_S, title="the eviction of NFS-Ganesha")
            for line in result.output.splitlines():
                _log.log(log.NOTICE, "%s", line)

    def check_storage(self, job: effects.CheckStorage) -> None:
        """A stall shows only for NFS-Ganesha: on DLM, and with the FSAL CEPH if the kernel has tcp_diag.

        A lock request can also wait for rpc.statd on its way. It has to end while the old locks still exist.
        """
        stalled, waits_for_dlm = [], False
        if isinstance(self.server, Ganesha):
            if not job.blocked:
                self.server.wait_for_status_monitor()
            pid = int(job.server.split()[0])
            with suppress(OSError):
                waits_for_dlm = dlm_waits.is_stalled(pid)
            with suppress(OSError), closing(Netlink(connections.FAMILY)) as netlink:
                stalled = ceph_connections.stalled(netlink, pid)
                if job.blocked:
                    self._reset_clients(netlink, job.blocked)
                    ceph_connections.reconnect(netlink, stalled)
        self._post(inputs.StorageChecked(job.server, bool(stalled) or waits_for_dlm))

    def _reset_nfs_clients(self, netlink: Netlink, addresses: frozenset[str]) -> None:
        for each in connections.established_at(netlink, self.nfs_port):
            if (connection := to_connection(each)).dst.host in addresses:
                self._reset[connection.dst.host].add((connection.src.host, each.client_port))
                connections.destroy(netlink, [each])

    def _reset_clients(self, netlink: Netlink, blocked: effects.BlockPorts) -> None:
        self._reset_nfs_clients(netlink, blocked.nfs)
        for each in connections.established_at(netlink, self.lock_port):
            is_blocked = blocked.all_locks or to_connection(each).dst.host in blocked.locks
            if is_blocked and each.client != each.address:
                connections.destroy(netlink, [each])

    def _reclaims(self, job: effects.Observe) -> Reclaims:
        if not job.with_reclaims:
            if self._lock_calls:
                self._lock_calls.close()
            self._lock_calls, self._counts_before, self._counts_v4 = None, None, False
            return Reclaims()
        v3 = self._lock_calls.read() if self._lock_calls else Reclaims(is_unfinished=False)
        if not self._counts_v4:
            return v3
        with suppress(CtdbpyError):
            before, counts = self._counts_before, self.server.count_reclaims()
            if before is not None:
                is_unfinished = v3.is_unfinished or counts.unfinished > before.unfinished
                is_complete = not is_unfinished and counts.without_session == before.without_session
                has_own_unmounts = counts.unmounts != before.unmounts
                count = v3.count + counts.reclaims
                return Reclaims(count, is_unfinished, v3.callers, is_complete, has_own_unmounts)
        return Reclaims(v3.count, is_unfinished=True, callers=v3.callers)

    def _list_unmounts(self) -> dict[str, frozenset[str]]:
        """`ClientsObserved.unmounted`. Without packet sockets, only the server's list shows an unmount."""
        if self._unmounts and self._unmounts.port != self.nfs_port:
            self._unmounts.close()
            self._unmounts = None
        found: defaultdict[str, frozenset[str]] = defaultdict(frozenset)
        with suppress(OSError):
            self._unmounts = self._unmounts or Unmounts(self.nfs_port)
            for host, address in self._unmounts.read():
                found[self._role_at(address)] |= {host}
        return found

    def _role_at(self, address: str) -> str:
        return address if address in self._link.public else home_role(self._link.pnn)

    def _list_connections(self) -> dict[str, dict[str, float]]:
        """`ClientsObserved.idle_s`. The other nodes are told of new connections, for their tickles."""
        with closing(Netlink(connections.FAMILY)) as netlink:
            nfs, locks = (
                connections.established_at(netlink, port) for port in (self.nfs_port, self.lock_port)
            )
        link, public = self._link, set()
        idle_s: defaultdict[str, dict[str, float]] = defaultdict(dict)
        for each in nfs:
            connection = to_connection(each)
            if connection.dst.host in link.public:
                public.add(connection)
            hosts = idle_s[self._role_at(connection.dst.host)]
            hosts[connection.src.host] = min(each.idle_s, hosts.get(connection.src.host, each.idle_s))
        for connection in public - self._connections:
            link.send_connection(connection)
        self._connections = public
        ends = {
            (to_connection(each).src.host, each.client_port) for each in locks if each.client != each.address
        }
        if ends and (ends - self._lock_connections or time.monotonic() >= self._resend_s):
            self._lock_connections, self._resend_s = ends, time.monotonic() + _RESEND_S
            link.send_lock_connections(ends)
        return idle_s


def _owners(clients: frozenset[str]) -> list[str]:
    return sorted(filter(None, map(owner_of, clients)))


def _holding(counts: StateCounts) -> Holding:
    if counts.locks or counts.delegations:
        return "locks"
    return "opens" if counts.opens else "nothing"
