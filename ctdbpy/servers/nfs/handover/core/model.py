# SPDX-License-Identifier: GPL-3.0-or-later
"""The values that the nodes of a hand-over store and tell each other.

A *role* is a part of the clients' state that moves as a whole. Its name is one of:

    a public address   what clients hold through that address
    LOCK_NODE          all NFSv3 locks of a cluster with 61.nlm-forward
    `home_role`        what NFSv4 clients hold through a node's own addresses; it only follows a restart
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from ctdbpy.servers.nfs.client_names import host_of

LOCK_NODE: Final = "lock-node"
_HOME: Final = "node "

#: Of a connected node. "inactive": banned or stopped.
Health = Literal["healthy", "unhealthy", "inactive"]
#: "settling": just acquired after a wait. The file system may still be releasing the session's other locks.
#: "none": no export has a sentinel.
SentinelStatus = Literal["waiting", "settling", "held", "failed", "none"]
#: What a host has at a server by NFSv4. "locks": also delegations. "opens": only open files.
Holding = Literal["nothing", "opens", "locks"]


def home_role(pnn: int) -> str:
    """The role for the clients of a node's own addresses."""
    return f"{_HOME}{pnn}"


def is_home(role: str) -> bool:
    """Whether this is the `home_role` of a node."""
    return role.startswith(_HOME)


def is_address(role: str) -> bool:
    """Whether this role is a public address."""
    return role != LOCK_NODE and not is_home(role)


def host_of_client(client: str) -> str:
    """The host of an NFSv4 or NFSv3 client. A name that does not tell stands for itself."""
    return host_of(client) or client


def may_hold_locks(clients: Iterable[str], lock_free: Collection[str]) -> bool:
    """Whether any of these clients is not on one of the hosts that are known to hold no lock."""
    return any(host_of_client(client) not in lock_free for client in clients)


@dataclass(frozen=True, slots=True)
class Traits:
    """How this node's server is configured, and what it can do.

    has_online_grace: it can begin a grace period without a restart, which would drop all its locks.
    releases_by_address: it releases all that was taken at an address. Otherwise it releases clients by name.
    hides_clients: it serves NFSv4, but its list of clients cannot be read.
    expiry_s: it drops the state of an NFSv4 client at most this long after the client's last call.
    """

    is_forwarding: bool = False
    has_online_grace: bool = True
    releases_by_address: bool = True
    hides_clients: bool = False
    grace_s: float = 90.0
    lease_s: float = 60.0
    expiry_s: float = 180.0
    release_timeout_s: float = 360.0

    @property
    def client_timeout_s(self) -> float:
        """How long a client may stay away. An idle one calls once a lease, and may meet an outage then."""
        return max(1.5 * self.lease_s, 60.0)


@dataclass(frozen=True, slots=True)
class Record:
    """A role in the cluster's database: the server that took it last, and the clients that may have state.

    server: its incarnation. v4: by NFS-Ganesha's names. v3: the addresses of hosts with NFSv3 locks.
    """

    pnn: int = -1
    server: str = ""
    v4: frozenset[str] = frozenset()
    v3: frozenset[str] = frozenset()

    @property
    def has_clients(self) -> bool:
        return bool(self.v4 or self.v3)


@dataclass(frozen=True, slots=True)
class LockNode:
    """The node that runs the lock manager for all nodes.

    epoch: grows whenever clients have to reclaim. is_waiting: they must not be told yet.
    """

    pnn: int
    epoch: int
    is_waiting: bool = False


@dataclass(frozen=True, slots=True)
class Records:
    """The cluster's database. unplaced: by node, NFSv4 clients that release 0.3 has stored without a role."""

    roles: Mapping[str, Record] = field(default_factory=dict)
    lock_node: LockNode | None = None
    unplaced: Mapping[int, frozenset[str]] = field(default_factory=dict)

    def of(self, role: str) -> Record:
        """A role's record, or an empty one."""
        return self.roles.get(role, Record())

    @property
    def v4_clients(self) -> frozenset[str]:
        """All NFSv4 clients of the cluster."""
        return frozenset().union(*(each.v4 for each in self.roles.values()), *self.unplaced.values())


@dataclass(frozen=True, slots=True)
class Report:
    """What a node tells all others, after each change and once a second.

    serial: grows with each change of the fields other than `confirmed`.
    server: its server's incarnation; empty if none runs, or if a script is stopping it (is_stopping).
    serving, leaving, arriving: its roles. The server has the clients' state of the first two kinds. A role
    that leaves as planned also counts as served until the server has told what its clients hold.
    needs_grace: all nodes have to be in a grace period.
    lock_free: by role that is moving from or to this node, the hosts that hold no lock through it.
    cannot_take: the addresses that a lost remote node had last, and that this node may not have.
    epoch: that of the lock node to which it sends lock traffic.
    notified: the addresses from which it has told the NFSv3 clients of that epoch to reclaim.
    wants_notices: it is the lock node, and waits for that.
    has_late_requests: its server may hold locks that it has taken in the grace period; see `stalls`.
    confirmed: by node, the last serial that it has acted on: its grace period runs if one is needed.
    """

    serial: int = 0
    server: str = ""
    is_stopping: bool = False
    serving: frozenset[str] = frozenset()
    leaving: frozenset[str] = frozenset()
    arriving: frozenset[str] = frozenset()
    needs_grace: bool = False
    lock_free: Mapping[str, frozenset[str]] = field(default_factory=dict)
    cannot_take: frozenset[str] = frozenset()
    epoch: int = 0
    notified: frozenset[str] = frozenset()
    wants_notices: bool = False
    has_late_requests: bool = False
    confirmed: Mapping[int, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Reclaims:
    """What has happened since the server began to admit clients.

    count: changes with each reclaim. is_unfinished: a client has begun to reclaim and not finished, or the
    server does not tell. callers: the hosts that the lock manager has answered since the last observation.
    is_complete: each NFSv4 client that has come has sent RECLAIM_COMPLETE, which NFSv4.0 does not have.
    has_own_unmounts: a client that has come to this server may have unmounted.
    """

    count: int = 0
    is_unfinished: bool = True
    callers: frozenset[str] = frozenset()
    is_complete: bool = False
    has_own_unmounts: bool = True
