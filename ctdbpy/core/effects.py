# SPDX-License-Identifier: GPL-3.0-or-later
"""Effects: the I/O requests that `Node.step` returns.

Names are imperatives. The caller executes effects in the given order, before it gives the next input. None
of them returns a result. If there is one, it comes back as an input, which the effect's docstring names.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import Final

from ctdbpy.core.inputs import NodesFileEntry, PublicAddressEntry
from ctdbpy.core.quorum import Quorum
from ctdbpy.policy.comparison import Faults
from ctdbpy.wire.addresses import Connection
from ctdbpy.wire.arbiter import VoteRequest
from ctdbpy.wire.extensions import ConfigurationOperation, TrialStep
from ctdbpy.wire.tunables import Tunables


class LogLevel(IntEnum):
    """Upstream's debug levels, with the numbers that GET_DEBUG and SET_DEBUG use."""

    ERROR = 0
    WARNING = 1
    NOTICE = 3
    INFO = 5
    DEBUG = 10


@dataclass(frozen=True, slots=True)
class Log:
    """Write a line to the log. The core itself never logs."""

    level: LogLevel
    text: str


@dataclass(frozen=True, slots=True)
class ReportInternalError:
    """A control or message triggered a bug. It was refused, and the node keeps running.

    what: says what was sent. The daemon logs it with the traceback; tests and the simulator raise `error`.
    """

    what: str
    error: Exception


@dataclass(frozen=True, slots=True)
class ReplyToClient:
    """Answer a client's control."""

    client_id: int
    reqid: int
    status: int
    data: bytes = b""
    error: str = ""


@dataclass(frozen=True, slots=True)
class ReplyToNode:
    """Answer another node's control."""

    pnn: int
    reqid: int
    status: int
    data: bytes = b""
    error: str = ""


@dataclass(frozen=True, slots=True)
class SendControl:
    """Send a control to one other node. The core resolves broadcast addresses itself."""

    pnn: int
    reqid: int
    opcode: int
    srvid: int = 0
    client_id: int = 0
    flags: int = 0
    data: bytes = b""


@dataclass(frozen=True, slots=True)
class SendMessage:
    """Send a message to a node or to a broadcast address (`wire.constants`), which may include this node."""

    destnode: int
    srvid: int
    data: bytes


@dataclass(frozen=True, slots=True)
class Listen:
    """Give messages for this srvid to the core, as `inputs.MessageArrived`, until `Unlisten`."""

    srvid: int


@dataclass(frozen=True, slots=True)
class Unlisten:
    """Stop what `Listen` began."""

    srvid: int


@dataclass(frozen=True, slots=True)
class DropClient:
    """Close a client's connection."""

    client_id: int
    reason: str


@dataclass(frozen=True, slots=True)
class KillProcess:
    """Send SIGKILL to a local process."""

    pid: int


@dataclass(frozen=True, slots=True)
class Connect:
    """Connect to this node, and connect again whenever the link breaks."""

    pnn: int
    address: str


@dataclass(frozen=True, slots=True)
class Disconnect:
    """Close the link to this node; with `forget`, do not connect again.

    refused_s: for so many seconds, do not connect to the node and refuse its connections.
    """

    pnn: int
    reason: str
    forget: bool = False
    refused_s: float = 0.0


