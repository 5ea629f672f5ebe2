# SPDX-License-Identifier: GPL-3.0-or-later
"""What the hand-over asks its process to do. Each `Job` is answered by `inputs.Finished`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from ctdbpy.servers.nfs.handover.core.model import LockNode, Record, Report


@dataclass(frozen=True, slots=True)
class BeginGrace:
    """Begin a grace period in which these NFSv4 clients may reclaim."""

    clients: frozenset[str]


@dataclass(frozen=True, slots=True)
class RenewGrace:
    """Restart the timer of the grace period."""


@dataclass(frozen=True, slots=True)
class Admit:
    """Get the server ready for the reclaims of these roles, and begin to count reclaims.

    clients: as for `BeginGrace`. awaited: those that the server must not list until they have come.
    leftovers: by address, the clients of its earlier stay, whose state the server has to release first.
    """

    roles: frozenset[str]
    clients: frozenset[str]
    awaited: frozenset[str]
    has_v3: bool
    leftovers: Mapping[str, frozenset[str]]


@dataclass(frozen=True, slots=True)
class Observe:
    """List the server's clients. `inputs.ClientsObserved` comes before the answer.

    with_reclaims: go on counting reclaims. with_holdings: ask the server what each host holds.
    closed: first reset the NFS connections at these addresses, so that no later answer reaches a client.
    """

    number: int
    with_reclaims: bool
    with_holdings: bool
    closed: frozenset[str]


@dataclass(frozen=True, slots=True)
class Release:
    """Have a server drop the state of these roles, or kill it if it does not.

    v4: clients by address. v3: hosts. unlisted: the NFSv4 clients that it must no longer list afterwards.
    """

    server: str
    roles: frozenset[str]
    v4: Mapping[str, frozenset[str]]
    v3: frozenset[str]
    unlisted: frozenset[str]


@dataclass(frozen=True, slots=True)
class Evict:
    """Have the file system end the sessions that these servers of this host have left behind."""

    servers: frozenset[str]


@dataclass(frozen=True, slots=True)
class BlockPorts:
    """Keep clients from exactly these ports: that of NFS and that of the lock manager, by address.

    all_locks: block the lock manager's port at all addresses.
    """

    nfs: frozenset[str] = frozenset()
    locks: frozenset[str] = frozenset()
    all_locks: bool = False


@dataclass(frozen=True, slots=True)
class CheckStorage:
    """Post `StorageChecked` for a server.

    blocked: first reset the clients' connections to these ports, so that no answer reaches them. Then have
    the server resend its stalled requests, if the storage can be reached.
    """

    server: str
    blocked: BlockPorts | None


@dataclass(frozen=True, slots=True)
class RouteLocks:
    """Send lock traffic to this node, or drop it. routed: as in `inputs.ClusterChanged`."""

    lock_node: int | None
    routed: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class Notify:
    """Tell NFSv3 clients to reclaim, from a public address. Ends when all have answered, or at a timeout.

    epoch: the lock node's, or 0 without one.
    """

    address: str
    hosts: frozenset[str]
    epoch: int


@dataclass(frozen=True, slots=True)
class Commit:
    """Change the database. `inputs.RecordsRead` comes before the answer.

    roles: the expected record and the new one; an empty one is deleted. lock_node: the same, but a new epoch
    may be raised to the time. A change is skipped if the database does not have what is expected.
    forgotten: the nodes whose unplaced clients are deleted.
    """

    roles: Mapping[str, tuple[Record, Record]]
    lock_node: tuple[LockNode | None, LockNode] | None = None
    forgotten: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class HoldSentinels:
    """Hold the sentinel locks of exactly these roles. The number changes when a role is taken again."""

    roles: frozenset[tuple[str, int]]


@dataclass(frozen=True, slots=True)
class Acknowledge:
    """Exactly these NFSv3 clients are recorded, so that rpc.statd need not delay their locks."""

    hosts: frozenset[str]


@dataclass(frozen=True, slots=True)
class Broadcast:
    """Send a report to all connected nodes."""

    report: Report


@dataclass(frozen=True, slots=True)
class Answer:
    """Let the event script that made a request go on."""

    request_id: int


@dataclass(frozen=True, slots=True)
class Log:
    """A line for the daemon's log."""

    text: str
    is_warning: bool = False


@dataclass(frozen=True, slots=True)
class Exit:
    """The daemon has ended, and all state is released."""


Job = (
    BeginGrace
    | RenewGrace
    | Admit
    | Observe
    | Release
    | CheckStorage
    | Evict
    | BlockPorts
    | RouteLocks
    | Notify
    | Commit
)
Effect = Job | HoldSentinels | Acknowledge | Broadcast | Answer | Log | Exit
