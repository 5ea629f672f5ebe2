# SPDX-License-Identifier: GPL-3.0-or-later
"""What can happen to a node: the inputs of `Node.step`.

Names are past participles. Each input is complete: the core asks nothing back, except through
`ports.RecordEngine`, which answers at once.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum

from ctdbpy.conditions.condition import Condition
from ctdbpy.core.quorum import Quorum
from ctdbpy.wire.arbiter import VoteReply
from ctdbpy.wire.deletions import DeletionNotice
from ctdbpy.wire.link_security import LinkStates
from ctdbpy.wire.lock_holders import ContendedLock
from ctdbpy.wire.mtu import MtuFault
from ctdbpy.wire.packets import ReplyControl, ReqControl
from ctdbpy.wire.structures import Connection


@dataclass(frozen=True, slots=True)
class Started:
    """The daemon has opened its sockets and persistent databases: the node may begin."""


@dataclass(frozen=True, slots=True)
class TimeElapsed:
    """`Node.deadline_s` has been reached. An early one does no harm."""


@dataclass(frozen=True, slots=True)
class ClockSet:
    """The host's wall clock was set. It is now a step's time plus `wall_offset_s`."""

    wall_offset_s: float


@dataclass(frozen=True, slots=True)
class ClientConnected:
    """A local client has connected to the Unix socket. Its pid and uid come from the kernel.

    program: The program's name and the uid of the login that runs it, for logs.
    """

    client_id: int
    pid: int
    uid: int
    program: str = ""


@dataclass(frozen=True, slots=True)
class ClientGone:
    """A local client's connection has ended."""

    client_id: int
    reason: str


@dataclass(frozen=True, slots=True)
class ClientControlArrived:
    """A local client has sent a control, for this node or for others."""

    client_id: int
    control: ReqControl


@dataclass(frozen=True, slots=True)
class NodeControlArrived:
    """Another node (or this one, by broadcast) has sent a control to this node."""

    pnn: int
    control: ReqControl


@dataclass(frozen=True, slots=True)
class ReplyArrived:
    """Another node has answered a control of this node."""

    pnn: int
    reply: ReplyControl


@dataclass(frozen=True, slots=True)
class MessageArrived:
    """A message has arrived for a srvid that the core listens to (`effects.Listen`)."""

    pnn: int
    srvid: int
    data: bytes


@dataclass(frozen=True, slots=True)
class LinkUp:
    """The link to a node works in both directions."""

    pnn: int


@dataclass(frozen=True, slots=True)
class LinkDown:
    """The link to a node broke. `reason` names the error and its likely cause."""

    pnn: int
    reason: str


@dataclass(frozen=True, slots=True)
class LinkSecurityChanged:
    """The TLS state of a link, or the setting `link security`, has changed."""

    states: LinkStates


@dataclass(frozen=True, slots=True)
class KeepaliveArrived:
    """A node has sent a keepalive. version: (major << 16) | minor, or 0 if the node is too old to tell."""

    pnn: int
    version: int
    uptime_s: int


@dataclass(frozen=True, slots=True)
class JobAnswered:
    """A worker has sent a part of its answer (`last=False`), or has ended (`last=True`).

    status: 0 or a positive errno; `error` then says what failed.
    data: depends on the kind of job (see `effects.JobKind`).
    """

    job_id: int
    last: bool
    status: int
    data: bytes
    error: str


@dataclass(frozen=True, slots=True)
class WorkProgressed:
    """Work takes long, but its process runs or waits for a CPU.

    by_worker: a worker with a job on a frozen database. Otherwise a script of another event than `monitor`.
    """

    by_worker: bool


@dataclass(frozen=True, slots=True)
class LockHolderProgressed:
    """A process that a freeze waits for runs, or waits for a CPU."""


@dataclass(frozen=True, slots=True)
class SessionLost:
    """The worker that kept a database frozen has died, so the database is not frozen any more.

    Jobs of this session without an answer get their `JobAnswered`, with an error, before this input.
    """

    session: int
    db_id: int
    reason: str


@dataclass(frozen=True, slots=True)
class TraverseEnded:
    """The engine has delivered the last record of a node's part of a traverse that was started here."""

    pnn: int
    traverse_id: int


@dataclass(frozen=True, slots=True)
class ClientBehind:
    """Too much data waits to be read by a client (`behind`), or the client has caught up."""

    client_id: int
    behind: bool


