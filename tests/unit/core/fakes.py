# SPDX-License-Identifier: GPL-3.0-or-later
"""Workers made of dictionaries, which keep their state as the real ones do, and a pump for one node."""

from __future__ import annotations

import struct
from dataclasses import replace
from typing import Any

from ctdbpy.conditions.condition import Condition
from ctdbpy.core.effects import (
    AddAddress,
    ChangeKeys,
    DrainConnections,
    Effect,
    ExportKeys,
    HoldReplies,
    HoldRequests,
    JobKind,
    Listen,
    ListKeptCopies,
    MeasureSpace,
    ProbeInterface,
    ReadHomeNodes,
    ReadNodes,
    ReadPublicAddresses,
    RemoveAddress,
    RenewLink,
    ReplyToClient,
    ReportInternalError,
    ResumeAddresses,
    RunAction,
    RunEvent,
    SendMessage,
    SilenceAddresses,
    StartJob,
    StopJob,
    StoreHistory,
    StorePendingFences,
    StoreQuorumConfig,
    Unlisten,
    WaitForIdleClients,
)
from ctdbpy.core.inputs import (
    ActionFinished,
    AddressDone,
    ClientConnected,
    ClientControlArrived,
    ClientGone,
    EventEnded,
    HistoryStored,
    HomeNodesRead,
    Input,
    JobAnswered,
    KeptCopiesListed,
    KeysChanged,
    KeysExported,
    KeysRead,
    LinkRenewed,
    MessageArrived,
    NodesFileEntry,
    NodesRead,
    PendingFencesStored,
    PublicAddressesRead,
    QuorumConfigStored,
    ScriptVerdicts,
    SpaceMeasured,
    Started,
    TimeElapsed,
)
from ctdbpy.core.node import Node
from ctdbpy.core.state import NodeConfig, State
from ctdbpy.errors import ProtocolError
from ctdbpy.store.digests import add_records
from ctdbpy.wire.constants import (
    BROADCASTS,
    CURRENT_NODE,
    Capability,
    ControlFlag,
    DbFlag,
    NodeFlag,
    RecoveryMode,
    RunState,
)
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReqControl
from ctdbpy.wire.records import RecBuffer, RecData, RecordHeader
from ctdbpy.wire.script_reports import parse_report
from ctdbpy.wire.tunables import Tunables
from tests.unit.core.fake_records import FakeRecords
from tests.unit.core.hosts import FakeHost
from tests.unit.core.merges import FakeMerge

#: Generation of the first recovery: the wall clock's hundredths of a second when a harness starts.
FIRST_GENERATION = 1_700_000_100 * 100 % 2**32


