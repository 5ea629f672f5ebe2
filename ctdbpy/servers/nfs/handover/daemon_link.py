# SPDX-License-Identifier: GPL-3.0-or-later
"""The hand-over's connection to the daemon: the cluster's state, and the messages between nodes.

docs/internals/protocol.md lists the messages.
"""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, Final

from ctdbpy.client.connection import Connection, NoDaemon, TimeUp
from ctdbpy.servers.nfs.handover import database
from ctdbpy.servers.nfs.handover.core import inputs
from ctdbpy.servers.nfs.handover.core.model import Health, Report
from ctdbpy.servers.nfs.locking import nlm_forwarding
from ctdbpy.wire import addresses
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import BROADCAST_CONNECTED, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReqMessage
from ctdbpy.wire.profiles import Profiles
from ctdbpy.wire.srvids import (
    SRVID_NFS_PORT,
    SRVID_NFS_REQUESTS_HELD,
    SRVID_NFSD_RANGE,
    SRVID_RECONFIGURE,
    SRVID_SET_NODE_FLAGS,
)

#: The number 2 is reserved: releases 0.4 and 0.5 send it.
_SRVID_REPORT: Final = SRVID_NFSD_RANGE | 3
_SRVID_LOCK_CONNECTIONS: Final = SRVID_NFSD_RANGE | 4
_CLUSTER_SRVIDS: Final = (SRVID_RECONFIGURE, SRVID_SET_NODE_FLAGS)
_SRVIDS: Final = (
    database.SRVID_CHANGED,
    _SRVID_REPORT,
    _SRVID_LOCK_CONNECTIONS,
    SRVID_NFS_REQUESTS_HELD,
    *_CLUSTER_SRVIDS,
)
#: The daemon sends no message when a node is disconnected, or when a recovery begins.
_POLL_S: Final = 0.5
_TIMEOUT_S: Final = 3.0
#: A packet that is sent in part would garble the connection, so sending waits for a daemon that is paused.
_SEND_TIMEOUT_S: Final = 3600.0