@dataclass(frozen=True, slots=True)
class RevokeRequested:
    """A record has to be written while the nodes in `nodes` have read-only copies of it.

    The core makes every node store `buffer` (a rec_buffer), which replaces the copies (UPDATE_RECORD). Then
    it tells the engine (`ports.RecordEngine.revoked`).
    """

    db_id: int
    key: bytes
    buffer: bytes
    nodes: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class NodesFileEntry:
    """One line of the nodes file. Its position is the pnn; a commented line is a deleted node.

    name: What administrators call the node, "" if it has no name.
    site: Where it is, "" in a cluster at one place. is_remote: That is not the main site of the files.
    """

    pnn: int
    address: str
    deleted: bool = False
    name: str = ""
    site: str = ""
    is_remote: bool = False


@dataclass(frozen=True, slots=True)
class NodesRead:
    """The nodes file was read (`effects.ReadNodes`). If that failed, `error` says why and `nodes` is empty.

    quorum: The quorum that the settings ask for with these nodes. None: no change.
    has_fence_devices: Whether there are fence devices. None: no change.
    arbiter: The arbiter's address in the settings, "" if they have none.
    """

    read_id: int
    nodes: tuple[NodesFileEntry, ...]
    error: str = ""
    quorum: Quorum | None = None
    has_fence_devices: bool | None = None
    arbiter: str = ""


@dataclass(frozen=True, slots=True)
class ArbiterAnswered:
    """The arbiter has replied to an `effects.AskArbiter`. Without a reply, `error` says what has failed."""

    reply: VoteReply | None
    error: str = ""


@dataclass(frozen=True, slots=True)
class PendingFencesStored:
    """The write of `effects.StorePendingFences` has ended. If it failed, `error` says why."""

    error: str = ""


@dataclass(frozen=True, slots=True)
class QuorumConfigStored:
    """A quorum config is on disk (`effects.StoreQuorumConfig`). If writing failed, `error` says why."""

    request_id: int
    error: str = ""


@dataclass(frozen=True, slots=True)
class HistoryStored:
    """The history file is on disk (`effects.StoreHistory`). If writing failed, `error` says why."""

    request_id: int
    error: str = ""


@dataclass(frozen=True, slots=True)
class KeptCopiesListed:
    """The paths of the kept copies that are not dismissed (`effects.ListKeptCopies`)."""

    list_id: int
    paths: tuple[str, ...] = ()
    error: str = ""


@dataclass(frozen=True, slots=True)
class SpaceMeasured:
    """The free bytes for each directory of databases, 0 if it cannot be written (`effects.MeasureSpace`)."""

    free_bytes: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class KeysRead:
    """The ids of the cluster keys that this node has now. `error`: what is wrong with the key file, or ""."""

    ids: tuple[str, ...]
    error: str = ""


@dataclass(frozen=True, slots=True)
class KeysExported:
    """The key file for another node (`effects.ExportKeys`), or why the node does not get it."""

    request_id: int
    text: bytes = field(default=b"", repr=False)
    error: str = ""


@dataclass(frozen=True, slots=True)
class KeysChanged:
    """The keys are on disk and in use (`effects.ChangeKeys`). If that failed, `error` says why."""

    change_id: int
    error: str = ""


@dataclass(frozen=True, slots=True)
class LinkRenewed:
    """A new connection is in use (`effects.RenewLink`). If not, `error` says why, and the old one stays."""

    renew_id: int
    error: str = ""


@dataclass(frozen=True, slots=True)
class PublicAddressEntry:
    """One line of the public_addresses file: an address, and the interfaces that may carry it."""

    address: str
    prefix: int
    interfaces: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class PublicAddressesRead:
    """The public_addresses file was read. If that failed, `error` says why and `addresses` is empty."""

    read_id: int
    addresses: tuple[PublicAddressEntry, ...]
    error: str = ""


@dataclass(frozen=True, slots=True)
class HomeNodesRead:
    """The home_nodes file was read: pairs of address and node. If that failed, `error` says why."""

    read_id: int
    homes: tuple[tuple[str, int], ...]
    error: str = ""


@dataclass(frozen=True, slots=True)
class ConfigurationInspected:
    """How the node would run (`effects.InspectConfiguration`). `report` is a packed ConfigurationReport.

    names: By pnn: node names of a configuration file that was stored now. None: no file was stored.
    errors: Those of that file. Only a file that was restored by a rollback can have any.
    digest: That of the cluster file that this node has read last.
    """

    request_id: int
    report: bytes
    names: tuple[tuple[int, str], ...] | None = None
    errors: tuple[str, ...] = ()
    digest: str = ""