class JobKind(Enum):
    """Bulk work on one database, done by a worker process that opens the file itself.

    Jobs with the same `session` run in one worker, in the given order. A session keeps a database frozen:
    FREEZE begins it, THAW (or the worker's death) ends it.

    kind        data of the job               data of the answers
    UPDATE      rec_buffer                    u32 records, u64 change of the digest (EEXIST: an old rsn)
    HANDLES_UPDATE                            as UPDATE, but with a journal, and empty records are deleted
    TRAVERSE    u32 reqid, u32 dmaster, u8    parts: back-to-back rec_data with this reqid. Records of this
                with_empty                    dmaster (0xFFFFFFFF: of all); empty ones only if asked for
    FREEZE      -                             `EMPTY_COPY` or nothing
    THAW        -                             -
    BEGIN       -                             -      start a transaction on the frozen database
    COMMIT      -                             -
    CANCEL      -                             -
    WIPE        -                             -
    PULL        u32 lmaster, u32 size limit   parts: one rec_buffer each; last: u32 number of records
    PUSH        rec_buffer                    last: u32 number of records stored
    GATHER      u8 with own copy              last: u32 records      begin a merge, with or without own copy
    MERGE       rec_buffer of node `pnn`      last: u32 records      add that node's records to the merge
    SPREAD      u32 size limit                parts: rec_buffers of the result for the other nodes; last: u32
                                              number of records, which are stored here as well
    FETCH       key                           last: the stored record with its header, empty if there is none
    DIGEST      -, or a rec_buffer            last: `Content` of the copy as its transaction has changed it,
                                              or of that buffer
    KEEP        name, NUL, -, or rec_buffer   last: path      write the copy as it was before its transaction,
                                              or that buffer, to a new TDB file on disk
    CHECK       -                             -      tdb_check of the file
    VACUUM_SCAN -                             parts: rec_data (key, header) of empty records owned here
    FREELIST_SIZE  -                             last: u32 free areas in the file, adjacent ones merged
    REPACK      -                             -      rewrite the file without them, if that is quick

    The jobs of a directory rebuild (`store.directory`) have only a last answer:

    SCAN_COPIES      `DirectoryPlan`          `RangeRequests`
    LEARN_RANGES     ranges with lmasters     -
    NEXT_REPORTS     -                        `Batches` of reports; none after the last
    ADD_REPORT       a report of node `pnn`   -
    NEXT_ORPHANS     -                        `Batches` of keys; none if all orphans are here
    READ_COPIES      keys                     the first of their records
    ADD_ORPHANS      records of node `pnn`    -
    STORE_DIRECTORY  -                        -      write the result in the open transaction
    """

    UPDATE = "update"
    HANDLES_UPDATE = "handles update"
    TRAVERSE = "traverse"
    FREEZE = "freeze"
    THAW = "thaw"
    BEGIN = "begin"
    COMMIT = "commit"
    CANCEL = "cancel"
    WIPE = "wipe"
    PULL = "pull"
    PUSH = "push"
    GATHER = "gather"
    MERGE = "merge"
    SPREAD = "spread"
    FETCH = "fetch"
    DIGEST = "digest"
    KEEP = "keep"
    CHECK = "check"
    VACUUM_SCAN = "vacuum_scan"
    FREELIST_SIZE = "free_areas"
    REPACK = "repack"
    SCAN_COPIES = "scan copies"
    LEARN_RANGES = "learn ranges"
    NEXT_REPORTS = "next reports"
    ADD_REPORT = "add report"
    NEXT_ORPHANS = "next orphans"
    READ_COPIES = "read copies"
    ADD_ORPHANS = "add orphans"
    STORE_DIRECTORY = "store directory"


@dataclass(frozen=True, slots=True)
class StartJob:
    """Give a job to a worker process. `inputs.JobAnswered` with this id brings the answers."""

    job_id: int
    kind: JobKind
    db_id: int
    session: int = 0
    data: bytes = b""
    #: The node that the records come from, if the kind of job needs it.
    pnn: int = -1


@dataclass(frozen=True, slots=True)
class StopJob:
    """End a job. No further answer may follow."""

    job_id: int


@dataclass(frozen=True, slots=True)
class HoldJob:
    """Pause a job (`held`) because the reader of its records is behind, or resume it."""

    job_id: int
    held: bool


@dataclass(frozen=True, slots=True)
class SetHealth:
    """Store in the health database that a persistent database is unhealthy (`reason`) or healthy ("")."""

    name: str
    reason: str


@dataclass(frozen=True, slots=True)
class StoreHistory:
    """Replace the history file by this text. `inputs.HistoryStored` answers when it is on disk."""

    request_id: int
    text: str


@dataclass(frozen=True, slots=True)
class ListKeptCopies:
    """List the database copies that recoveries set aside; `inputs.KeptCopiesListed` with this id answers.

    dismiss: first dismiss those of the database with this name; "" means all.
    """

    list_id: int
    dismiss: str | None = None


@dataclass(frozen=True, slots=True)
class MeasureSpace:
    """Find out how much space is free for this node's databases; `inputs.SpaceMeasured` answers."""


