# SPDX-License-Identifier: GPL-3.0-or-later
"""What clients and observers have seen in a soak. Times are those of `time.monotonic`.

Threads only append to the lists, and change only the entries that they have made.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final

#: A waiter's pause between two requests.
WAITER_RETRY_S: Final = 2.0


@dataclass(slots=True)
class Hold:
    """A client has got a lock or an exclusive open. It reads the file, and writes numbers that are unique.

    The client is certainly the holder from `granted_s`, when the answer arrived, to `confirmed_s`, when it
    sent the last write that succeeded. `found`: the number that it has read, 0 in an empty file.
    `unanswered`: a write that may or may not happen. `is_taken`: the server said that the lock is not the
    client's. `ended_s`: the client has decided to let go, or has got an error.
    """

    file: str
    address: str
    granted_s: float
    confirmed_s: float = 0.0
    found: int | None = None
    written: list[int] = field(default_factory=list)
    unanswered: int | None = None
    is_taken: bool = False
    ended_s: float = math.inf


@dataclass(frozen=True, slots=True)
class LockLoss:
    """An NFS client has lost a lock: a rival has got it (`is_stolen`), or a server has refused it.

    `address`: the holder's. `is_unnoticed`: after the theft, a server has accepted a write under that lock.
    """

    at_s: float
    text: str
    is_stolen: bool
    address: str = ""
    is_unnoticed: bool = False


@dataclass(slots=True)
class Wait:
    """An NFS client waits for a lock whose holder has freed it at `freed_s`. Nobody else wants that lock.

    `refusals_s`: the answers since then that it is still taken. `ended_s`: the grant, or an error.
    """

    client: str
    freed_s: float
    refusals_s: list[float] = field(default_factory=list)
    ended_s: float | None = None


@dataclass(frozen=True, slots=True)
class ReadBack:
    """The records or commits that were acknowledged before a read, and those that it has found at `place`."""

    at_s: float
    subject: str
    place: str
    acknowledged: frozenset[str]
    found: frozenset[str]


@dataclass(frozen=True, slots=True)
class ArpRound:
    """The hosts that have answered one ARP request."""

    at_s: float
    address: str
    hosts: tuple[str, ...]


class Level(IntEnum):
    """The exit codes of `ctdbctl status --check`."""

    OK = 0
    WARNING = 1
    ERROR = 2


@dataclass(frozen=True, slots=True)
class Verdict:
    """What a node has said of the cluster, with a line of `text` for each problem.

    `unusable`: addresses at which a new client failed right after.
    """

    began_s: float
    ended_s: float
    host: str
    level: Level
    text: str
    unusable: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Size:
    """A node while the cluster is whole. `started_s` tells the lives of its daemon apart.

    descriptors: those of the daemon, without its connections to running smbd processes.
    """

    at_s: float
    host: str
    started_s: float
    memory_kb: int
    descriptors: int
    processes: int
    databases: int
    databases_kb: int


@dataclass(frozen=True, slots=True)
class Crash:
    """An end of a daemon that the soak has not asked for, or a traceback."""

    at_s: float
    host: str
    text: str


@dataclass(frozen=True, slots=True)
class Failover:
    """How long the failover for one node's `fault` has taken, without and beside a `standing` one of all.

    A time is None if there was no failover. `moved`: the addresses that the standing fault alone has moved.
    """

    at_s: float
    fault: str
    standing: str
    moved: tuple[str, ...]
    usual_s: float | None
    beside_s: float | None

    def __str__(self) -> str:
        usual, beside = (
            "never" if each is None else f"{each:.1f} s" for each in (self.usual_s, self.beside_s)
        )
        return f"{self.fault}: {usual}, and beside {self.standing} {beside}"


@dataclass(slots=True)
class Absence:
    """One of two nodes, `host`, was out of the other's reach. `holders`: by address, its hosts before that.

    `unfenced_s`: until then a fence was due, and had not happened. `stale_s`: by then the other node had
    served and committed alone. Each is None if that was never so.
    """

    began_s: float
    host: str
    holders: dict[str, tuple[str, ...]]
    ended_s: float = math.inf
    unfenced_s: float | None = None
    stale_s: float | None = None


@dataclass(slots=True)
class Resumption:
    """From `at_s` on, one of two nodes was allowed to serve alone. `wait_s`: None if it never did."""

    at_s: float
    after: str
    wait_s: float | None = None


@dataclass(frozen=True, slots=True)
class Attempt:
    """A user of the domain has tried to write. `changed_s`: when the controller has last changed the user.

    `is_due`: by the controller's groups. `is_allowed`: None if there was no answer about access.
    """

    at_s: float
    changed_s: float
    protocol: str
    what: str
    is_due: bool
    is_allowed: bool | None


@dataclass(slots=True)
class Revocation:
    """A right is revoked from the return of that command to the start of the one that grants it again."""

    right: str
    began_s: float
    ended_s: float = math.inf


@dataclass(frozen=True, slots=True)
class Use:
    """A client has written with a right. It has sent its request after `began_s`."""

    right: str
    address: str
    began_s: float
    ended_s: float


@dataclass(slots=True)
class Burst:
    """A burst: from its first fault, to the end of its last one, to a cluster that is whole again."""

    number: int
    began_s: float
    healed_s: float | None = None
    whole_s: float | None = None
    faults: list[str] = field(default_factory=list)
    faults_at_recoveries: int = 0
    #: The nodes whose clients have to keep their sessions.
    undisturbed: list[str] = field(default_factory=list)
    #: An event pauses the storage for longer than an iSCSI initiator waits for a command.
    stalls_storage: bool = False
    #: By node: the addresses whose SMB clients it kept when the burst began.
    backends: dict[str, list[str]] = field(default_factory=dict)
    #: All nodes work, and only the WAN link fails.
    hits_only_wan: bool = False
    #: The remote site is promoted.
    loses_main_site: bool = False


@dataclass(slots=True)
class History:
    """All that the checkers need.

    `progress`: by client, when its requests succeeded. `writers`: by address, the name of its writer.
    `read_backs`: those of the latest burst. `stops_late_writes`: fencing or the file system keeps a lost node
    from writing. `remote_address`: that of the remote site. `main_clients`: those that need nothing of it.
    """

    stops_late_writes: bool = True
    remote_address: str = ""
    main_clients: list[str] = field(default_factory=list)
    bursts: list[Burst] = field(default_factory=list)
    recoveries_s: list[float] = field(default_factory=list)
    #: For each rebuild of locking.tdb: why it was a full one, or "".
    rebuilds: list[str] = field(default_factory=list)
    writers: dict[str, str] = field(default_factory=dict)
    progress: dict[str, list[float]] = field(default_factory=dict)
    errors: list[tuple[float, str, str]] = field(default_factory=list)
    holds: list[Hold] = field(default_factory=list)
    lock_losses: list[LockLoss] = field(default_factory=list)
    waits: list[Wait] = field(default_factory=list)
    read_backs: list[ReadBack] = field(default_factory=list)
    arp_rounds: list[ArpRound] = field(default_factory=list)
    failovers: list[Failover] = field(default_factory=list)
    absences: list[Absence] = field(default_factory=list)
    resumptions: list[Resumption] = field(default_factory=list)
    attempts: list[Attempt] = field(default_factory=list)
    domain_changes: list[str] = field(default_factory=list)
    #: When each outage of the domain controller has begun, and when each has ended.
    controller_losses_s: list[float] = field(default_factory=list)
    controller_returns_s: list[float] = field(default_factory=list)
    #: When each round of planned moves between two bursts has begun, and when all clients worked again.
    planned_moves: list[tuple[float, float]] = field(default_factory=list)
    revocations: list[Revocation] = field(default_factory=list)
    uses: list[Use] = field(default_factory=list)
    #: How often the clients of those rights were refused.
    refusals: int = 0
    verdicts: list[Verdict] = field(default_factory=list)
    sizes: list[Size] = field(default_factory=list)
    crashes: list[Crash] = field(default_factory=list)