class DaemonLink:
    """Raises ClientError if there is no daemon. on_change: the database or the cluster may have changed."""

    def __init__(
        self, socket: Path, post: Callable[[inputs.Input], None], on_change: Callable[[], None]
    ) -> None:
        self._post = post
        self._on_change = on_change
        self._receiver = Connection(socket, timeout_s=_TIMEOUT_S)
        self._asker, self._asker_lock = Connection(socket, timeout_s=_TIMEOUT_S), threading.Lock()
        self._sender = Connection(socket, timeout_s=_SEND_TIMEOUT_S)
        self._outbox = ThreadPoolExecutor(1)
        self._cluster: inputs.ClusterChanged | None = None
        #: The answer of `_routed`, and the facts for which it holds.
        self._known_routed: tuple[object, frozenset[int]] = (None, frozenset())
        self.pnn: int = self._receiver.pnn
        #: The nodes' own addresses, and the public addresses that this node may have.
        self.members: dict[int, str] = {}
        self.public: frozenset[str] = frozenset()
        #: The clients' ends of the connections that the last lock manager had.
        self.lock_connections: list[tuple[str, int]] = []
        for srvid in _SRVIDS:
            self._receiver.listen(srvid)
        self._publish(self._ask_cluster())

    def receive(self) -> None:
        """Post inputs until the daemon has ended."""
        due_s = 0.0
        while True:
            try:
                if time.monotonic() >= due_s:
                    due_s = time.monotonic() + _POLL_S
                    self.poll()
                message = self._receiver.message_to(*_SRVIDS, timeout_s=max(due_s - time.monotonic(), 0.01))
                if message and message.srvid in _CLUSTER_SRVIDS:
                    due_s = 0.0
                elif message:
                    with suppress(ValueError, TypeError, LookupError, AttributeError):
                        self._on_message(message)
            except NoDaemon:
                return

    def poll(self) -> None:
        """Post the cluster's state if it has changed. Raises NoDaemon."""
        with self._asker_lock:
            try:
                self._publish(self._ask_cluster())
            except TimeUp:
                if self._cluster:  # A node whose daemon hangs is out of service.
                    self._publish(replace(self._cluster, is_recovering=True))

    def send_report(self, report: Report) -> None:
        self._broadcast(_SRVID_REPORT, [self.pnn, asdict(report)])

    def send_lock_connections(self, clients: Collection[tuple[str, int]]) -> None:
        self._broadcast(_SRVID_LOCK_CONNECTIONS, sorted(clients))

    def send_connection(self, connection: addresses.Connection) -> None:
        """Tell all daemons of a connection to a public address, so that its next node sends a tickle."""
        self._outbox.submit(self._sender.tell, Control.TCP_ADD, connection, destnode=BROADCAST_CONNECTED)

    def send_nfs_port(self, port: int) -> None:
        """Tell this node's daemon at which port it has to hold requests before an address leaves."""
        self._outbox.submit(self._sender.message, self.pnn, SRVID_NFS_PORT, U32.pack(port))

    def _broadcast(self, srvid: int, value: object) -> None:
        data = json.dumps(value, default=sorted).encode()
        self._outbox.submit(self._sender.message, BROADCAST_CONNECTED, srvid, data)

    def _on_message(self, message: ReqMessage) -> None:
        if message.srvid == _SRVID_REPORT:
            pnn, fields = json.loads(message.data)
            if self._cluster and pnn not in self._cluster.nodes:
                self.poll()
            self._post(inputs.ReportReceived(int(pnn), decode_report(fields)))
        elif message.srvid == _SRVID_LOCK_CONNECTIONS:
            self.lock_connections = [(str(host), int(port)) for host, port in json.loads(message.data)]
        elif message.srvid == SRVID_NFS_REQUESTS_HELD:
            self._post(inputs.RequestsHeld(message.data.rstrip(b"\0").decode()))
        elif message.srvid == database.SRVID_CHANGED:
            self._on_change()

    def _ask_cluster(self) -> inputs.ClusterChanged:
        ask = self._asker.ask
        nodes = [each for each in ask(Control.GET_NODEMAP).nodes if not each.flags & NodeFlag.DELETED]
        ips = ask(Control.GET_PUBLIC_IPS).ips
        self.members = {each.pnn: str(each.address.host) for each in nodes}
        self.public = frozenset(each.address.host for each in ips)
        health = {each.pnn: _health(each.flags) for each in nodes if not each.flags & NodeFlag.DISCONNECTED}
        hosted = frozenset(each.address.host for each in ips if each.pnn == self.pnn)
        is_recovering = self._asker.control(Control.GET_RECMODE).status != 0
        sites = (self._asker.try_ask(Control.GET_NODE_NAMES) or Profiles()).entries
        remote, left_out = (frozenset(n.pnn for n in sites if n.get(key)) for key in ("remote", "left_out"))
        routed = self._routed({each.pnn: each.get("site") for each in sites}, frozenset(health))
        return inputs.ClusterChanged(health, hosted, self.public, is_recovering, remote, left_out, routed)

    def _routed(self, sites: Mapping[int, str], connected: frozenset[int]) -> frozenset[int]:
        """The nodes of other sites behind a router. A node that connects may have got its route only now."""
        own_site = sites.get(self.pnn, "")
        far = {pnn: each for pnn, each in self.members.items() if sites.get(pnn, "") != own_site}
        facts = (far, connected & far.keys())
        if facts != self._known_routed[0]:
            self._known_routed = (facts, nlm_forwarding.routed_nodes(far))
        return self._known_routed[1]

    def _publish(self, cluster: inputs.ClusterChanged) -> None:
        if cluster != self._cluster:
            self._cluster = cluster
            self._post(cluster)
            self._on_change()


def decode_report(fields: dict[str, Any]) -> Report:
    """A report from its JSON. Fields of later releases are ignored. Raises ValueError and TypeError."""
    known = {name: type(each)(fields.get(name, each)) for name, each in asdict(Report()).items()}
    known["confirmed"] = {int(pnn): int(serial) for pnn, serial in known["confirmed"].items()}
    known["lock_free"] = {role: frozenset(hosts) for role, hosts in known["lock_free"].items()}
    return Report(**known)


def _health(flags: NodeFlag) -> Health:
    if flags & NodeFlag.INACTIVE:
        return "inactive"
    return "unhealthy" if flags else "healthy"