@dataclass(frozen=True, slots=True)
class ReadNodes:
    """Read the nodes file; `inputs.NodesRead` with this id answers. is_reload: The node will use the file."""

    read_id: int
    is_reload: bool = True


@dataclass(frozen=True, slots=True)
class StoreQuorumConfig:
    """Write the quorum configuration to disk for the next start.

    `inputs.QuorumConfigStored` with this id answers when it is there.
    """

    request_id: int
    text: str


@dataclass(frozen=True, slots=True)
class StorePendingFences:
    """Write the nodes that have to be fenced to disk. `inputs.PendingFencesStored` answers."""

    text: str


@dataclass(frozen=True, slots=True)
class ExportKeys:
    """Another node asks for the cluster keys; `inputs.KeysExported` answers.

    The pump refuses unless the links with that node are secure.
    """

    request_id: int
    pnn: int


@dataclass(frozen=True, slots=True)
class ChangeKeys:
    """Store these cluster keys, in this order; `inputs.KeysChanged` answers.

    text: A key file from another node, with the keys that this node does not have yet.
    """

    change_id: int
    ids: tuple[str, ...]
    text: bytes = field(default=b"", repr=False)


@dataclass(frozen=True, slots=True)
class RenewLink:
    """Replace the connection to a node by one with the current key; `inputs.LinkRenewed` answers."""

    renew_id: int
    pnn: int


@dataclass(frozen=True, slots=True)
class ReadPublicAddresses:
    """Read the public_addresses file; `inputs.PublicAddressesRead` with this id answers."""

    read_id: int


@dataclass(frozen=True, slots=True)
class ReadHomeNodes:
    """Read the home_nodes file; `inputs.HomeNodesRead` with this id answers."""

    read_id: int


@dataclass(frozen=True, slots=True)
class InspectConfiguration:
    """Compare the running node with its files or a cluster file. `inputs.ConfigurationInspected` answers.

    operation, text, replaces: as in the request (`wire.extensions.ConfigurationRequest`).
    is_trusted: a client on this host asks, or a node over a secure link. Others may not change which
        programs run as root here.
    without_heartbeats: connected nodes from which no heartbeats arrive.
    step: if given, apply this commit-confirm step to the files instead.
    The other fields say how the node runs now, which may have changed since its start.
    """

    request_id: int
    operation: ConfigurationOperation
    text: str
    nodes: tuple[NodesFileEntry, ...]
    public_addresses: tuple[PublicAddressEntry, ...]
    tunables: Tunables
    log_level: int
    without_heartbeats: tuple[int, ...] = ()
    replaces: str = ""
    is_trusted: bool = True
    quorum: Quorum = Quorum.NONE
    step: TrialStep | None = None
    arbiter: str = ""


@dataclass(frozen=True, slots=True)
class RunAction:
    """Run a node action. `inputs.ActionFinished` answers.

    request: JSON, which may contain a password.
    is_trusted: a client on this host asks, or a node over a secure link.
    """

    request_id: int
    request: bytes = field(repr=False)
    is_trusted: bool


@dataclass(frozen=True, slots=True)
class GetScriptStatus:
    """Get the script results of an event's last run. `inputs.ScriptStatusRead` answers."""

    request_id: int
    event: str


@dataclass(frozen=True, slots=True)
class SetLogLevel:
    """Log lines up to this level (`LogLevel`)."""

    level: int


@dataclass(frozen=True, slots=True)
class SendKeepalive:
    """Send one keepalive to a connected node. ctdbd has no other way to see that this node is alive."""

    pnn: int
    uptime_s: int


@dataclass(frozen=True, slots=True)
class UpdateGuard:
    """New parameters for the guard, the process that exchanges heartbeats and computes the lease.

    needed: How many other nodes have to acknowledge this node's heartbeats.
    leader: The node that has to be among them. NOBODY if none has to: this node leads, or needs no lease.
    linked: Nodes whose heartbeats the guard acknowledges. It tells all others that they are excluded.
    quiesced: Every database of this node is frozen, and it answers for no public address.
    keeps_addresses: Public addresses need `needed` confirmations, but not the leader's.
    remote_peers: Nodes of other sites: pnn, extra timeout in ms, whether the node gets leases from this one.
        Their confirmations do not count for `needed`.
    vote_until_s: Until this time the arbiter's vote replaces the `needed` confirmations; 0 without the vote.
    """

    needed: int
    leader: int
    linked: tuple[int, ...]
    quiesced: bool
    generation: int
    keeps_addresses: bool = False
    remote_peers: tuple[tuple[int, int, bool], ...] = ()
    vote_until_s: float = 0.0