@dataclass(frozen=True, slots=True)
class ActionFinished:
    """The result of `effects.RunAction` as JSON, or its error."""

    request_id: int
    result: bytes = b""
    error: str = ""


@dataclass(frozen=True, slots=True)
class ScriptStatusRead:
    """How an event's scripts ended (`effects.GetScriptStatus`).

    status: A packed EventStatus; None if the event has never run.
    """

    request_id: int
    status: bytes | None


@dataclass(frozen=True, slots=True)
class EngineFaultReported:
    """The record engine reports a fault that the core has to handle.

    kind: `dmaster`: a node gave away a record that it did not own, so a recovery is needed. `unstorable`:
    libtdb cannot store records. `slow`: something took longer than LogLatencyMs; the text says what it was
    (`call` or `lock`), and how many microseconds it took. Anything else is only logged.
    """

    kind: str
    db_id: int
    pnn: int
    text: str


@dataclass(frozen=True, slots=True)
class ShutdownRequested:
    """A signal or the service manager asks the node to shut down."""

    reason: str


class PeerState(Enum):
    """The state of another node, as the guard sees it.

    UNKNOWN  no heartbeat since its link came up: the node has no guard, or a port is blocked
    LIVE     heartbeats arrive, and its daemon makes progress
    QUIESCED it reports that its databases are frozen and that it has no public address
    STALLED  its guard is alive, but its daemon has made no progress for StallLimit
    GONE     its guard reports that its daemon has exited
    SILENT   no heartbeat for HeartbeatLimit intervals, or its fence device reports it off
    """

    UNKNOWN = "unknown"
    LIVE = "live"
    QUIESCED = "still"
    STALLED = "stalled"
    GONE = "gone"
    SILENT = "silent"


@dataclass(frozen=True, slots=True)
class PeerStateChanged:
    """The guard sees a new state of another node. `text` says how it knows, with figures.

    condition: Why the node counts as dead, if something else than its heartbeats shows that.
    """

    pnn: int
    state: PeerState
    text: str
    condition: Condition | None = None


@dataclass(frozen=True, slots=True)
class HeartbeatsLate:
    """The guard with this boot id has not been heard for `seconds`, but is not SILENT yet.

    The next `PeerStateChanged` for the node ends that, and comes with its next heartbeat at the latest.
    """

    pnn: int
    boot_id: int
    seconds: float


@dataclass(frozen=True, slots=True)
class HeartbeatsBlocked:
    """UDP heartbeats of a node to this port do not arrive (`is_blocked`), or arrive again.

    While they are blocked, heartbeats come over the node link.
    """

    pnn: int
    port: int
    is_blocked: bool


@dataclass(frozen=True, slots=True)
class MtuFaultChanged:
    """Large packets between a node and this one are lost, so they get no link. None: it is fixed."""

    pnn: int
    fault: MtuFault | None


@dataclass(frozen=True, slots=True)
class DeletionsReported:
    """A node has refused a connection of this one, and has named the nodes that its files delete."""

    pnn: int
    notice: DeletionNotice


@dataclass(frozen=True, slots=True)
class HeartbeatSigningChanged:
    """A node signs its heartbeats from now on, or does not. Only reported if this node has a cluster key."""

    pnn: int
    is_signed: bool


@dataclass(frozen=True, slots=True)
class HeartbeatsRejected:
    """The guard has rejected heartbeats, `count` so far.

    source: The node that they are from, or seem to be; or the address of a host that is no node.
    reason: `unsigned`, `foreign` (signed with an unknown key), `forged` (with a wrong signature), `old`
    (late, or recorded and sent again) or `strange` (no heartbeat for this node).
    """

    source: int | str
    reason: str
    count: int


@dataclass(frozen=True, slots=True)
class LeaseLost:
    """Too few nodes acknowledge this node's heartbeats, or its leader does not.

    Others may continue without it.
    The engine already holds calls back. `text` says which nodes are missing, and since when. It is "" if
    the engine noticed the end of the lease before the guard reported it. `cause` is the same without figures.
    """

    text: str
    cause: Condition | None = None


@dataclass(frozen=True, slots=True)
class LeaseHeld:
    """Enough nodes acknowledge this node's heartbeats again, including its leader."""


@dataclass(frozen=True, slots=True)
class Paused:
    """This host, or its guard, was paused for this long, so the node's state is stale."""

    seconds: float