class Workers:
    """Bulk jobs on the fake's dictionaries, with sessions and transactions.

    Jobs of kinds in `failing` fail.
    """

    def __init__(self, records: FakeRecords) -> None:
        self.records = records
        self.failing: set[JobKind] = set()
        #: Commits fail for lack of space.
        self.is_disk_full = False
        self.free_areas = 0
        #: Kept copies by name.
        self.kept: dict[str, dict[bytes, bytes]] = {}
        self.seen: list[StartJob] = []
        self._saved: dict[int, dict[bytes, bytes]] = {}
        self._merges: dict[int, FakeMerge] = {}

    def do(self, job: StartJob) -> list[JobAnswered]:
        """All answers to a job, at once."""
        self.seen.append(job)
        if job.kind in self.failing:
            return [JobAnswered(job.job_id, True, 5, b"", "the worker was told to fail")]
        if self.is_disk_full and job.kind is JobKind.COMMIT:
            return [JobAnswered(job.job_id, True, 5, b"", "no space left on /var/lib/ctdb")]
        try:
            parts, last, error = self._act(job)
        except ProtocolError as reason:
            # Clients' buffers reach the workers unchanged.
            parts, last, error = [], b"", str(reason)
        answers = [JobAnswered(job.job_id, False, 0, part, "") for part in parts]
        return [*answers, JobAnswered(job.job_id, True, 17 if error else 0, last, error)]

    def _act(self, job: StartJob) -> tuple[list[bytes], bytes, str]:
        stored = self.records.databases[job.db_id].records
        match job.kind:
            case JobKind.UPDATE:
                return self._update(job, stored)
            case JobKind.PUSH:
                buffer = RecBuffer.unpack(job.data)
                stored.update({record.key: record.data for record in buffer.records})
                return [], struct.pack("=I", len(buffer.records)), ""
            case JobKind.TRAVERSE:
                reqid, dmaster, with_empty = struct.unpack("=IIB", job.data)
                wanted = [
                    RecData(reqid, key, data).pack()
                    for key, data in stored.items()
                    if dmaster == 0xFFFFFFFF
                    or (
                        RecordHeader.unpack(data).dmaster == dmaster
                        and (with_empty or len(data) > RecordHeader.SIZE)
                    )
                ]
                return [b"".join(wanted)] if wanted else [], b"", ""
            case JobKind.BEGIN:
                self._saved[job.session] = dict(stored)
            case JobKind.COMMIT:
                del self._saved[job.session]
            case JobKind.CANCEL:
                stored.clear()
                stored.update(self._saved.pop(job.session))
            case JobKind.WIPE:
                stored.clear()
            case JobKind.PULL:
                records = tuple(RecData(0, key, data) for key, data in stored.items())
                part = RecBuffer(job.db_id, records).pack()
                return [part] if records else [], struct.pack("=I", len(records)), ""
            case JobKind.GATHER:
                is_volatile = not self.records.databases[job.db_id].flags & (
                    DbFlag.PERSISTENT | DbFlag.REPLICATED
                )
                merge = self._merges[job.session] = FakeMerge(job.db_id, self.records.pnn, is_volatile)
                records = tuple(RecData(0, key, data) for key, data in stored.items() if job.data[0])
                merge.add(RecBuffer(job.db_id, records).pack(), self.records.pnn)
                return [], struct.pack("=I", len(records)), ""
            case JobKind.MERGE:
                count = self._merges[job.session].add(job.data, job.pnn)
                return [], struct.pack("=I", count), ""
            case JobKind.SPREAD:
                merge, parts, total = self._merges.pop(job.session), [], 0
                while (taken := merge.take(*struct.unpack("=I", job.data)))[1]:
                    parts.append(taken[0])
                    total += taken[1]
                    stored.update({each.key: each.data for each in RecBuffer.unpack(taken[0]).records})
                return parts, struct.pack("=I", total), ""
            case JobKind.DIGEST:
                records = tuple(RecData(0, key, data) for key, data in stored.items())
                return [], struct.pack("=QQ", *add_records(job.data or RecBuffer(0, records).pack())), ""
            case JobKind.KEEP:
                name, _, buffer = job.data.partition(b"\0")
                pulled = {each.key: each.data for each in RecBuffer.unpack(buffer).records} if buffer else {}
                self.kept[name.decode()] = pulled or self._saved[job.session]
                return [], name, ""
            case JobKind.FETCH:
                return [], stored.get(job.data, b""), ""
            case JobKind.VACUUM_SCAN:
                empty = [
                    RecData(0, key, data).pack()
                    for key, data in stored.items()
                    if len(data) == RecordHeader.SIZE
                    and RecordHeader.unpack(data).dmaster == self.records.pnn
                ]
                return [b"".join(empty)] if empty else [], b"", ""
            case JobKind.FREELIST_SIZE:
                return [], struct.pack("=I", self.free_areas), ""
            case JobKind.FREEZE | JobKind.THAW | JobKind.CHECK | JobKind.REPACK:
                pass
        return [], b"", ""

    def _update(self, job: StartJob, stored: dict[bytes, bytes]) -> tuple[list[bytes], bytes, str]:
        buffer = RecBuffer.unpack(job.data)
        for record in buffer.records:
            old = stored.get(record.key)
            if old and RecordHeader.unpack(old).rsn >= record.header.rsn and old[24:] != record.value:
                return [], b"", f"the rsn of {record.key!r} is too old"
        stored.update({record.key: record.data for record in buffer.records})
        return [], b"", ""