@dataclass(frozen=True, slots=True)
class AskArbiter:
    """Sign a request and send it to the arbiter at this address. `inputs.ArbiterAnswered` may follow."""

    address: str
    request: VoteRequest


@dataclass(frozen=True, slots=True)
class AcquireLock:
    """Try to take the cluster lock. `inputs.LockAnswered` with this number answers; `LockLost` may follow.

    probe_only: Only check whether another node holds the lock. HELD then means that it was free, and it is
    released at once.
    """

    attempt: int
    probe_only: bool = False


@dataclass(frozen=True, slots=True)
class WriteLockValue:
    """Store a generation in the held lock, for its later holders. `inputs.LockValueWritten` answers."""

    attempt: int
    generation: int


@dataclass(frozen=True, slots=True)
class ReleaseLock:
    """Release the cluster lock, or abort the attempt to take it. No input about this attempt may follow."""

    attempt: int


@dataclass(frozen=True, slots=True)
class LostBoot:
    """What a storage driver is to release: one boot of a host. This is a part of effects, and not one itself.

    addresses: by which the file system knows the host; empty if the node has not told them.
    other_addresses: those of the connected nodes.
    silent_s: when the host fell silent, on the clock of `now_s`. None if it may still be heard.
    expires_s: when the file system's own timeout for the host ends.
    was_closed: its link broke just as it fell silent, so its daemon may have ended without the host.
    has_rebooted: the node has told another boot since.
    client_ids: if the host is this one, the file system's ids of that boot's clients.
    mounts: the addresses of its mounts' sessions, as the node has told them last.
    lost_s: when it fell silent, or else when its link broke.
    lost_addresses: those of all lost nodes that may still run.
    """

    addresses: tuple[str, ...] = ()
    other_addresses: tuple[str, ...] = ()
    silent_s: float | None = None
    expires_s: float = 0.0
    was_closed: bool = False
    has_rebooted: bool = False
    client_ids: tuple[int, ...] = ()
    mounts: tuple[str, ...] = ()
    lost_s: float = 0.0
    lost_addresses: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Fence:
    """Fence a node with one of its devices. `inputs.Fenced` answers.

    attempt: 0 uses the node's first device, 1 the next one, and so on. After the last comes the first again.
    boot: for a storage driver that is the device.
    """

    pnn: int
    address: str
    attempt: int = 0
    boot: LostBoot = LostBoot()


@dataclass(frozen=True, slots=True)
class PowerOn:
    """Power a node on by its fence devices of this level; `inputs.PoweredOn` answers."""

    pnn: int
    address: str
    level: int


@dataclass(frozen=True, slots=True)
class StopFence:
    """Give up fencing a node: it is back, or this node no longer leads.

    `inputs.Fenced` still answers.
    """

    pnn: int


@dataclass(frozen=True, slots=True)
class CheckFence:
    """Ask the fence devices of a node whether it is on. `inputs.FenceChecked` with this id answers.

    level: ask only the devices of this level. None: all. boot: for a storage driver that is the device.
    """

    check_id: int
    pnn: int
    address: str
    level: int | None = None
    boot: LostBoot = LostBoot()


@dataclass(frozen=True, slots=True)
class DisconnectStorage:
    """Have the storage driver stop waiting for a lost node's servers. `inputs.StorageDisconnected` answers.

    That node's locks stay.
    """

    request_id: int
    address: str
    boot: LostBoot


@dataclass(frozen=True, slots=True)
class ReleaseNode:
    """Have the storage driver release a lost node. Each member does so at its leader's request."""

    pnn: int
    address: str
    boot: LostBoot
    is_leader: bool