class LockOutcome(Enum):
    """How an attempt to take the cluster lock ended, in the order of the lock helper's characters 0 to 3."""

    HELD = "held"
    CONTENDED = "contended"
    TIMEOUT = "timeout"
    ERROR = "error"


@dataclass(frozen=True, slots=True)
class LockAnswered:
    """An attempt to take the cluster lock (`effects.AcquireLock`) has ended. `text` is for the log.

    disk: The file system of the lock file, if no other host can see that file system.
    value: Of a lock that is held now: what `effects.WriteLockValue` has last stored on any node, or
        INVALID_GENERATION. None if this lock cannot keep a value.
    """

    attempt: int
    outcome: LockOutcome
    text: str = ""
    disk: str = ""
    value: int | None = None


@dataclass(frozen=True, slots=True)
class LockValueWritten:
    """`effects.WriteLockValue` has ended. If it failed, `error` says why."""

    attempt: int
    error: str = ""


@dataclass(frozen=True, slots=True)
class LockLost:
    """This node held the cluster lock and has lost it."""

    attempt: int
    reason: str


@dataclass(frozen=True, slots=True)
class LockStalled:
    """This node holds the cluster lock, and its file system has stopped answering, or answers again."""

    attempt: int
    is_stalled: bool


@dataclass(frozen=True, slots=True)
class Fenced:
    """A node is confirmed to be fenced (`effects.Fence`). If `error` is set, that is not known.

    confirmation: what `device` has confirmed. is_last: the node has no further device.
    keeps_running: the device is the storage. It only stops the node's writes, so heartbeats may still arrive.
    has_cut_power: the device has cut the power of a host that was on.
    may_cut_power: the fence was cancelled, but a device that controls the power may still execute it.
    level: the number of the level that was used.
    needs_other_leader: this node cannot have it fenced, but another one may.
    """

    pnn: int
    error: str = ""
    device: str = ""
    is_last: bool = True
    confirmation: str = "that it is off"
    keeps_running: bool = False
    has_cut_power: bool = False
    may_cut_power: bool = False
    level: int = 0
    needs_other_leader: bool = False


@dataclass(frozen=True, slots=True)
class PoweredOn:
    """A node has power again (`effects.PowerOn`), or `error` says why not."""

    pnn: int
    error: str = ""


@dataclass(frozen=True, slots=True)
class DeviceState:
    """What a fence device says about a node: "on", "off", or "" if it was not asked. `error`: it cannot say.

    The storage knows nothing of the node's power, and says "ready".

    Devices of one level are used together. Levels are tried one after the other, from 0.
    took_s: how long the answer took. timeout_s: the device's timeout.
    is_trusted: its "off" proves that the node is off.
    """

    device: str
    level: int
    state: str
    error: str = ""
    took_s: float = 0.0
    timeout_s: float = 0.0
    is_trusted: bool = False


@dataclass(frozen=True, slots=True)
class FenceChecked:
    """The fence devices of a node have been asked (`effects.CheckFence`)."""

    check_id: int
    devices: tuple[DeviceState, ...]


#: How long a file system is taken to wait for a dead host, until its driver knows better.
STORAGE_TIMEOUT_S = 60.0


@dataclass(frozen=True, slots=True)
class StoragePrepared:
    """The state of the storage driver has changed.

    addresses: this host's storage addresses. error: why the driver could not release a node.
    delay_reason: why the file system will delay a failover as it is configured.
    timeout_s: how long it waits for a dead host. evicts: a release hits all clients at an address.
    earlier_clients: the ids of clients from this host's earlier boots that the file system still waits for.
    """

    addresses: tuple[str, ...] = ()
    error: str = ""
    delay_reason: str = ""
    timeout_s: float = STORAGE_TIMEOUT_S
    evicts: bool = False
    earlier_clients: tuple[int, ...] = ()
    #: The name of the error's code, if it has one of its own.
    error_code: str = ""
    #: The addresses of the sessions of this boot's mounts.
    mounts: tuple[str, ...] = ()
    #: A host that is silent for this long is fenced without us, and loses its locks. 0: that never happens.
    fences_after_s: float = 0.0


@dataclass(frozen=True, slots=True)
class StorageDisconnected:
    """The answer to `effects.DisconnectStorage`."""

    request_id: int
    error: str = ""