class Harness:
    """One node with its fakes and a clock. Carries out effects, and keeps the others in `effects`."""

    def __init__(self, config: NodeConfig | None = None, *, start: bool = True, **changes: Any) -> None:
        self.config = config or one_node(**changes)
        self.records = FakeRecords(self.config.pnn)
        self.workers = Workers(self.records)
        self.node = Node(self.config, self.records)
        self.now_s = 100.0
        self.effects: list[Effect] = []
        self.listening: set[int] = set()
        self.nodes_file = NodesRead(0, self.config.nodes)
        #: The agreement on disk, and the error of further writes, "" if they succeed.
        self.agreement = ""
        self.history = self.config.history
        self.disk_error = ""
        #: The ids in the key file, and whether other nodes may get the keys.
        self.keys: tuple[str, ...] = ()
        self.has_secure_links = True
        self.host = FakeHost()
        self.addresses_file = PublicAddressesRead(0, self.config.public_addresses)
        #: None if the disk hangs.
        self.homes_file: HomeNodesRead | None = HomeNodesRead(0, ())
        self.hold_jobs = False
        self.held: list[StartJob] = []
        #: The result of scripts by event name. Other events succeed.
        self.verdicts: dict[str, tuple[int, str]] = {}
        #: The scripts that an event names if it fails.
        self.failing_scripts: frozenset[str] = frozenset()
        #: What events that succeed report, beside the text of their verdict.
        self.conditions: tuple[Condition, ...] = ()
        #: Every event that was run. With `hold_events`, they do not end.
        self.events: list[RunEvent] = []
        self.hold_events = False
        #: Events with these names do not end either.
        self.held_events: set[str] = set()
        #: How node actions end. None if they hang.
        self.action_result: ActionFinished | None = None
        #: For tests about defects. In all other tests a defect raises.
        self.keeps_defects = False
        self._reqid = 0
        if start:
            self.begin()

    def begin(self) -> None:
        """Start the node."""
        self.give(Started())

    def give(self, happened: Input) -> list[Effect]:
        """Give one input, and carry out everything that follows from it at once."""
        new: list[Effect] = []
        queue: list[Input] = [happened]
        while queue:
            effects = self.node.step(self.now_s, queue.pop(0))
            self.node.validate()
            for effect in effects:
                new.append(effect)
                queue.extend(self._carry_out(effect))
        self.effects += new
        return new

    def advance(self, seconds: float) -> list[Effect]:
        """Let time pass, and stop at every moment at which the node wants to be woken."""
        end_s = self.now_s + seconds
        new: list[Effect] = []
        while (due_s := self.node.deadline_s) is not None and due_s <= end_s:
            self.now_s = max(self.now_s, due_s)
            new += self.give(TimeElapsed())
            after = self.node.deadline_s
            assert after is None or after > self.now_s, "the node asks for the same moment again"
        self.now_s = end_s
        return new

    def pause_recoveries(self) -> None:
        """Enter recovery mode, which no leader ends before `resume_recoveries`."""
        state = self.node.state
        state.capabilities &= ~Capability.RECMASTER
        state.set_recmode(RecoveryMode.ACTIVE, "a test")
        self.give(TimeElapsed())

    def resume_recoveries(self) -> list[Effect]:
        """Let the node lead and recover again."""
        self.node.state.capabilities |= Capability.RECMASTER
        return self.give(TimeElapsed())

    def running_with_all(self) -> State:
        """Put a node into a running cluster: linked nodes are in its map, another node leads."""
        state = self.node.state
        lmasters = tuple(node.pnn for node in state.nodes if node.is_connected)
        for node in state.nodes:
            if node.is_connected:
                state.set_flags(node.pnn, NodeFlag(0), "a test")
        state.capabilities &= ~Capability.RECMASTER
        state.runstate = RunState.RUNNING
        state.set_map(FIRST_GENERATION, lmasters)
        state.membership.begin_map(FIRST_GENERATION, set(lmasters))
        state.set_recmode(RecoveryMode.NORMAL, "a test")
        self.node.components.lease.on_recovered()
        self.give(TimeElapsed())
        self.effects.clear()
        return state

    def connect(self, client_id: int = 7, pid: int = 4711) -> int:
        """Connect a local program. Returns its client id."""
        self.give(ClientConnected(client_id, pid, 0))
        return client_id

    def hang_up(self, client_id: int) -> list[Effect]:
        self.records.srvids.pop(client_id, None)
        return self.give(ClientGone(client_id, "end of file"))

    def send(
        self,
        client_id: int,
        opcode: int,
        data: bytes = b"",
        *,
        srvid: int = 0,
        flags: int = 0,
        dest: int = CURRENT_NODE,
    ) -> tuple[int, list[Effect]]:
        """Send a client's control. Returns its reqid and the effects."""
        self._reqid += 1
        control = ReqControl(
            generation=0,
            destnode=dest,
            srcnode=0,
            reqid=self._reqid,
            opcode=opcode,
            srvid=srvid,
            client_id=0,
            flags=flags,
            data=data,
        )
        return self._reqid, self.give(ClientControlArrived(client_id, control))

    def ask(self, opcode: int, data: bytes = b"", **where: Any) -> ReplyToClient:
        """Send a control from a client, connected for it if there is none. Returns the only reply."""
        client_id = (
            where.pop("client_id", None) or next(iter(self.node.state.clients), None) or self.connect()
        )
        reqid, effects = self.send(client_id, opcode, data, **where)
        replies = self.replies(effects, reqid)
        assert len(replies) == 1, effects
        return replies[0]

    @staticmethod
    def replies(effects: list[Effect], reqid: int) -> list[ReplyToClient]:
        """The replies to one control of a client among these effects."""
        return [each for each in effects if isinstance(each, ReplyToClient) and each.reqid == reqid]

    def attach(self, name: str = "test.tdb", opcode: Control = Control.DB_ATTACH) -> int:
        """Attach a database. Returns its id."""
        reply = self.ask(opcode, name.encode() + b"\0")
        assert reply.status == 0, reply
        number: int = struct.unpack("=I", reply.data)[0]
        return number

    def release_jobs(self) -> list[Effect]:
        """Let workers do the jobs that were held back."""
        self.hold_jobs = False
        held, self.held = self.held, []
        new: list[Effect] = []
        for job in held:
            for answer in self.workers.do(job):
                new += self.give(answer)
        return new

    def release_deeds(self) -> list[Effect]:
        """Let the host do the changes that were held back."""
        return [effect for happened in self.host.release() for effect in self.give(happened)]

    def _carry_out(self, effect: Effect) -> list[Input]:
        match effect:
            case ReportInternalError(_, error):
                if not self.keeps_defects:
                    raise error
            case Listen(srvid):
                self.listening.add(srvid)
            case Unlisten(srvid):
                self.listening.discard(srvid)
            case SendMessage(destnode, srvid, data):
                own = destnode == self.config.pnn or destnode in BROADCASTS
                if own and srvid in self.listening:
                    return [MessageArrived(self.config.pnn, srvid, data)]
            case StartJob():
                if self.hold_jobs:
                    self.held.append(effect)
                    return []
                return [*self.workers.do(effect)]
            case StopJob(job_id):
                self.held = [job for job in self.held if job.job_id != job_id]
            case RunEvent(event_id, name):
                self.events.append(effect)
                if not self.hold_events and name not in self.held_events:
                    ended = EventEnded(event_id, *self.verdicts.get(name, (0, "")))
                    if ended.status:
                        return [replace(ended, verdicts=ScriptVerdicts(failed=self.failing_scripts))]
                    return [replace(ended, text="", conditions=_reports(ended.text) + self.conditions)]
            case RunAction(request_id) if self.action_result is not None:
                return [replace(self.action_result, request_id=request_id)]
            case AddAddress() | RemoveAddress():
                return self.host.take(effect)
            case ProbeInterface(deed_id, address):
                return [AddressDone(deed_id, "the kernel refuses" if address in self.host.refusing else "")]
            case WaitForIdleClients(deed_id):
                return [AddressDone(deed_id, "a client is busy" if self.host.has_busy_client else "")]
            case HoldRequests(deed_id) | HoldReplies(deed_id) | DrainConnections(deed_id):
                return [AddressDone(deed_id)]
            case SilenceAddresses(deed_id):
                self.host.is_silent = True
                return [AddressDone(deed_id)]
            case ResumeAddresses():
                self.host.is_silent = False
            case ReadPublicAddresses(read_id):
                return [replace(self.addresses_file, read_id=read_id)]
            case ReadHomeNodes(read_id):
                return [] if self.homes_file is None else [replace(self.homes_file, read_id=read_id)]
            case ReadNodes(read_id):
                return [replace(self.nodes_file, read_id=read_id)]
            case ExportKeys(give_id):
                if not self.has_secure_links:
                    return [KeysExported(give_id, error="the link is not secure")]
                return [KeysExported(give_id, " ".join(self.keys).encode())]
            case ChangeKeys(change_id, ids, text):
                assert set(ids) <= {*self.keys, *text.decode().split()}
                self.keys = ids
                return [KeysRead(ids), KeysChanged(change_id)]
            case RenewLink(renew_id):
                return [LinkRenewed(renew_id, "" if self.has_secure_links else "there is no secure link")]
            case StoreHistory(keep_id, text):
                self.history = text
                return [HistoryStored(keep_id)]
            case ListKeptCopies(list_id):
                return [KeptCopiesListed(list_id, tuple(self.workers.kept))]
            case MeasureSpace():
                return [SpaceMeasured((0 if self.workers.is_disk_full else 1 << 30,))]
            case StorePendingFences():
                return [PendingFencesStored(self.disk_error)]
            case StoreQuorumConfig(keep_id, text):
                if not self.disk_error:
                    self.agreement = text
                return [QuorumConfigStored(keep_id, self.disk_error)]
            case _:
                pass
        return []


def one_node(**changes: Any) -> NodeConfig:
    """The configuration of a cluster's only node."""
    settings: dict[str, Any] = {
        "pnn": 0,
        "nodes": (NodesFileEntry(0, "10.0.0.1"),),
        "tunables": Tunables(pause_tolerance=0),
        "pid": 123,
        "wall_offset_s": 1_700_000_000.0,
    }
    return NodeConfig(**(settings | changes))


def several_nodes(count: int, pnn: int = 0, **changes: Any) -> NodeConfig:
    """The configuration of one of several nodes."""
    nodes = tuple(NodesFileEntry(number, f"10.0.0.{number + 1}") for number in range(count))
    return one_node(**({"pnn": pnn, "nodes": nodes} | changes))


def of_kind(effects: list[Effect], kind: type[Any]) -> list[Any]:
    """The effects of one kind."""
    return [effect for effect in effects if isinstance(effect, kind)]


NOREPLY = int(ControlFlag.NOREPLY)


def _reports(text: str) -> tuple[Condition, ...]:
    """The conditions for lines `SCRIPT: REPORT`."""
    lines = (line.partition(": ") for line in text.splitlines())
    return tuple(replace(parse_report(report), origin=script) for script, _, report in lines)