@dataclass(frozen=True, slots=True)
class ProbeHost:
    """Go on probing the disk of the databases, and the public interfaces. `inputs.HostProbed` tells changes.

    targets: an interface, and the address of another node there or "".
    """

    targets: tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class ProbeStorage:
    """Have the storage driver probe this host's mounts. `inputs.StorageProbed` answers.

    writes: also prove that they store data.
    """

    writes: bool = False


@dataclass(frozen=True, slots=True)
class Remount:
    """Replace these dead mounts, and mount what an earlier attempt has left. `inputs.Remounted` answers."""

    mount_points: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class RunEvent:
    """Run an event's scripts one after the other, by name. `inputs.EventEnded` with this id answers.

    Events run one at a time, in the given order. Only `monitor` is preempted: it is cancelled when another
    event comes, and does not begin while one runs.

    known: The event goes on beyond the scripts that fail or hang as they did before. If it then only waits
    for those that hang, `inputs.MonitorWaiting` says so.
    """

    event_id: int
    name: str
    args: tuple[str, ...]
    timeout_s: float
    known: Faults = field(default_factory=Faults)


@dataclass(frozen=True, slots=True)
class StopEvent:
    """Kill an event's scripts, or do not start them. `inputs.EventEnded` then says that it was cancelled."""

    event_id: int


@dataclass(frozen=True, slots=True)
class RunNotifyScript:
    """Run the administrator's notify.sh with this event.

    The events init, setup, startup, healthy and unhealthy are about this node, node-up and node-down about
    another one. environment: variables for the script.
    """

    event: str
    environment: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class AddAddress:
    """Add an address to this interface, and remove it from all others. `inputs.AddressDone` answers.

    The address must be usable at once, IPv6 too. If it is there already, nothing changes. Operations on one
    address are executed in order.
    """

    operation_id: int
    address: str
    prefix: int
    interface: str


@dataclass(frozen=True, slots=True)
class RemoveAddress:
    """Remove an address from an interface ("": all) and reset its connections. `inputs.AddressDone` answers.

    Also stop announcing it. If no interface has it, nothing changes. If another interface still has it, its
    connections stay. `prefix` is for the log only: the address is removed with any prefix.
    """

    operation_id: int
    address: str
    prefix: int = 0
    interface: str = ""


@dataclass(frozen=True, slots=True)
class ProbeInterface:
    """Add a dummy address of this address's family to the interface, and remove it. `AddressDone` answers."""

    operation_id: int
    address: str
    interface: str


@dataclass(frozen=True, slots=True)
class HoldRequests:
    """Drop new requests and connections at this address and these ports, while servers answer the others.

    `inputs.AddressDone` answers when they have, after 3 s at the latest.
    """

    operation_id: int
    address: str
    ports: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class WaitForIdleClients:
    """Wait for a moment at which no client has a request open at this address and these ports.

    `inputs.AddressDone` answers after 1 s at the latest, with an error if a client was busy all the time.
    """

    operation_id: int
    address: str
    ports: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class HoldReplies:
    """Let servers finish the pending requests at this address and these ports, but hold their replies back.

    Refuse new connections there. `inputs.AddressDone` answers, after 2 s at the latest.
    """

    operation_id: int
    address: str
    ports: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class DrainConnections:
    """After `HoldReplies`: send the replies once the servers have closed their connections.

    So each client gets its answer together with the end of its connection, and has nothing to repeat.
    `inputs.AddressDone` answers this effect.
    """

    operation_id: int
    address: str


#: The interface that carries an address while this host only serves its kept clients.
LOOPBACK: Final = "lo"
#: Pairs of an address of this host and a client's address. Their SMB connections end together, or not at all.
ClientGroup = tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class KeepClients:
    """Move an address to the loopback interface, where only its present SMB clients reach it.

    Its other connections end as with `RemoveAddress`. `inputs.ClientsKept` names the clients, and then
    `inputs.AddressDone` answers. If the clients are kept already, only the address is put back. `AddAddress`
    and `RemoveAddress` end this state. `via` is this host's fixed address in that network.
    """

    operation_id: int
    address: str
    via: str


@dataclass(frozen=True, slots=True)
class ResetClients:
    """Reset each of these groups, and keep its clients no longer. `inputs.AddressDone` answers.

    A group stays if a request is unanswered, or if data has passed since `idle_since_s`. None: none stays.
    """

    operation_id: int
    groups: tuple[ClientGroup, ...]
    idle_since_s: float | None