class MountState(Enum):
    """What a probe has found out about a mount of the cluster file system.

    WORKS        it answers
    SILENT       it has not answered, which says nothing: it may only be slow
    UNREACHABLE  its client runs, but reaches too few servers; it recovers by itself
    EVICTED      the file system has ended its session
    CRASHED      its FUSE process has ended
    UNMOUNTED    `effects.Remount` has removed it, and has not finished
    """

    WORKS = "works"
    SILENT = "silent"
    UNREACHABLE = "unreachable"
    EVICTED = "evicted"
    CRASHED = "crashed"
    UNMOUNTED = "unmounted"


@dataclass(frozen=True, slots=True)
class ProbedMount:
    """error: why the mount does not work. obstacle: why a dead one cannot be replaced, "" if it can.

    is_used: False if the shares and the cluster lock are known to lie on other mounts.
    is_hung: an earlier probe still waits.
    is_mount: False for a file system that only the servers' own sessions reach. The probe cannot see those.
    fails_writes: it answers, but has not stored the probe's data in time.
    """

    mount_point: str
    state: MountState
    error: str = ""
    obstacle: str = ""
    is_used: bool = True
    is_hung: bool = False
    is_mount: bool = True
    fails_writes: bool = False


@dataclass(frozen=True, slots=True)
class HostProbed:
    """What the probes of `effects.ProbeHost` find has changed.

    has_disk_error: the disk has failed a write, and does not merely hang. never_answered: no public interface
    has ever had an answer, as in a network that keeps its hosts apart.
    """

    disk_fault: Condition | None = None
    public_fault: Condition | None = None
    knows_public: bool = False
    has_disk_error: bool = False
    never_answered: Condition | None = None


@dataclass(frozen=True, slots=True)
class FileRewritten:
    """The lost file of a persistent database is there again. pids: processes that have a former one open."""

    db_id: int
    pids: frozenset[int]


@dataclass(frozen=True, slots=True)
class LocksSampled:
    """The locks of local processes that others wait for. It is repeated while there are any."""

    locks: tuple[ContendedLock, ...]


@dataclass(frozen=True, slots=True)
class WarningChanged:
    """The daemon has found something that the core only has to report. See `State.set_warning`."""

    key: str
    condition: Condition | None


@dataclass(frozen=True, slots=True)
class StorageProbed:
    """The answer to `effects.ProbeStorage`; `mounts` is None if the driver has failed.

    used_paths: the cluster lock, and the mount points of shares, mounted or not. None if they are unknown.
    """

    mounts: tuple[ProbedMount, ...] | None
    used_paths: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True)
class Remounted:
    """`effects.Remount` has ended. If it failed, `error` says why."""

    error: str = ""


class DiskState(Enum):
    """This node's path to the shared disk of the disk heartbeat.

    WORKS  it answers
    SLOW   it has not answered for some seconds
    LOST   it has not answered for the time that `disk heartbeat threshold` allows
    """

    WORKS = "works"
    SLOW = "slow"
    LOST = "lost"


class DiskPeerState(Enum):
    """What another node writes to the shared disk.

    UNKNOWN  nothing yet, or not long enough to judge
    ALIVE    it runs
    QUIESCED it runs, and has given up its records and addresses
    GONE     its daemon has exited
    SILENT   nothing any more
    """

    UNKNOWN = "unknown"
    ALIVE = "alive"
    QUIESCED = "still"
    GONE = "gone"
    SILENT = "silent"


@dataclass(frozen=True, slots=True)
class DiskChanged:
    """This node's path to the shared disk has changed. `text` names the disk, and what is wrong with it."""

    state: DiskState
    text: str = ""


@dataclass(frozen=True, slots=True)
class DiskPeerChanged:
    """Another node's state in the disk heartbeat has changed."""

    pnn: int
    state: DiskPeerState


@dataclass(frozen=True, slots=True)
class ScriptVerdicts:
    """The enabled scripts of an event that have not passed, by name.

    failed: They have ended with an error. hung: They have timed out. pending: They have no result.
    known_s: The time that the scripts with known faults have taken.
    """

    failed: frozenset[str] = frozenset()
    hung: frozenset[str] = frozenset()
    pending: frozenset[str] = frozenset()
    known_s: float = 0.0


@dataclass(frozen=True, slots=True)
class EventEnded:
    """The scripts of an event (`effects.RunEvent`) have run: all, or up to the first that failed.

    status: 0 if none failed, ENOEXEC if one failed, ETIMEDOUT if they took too long, ECANCELED if the event
    was preempted or was stopped, another errno if the event could not run.
    text: What failed, and in which script.
    conditions: The same as data. After a `monitor` with status 0: the problems that the scripts report.
    is_empty: No script is enabled, so none has run.
    has_nfs: A script for NFS has run.
    """

    event_id: int
    status: int
    text: str = ""
    is_empty: bool = False
    has_nfs: bool = False
    conditions: tuple[Condition, ...] = ()
    verdicts: ScriptVerdicts = field(default_factory=ScriptVerdicts)


@dataclass(frozen=True, slots=True)
class MonitorDelayed:
    """A script of the running `monitor` event hangs. `condition` names it, and what it waits for."""

    condition: Condition


@dataclass(frozen=True, slots=True)
class MonitorWaiting:
    """The running `monitor` event has started all scripts, and waits only for those known to hang."""

    verdicts: ScriptVerdicts


@dataclass(frozen=True, slots=True)
class AddressDone:
    """The address operation with this id is done. If it failed, `error` says why."""

    operation_id: int
    error: str = ""


@dataclass(frozen=True, slots=True)
class AddressesSilenced:
    """The host has silenced all public addresses by itself, until `effects.ResumeAddresses`.

    dropped: Why it has removed them and ended their connections, "" if it has not.
    """

    dropped: str = ""


@dataclass(frozen=True, slots=True)
class ClientsKept:
    """Only these clients reach this host at an address now (`effects.KeepClients`)."""

    address: str
    clients: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class StraysSeen:
    """In the last second, the network has sent this host other clients of an address than the kept ones."""

    address: str


@dataclass(frozen=True, slots=True)
class ConnectionsEnded:
    """These connections ended when their address left this host. Their clients do not know it yet.

    This comes before the `AddressDone` of the removal.
    """

    connections: tuple[Connection, ...]


@dataclass(frozen=True, slots=True)
class LinkState:
    """An interface of this host. `is_up`: it is up and has a carrier."""

    name: str
    is_up: bool


@dataclass(frozen=True, slots=True)
class HostAddress:
    """An address on an interface of this host, in canonical form."""

    address: str
    prefix: int
    interface: str


@dataclass(frozen=True, slots=True)
class InterfacesChanged:
    """All interfaces of this host and the addresses on them: at the start, and soon after each change.

    It comes after the `AddressDone` of the operation that caused the change.
    """

    links: tuple[LinkState, ...]
    addresses: tuple[HostAddress, ...]


@dataclass(frozen=True, slots=True)
class RoutesDisturbed:
    """The host's network has changed, so that routes, rules or addresses of event scripts may be missing."""


@dataclass(frozen=True, slots=True)
class DuplicateIpDetected:
    """Another machine answers for an address that this host has.

    `hardware_address` is empty when the conflict is over.
    """

    address: str
    hardware_address: str


Input = (
    Started
    | TimeElapsed
    | ClockSet
    | ClientConnected
    | ClientGone
    | ClientControlArrived
    | NodeControlArrived
    | ReplyArrived
    | MessageArrived
    | LinkUp
    | LinkDown
    | LinkSecurityChanged
    | KeepaliveArrived
    | JobAnswered
    | WorkProgressed
    | LockHolderProgressed
    | SessionLost
    | TraverseEnded
    | ClientBehind
    | RevokeRequested
    | NodesRead
    | HistoryStored
    | KeptCopiesListed
    | SpaceMeasured
    | QuorumConfigStored
    | PendingFencesStored
    | ArbiterAnswered
    | KeysRead
    | KeysExported
    | KeysChanged
    | LinkRenewed
    | PublicAddressesRead
    | HomeNodesRead
    | ConfigurationInspected
    | ScriptStatusRead
    | ActionFinished
    | EngineFaultReported
    | PeerStateChanged
    | HeartbeatsLate
    | HeartbeatsBlocked
    | MtuFaultChanged
    | DeletionsReported
    | HeartbeatsRejected
    | HeartbeatSigningChanged
    | LeaseLost
    | LeaseHeld
    | Paused
    | LockAnswered
    | LockLost
    | LockStalled
    | LockValueWritten
    | Fenced
    | PoweredOn
    | FenceChecked
    | StoragePrepared
    | StorageDisconnected
    | StorageProbed
    | Remounted
    | HostProbed
    | FileRewritten
    | LocksSampled
    | WarningChanged
    | DiskChanged
    | DiskPeerChanged
    | EventEnded
    | MonitorDelayed
    | MonitorWaiting
    | AddressDone
    | AddressesSilenced
    | ClientsKept
    | StraysSeen
    | ConnectionsEnded
    | InterfacesChanged
    | RoutesDisturbed
    | DuplicateIpDetected
    | ShutdownRequested
)