@dataclass(frozen=True, slots=True)
class ForwardingRule:
    """SMB packets of these clients to `address` arrive on these interfaces. The first one leads to `via`."""

    address: str
    via: str
    interfaces: tuple[str, ...]
    clients: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ForwardClients:
    """Replace the forwarding rules. They work only under the lease. `inputs.AddressDone` answers."""

    operation_id: int
    rules: tuple[ForwardingRule, ...]


@dataclass(frozen=True, slots=True)
class ProbePath:
    """Send the host `via` a packet as if from `client` to `address`. `AddressDone` says if it came back."""

    operation_id: int
    address: str
    via: str
    client: str


@dataclass(frozen=True, slots=True)
class NotifyBackend:
    """Tell the host `via`, by the public network, that its clients of `address` are no longer forwarded."""

    address: str
    source: str
    via: str


@dataclass(frozen=True, slots=True)
class AnnounceAddress:
    """Announce on the interface's network that the address is here: now, and twice again, 1.1 s apart.

    connections: Clients (`src`) of the address (`dst`) that get tickles until they have noticed.
    """

    address: str
    interface: str
    connections: tuple[Connection, ...] = ()


@dataclass(frozen=True, slots=True)
class StopAnnouncing:
    """Stop the announcements that `AnnounceAddress` began."""

    address: str


@dataclass(frozen=True, slots=True)
class SilenceAddresses:
    """Keep all public addresses and their sockets, but let no packet pass. `inputs.AddressDone` answers."""

    operation_id: int


@dataclass(frozen=True, slots=True)
class ResumeAddresses:
    """Let silent addresses answer again, for as long as the lease on them lasts."""


@dataclass(frozen=True, slots=True)
class ResetBeforeSilence:
    """Whether the host resets all clients before its addresses go silent, also at the end of a lease."""

    is_on: bool


@dataclass(frozen=True, slots=True)
class PauseProcesses:
    """Pause exactly these processes. They continue when the daemon exits."""

    pids: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class SendTickles:
    """Send a tickle to clients (`src`) of public addresses (`dst`), so that they notice the new node."""

    connections: tuple[Connection, ...]


@dataclass(frozen=True, slots=True)
class NotifyServiceManager:
    """Tell the service manager the state of the node, with `READY=1` once it is `ready`."""

    text: str
    ready: bool


@dataclass(frozen=True, slots=True)
class Exit:
    """Shut the process down with this exit code."""

    code: int
    reason: str


#: The effects that the address helper executes.
AddressEffect = (
    AddAddress
    | RemoveAddress
    | ProbeInterface
    | HoldRequests
    | WaitForIdleClients
    | HoldReplies
    | DrainConnections
    | KeepClients
    | ResetClients
    | ForwardClients
    | ProbePath
    | NotifyBackend
    | AnnounceAddress
    | StopAnnouncing
    | SilenceAddresses
    | ResumeAddresses
    | ResetBeforeSilence
    | PauseProcesses
    | SendTickles
)

Effect = (
    AddressEffect
    | Log
    | ReportInternalError
    | ReplyToClient
    | ReplyToNode
    | SendControl
    | SendMessage
    | Listen
    | Unlisten
    | DropClient
    | KillProcess
    | Connect
    | Disconnect
    | StartJob
    | StopJob
    | HoldJob
    | SetHealth
    | ReadNodes
    | StoreHistory
    | ListKeptCopies
    | MeasureSpace
    | StoreQuorumConfig
    | StorePendingFences
    | ExportKeys
    | ChangeKeys
    | RenewLink
    | ReadPublicAddresses
    | ReadHomeNodes
    | InspectConfiguration
    | GetScriptStatus
    | RunAction
    | SetLogLevel
    | SendKeepalive
    | UpdateGuard
    | AskArbiter
    | AcquireLock
    | WriteLockValue
    | ReleaseLock
    | Fence
    | PowerOn
    | StopFence
    | CheckFence
    | DisconnectStorage
    | ReleaseNode
    | ProbeHost
    | ProbeStorage
    | Remount
    | RunEvent
    | StopEvent
    | RunNotifyScript
    | NotifyServiceManager
    | Exit
)
