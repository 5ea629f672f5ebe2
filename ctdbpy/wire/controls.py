# SPDX-License-Identifier: GPL-3.0-or-later
"""The data in each control's request and reply, and its encoding.

The size of a request's data is checked if upstream's daemon checks it. If upstream ignores the data of a
request that should have none, it is ignored here, too. Source: Samba's ctdb/server/ctdb_control.c.
"""

from __future__ import annotations

import importlib
from collections.abc import Mapping
from functools import cache
from types import MappingProxyType
from typing import Any, Final

from ctdbpy.errors import ProtocolError
from ctdbpy.wire.buffers import Buffer
from ctdbpy.wire.codecs import (
    I32,
    U32,
    U64,
    Codec,
    Double,
    Ignored,
    Nothing,
    PaddedU32,
    Str0,
    Str0OrNothing,
    StrN,
    StructureCodec,
    Text,
)
from ctdbpy.wire.opcodes import Control

__all__ = [
    "CONTROLS",
    "Control",
    "ControlSpec",
    "decode_reply",
    "decode_request",
    "encode_reply",
    "encode_request",
]

#: A codec, or the module and name of a structure. Importing all structures would slow down each tool.
_Shape = Codec[Any] | str


class ControlSpec:
    """A control with the codecs of its request and reply. A daemon answers an obsolete one with status -1."""

    __slots__ = ("_reply", "_request", "control", "note", "obsolete")

    def __init__(
        self, control: Control, request: _Shape, reply: _Shape, obsolete: bool = False, note: str = ""
    ) -> None:
        self.control: Final = control
        self.obsolete: Final = obsolete
        self.note: Final = note
        self._request = request
        self._reply = reply

    @property
    def request(self) -> Codec[Any]:
        return _codec_of(self._request)

    @property
    def reply(self) -> Codec[Any]:
        return _codec_of(self._reply)


def decode_request(opcode: int, data: Buffer) -> Any:
    """Decode the data of a request: a structure, a plain value, or None if the control has no data.

    Raises:
        ProtocolError: the opcode is unknown, or the data is not valid for it.
    """
    spec = _spec_of(opcode)
    size = spec.request.size
    if size is not None and len(data) != size:
        raise ProtocolError(
            f"cannot decode request of control {spec.control.name!r}: it takes {size} bytes, got {len(data)}"
        )
    return spec.request.unpack(data)


def encode_request(opcode: int, value: object = None) -> bytes:
    """Encode the data of a request. The value is None if the control has no data."""
    return _spec_of(opcode).request.pack(value)


def decode_reply(opcode: int, data: Buffer) -> Any:
    """Decode the data of a successful reply; None if it has only a status.

    Raises:
        ProtocolError: the opcode is unknown, or the data is not valid for it.
    """
    return _spec_of(opcode).reply.unpack(data)


def encode_reply(opcode: int, value: object = None) -> bytes:
    """Encode the data of a reply. The value is None if there is none, as after every failure."""
    return b"" if value is None else _spec_of(opcode).reply.pack(value)


def _spec_of(opcode: int) -> ControlSpec:
    spec = _BY_OPCODE.get(opcode)
    if spec is None:
        raise ProtocolError(f"cannot find control {opcode}: there is none of that number")
    return spec


def _live(control: Control, request: _Shape, reply: _Shape, note: str = "") -> ControlSpec:
    return ControlSpec(control, request, reply, False, note)


def _obsolete(control: Control) -> ControlSpec:
    return ControlSpec(control, Ignored, Ignored, True, "obsolete")


@cache
def _codec_of(shape: _Shape) -> Codec[Any]:
    if isinstance(shape, Codec):
        return shape
    module, name = shape.split(".")
    return StructureCodec[Any](getattr(importlib.import_module(f"ctdbpy.wire.{module}"), name))


_SPECS: Final = (
    _live(Control.PROCESS_EXISTS, I32, Nothing, "status 0 if this process is a client of the node"),
    _live(Control.STATISTICS, Nothing, "statistics.Statistics"),
    _live(Control.PING, Nothing, Nothing, "status is the number of clients"),
    _live(Control.GETDBPATH, U32, Str0),
    _live(Control.GETVNNMAP, Ignored, "nodes.VnnMap"),
    _live(Control.SETVNNMAP, "nodes.VnnMap", Nothing, "only while recovery is active"),
    _live(Control.GET_DEBUG, Nothing, I32),
    _live(Control.SET_DEBUG, I32, Nothing),
    _live(Control.GET_DBMAP, Ignored, "databases.DbIdMap"),
    _live(Control.GET_RECMODE, Ignored, Nothing, "status is the recovery mode"),
    _live(Control.SET_RECMODE, U32, Nothing, "may answer late"),
    _live(Control.STATISTICS_RESET, Nothing, Nothing),
    _live(Control.DB_ATTACH, Str0, U32, "answers late in recovery"),
    _live(Control.TRAVERSE_START, "databases.TraverseStart", Nothing),
    _live(Control.TRAVERSE_ALL, "databases.TraverseAll", Nothing, "broadcast, no reply"),
    _live(Control.TRAVERSE_DATA, "records.RecData", Nothing, "no reply"),
    _live(Control.REGISTER_SRVID, Ignored, Nothing, "the srvid is in the packet"),
    _live(Control.DEREGISTER_SRVID, Ignored, Nothing, "the srvid is in the packet"),
    _live(Control.GET_DBNAME, U32, Str0),
    _live(Control.ENABLE_SEQNUM, U32, Nothing),
    _live(Control.UPDATE_SEQNUM, U32, Nothing, "broadcast, no reply"),
    _live(Control.DUMP_MEMORY, Nothing, Text),
    _live(Control.GET_PID, Ignored, Nothing, "status is the pid"),
    _live(Control.FREEZE, Nothing, Nothing, "answers late"),
    _live(Control.GET_PNN, Ignored, Nothing, "status is the pnn"),
    _live(Control.SHUTDOWN, Ignored, Nothing, "normally without a reply"),
    _live(Control.TCP_CLIENT, "addresses.Connection", Nothing),
    _live(Control.TCP_ADD, "addresses.Connection", Nothing),
    _live(Control.TCP_REMOVE, "addresses.Connection", Nothing),
    _live(Control.STARTUP, Nothing, Nothing, "broadcast: peers send their tickle lists again"),
    _live(Control.SET_TUNABLE, "misc.TunableValue", Nothing, "status 1 if obsolete"),
    _live(Control.GET_TUNABLE, StrN, U32, "status -22 if unknown"),
    _live(Control.LIST_TUNABLES, Ignored, "misc.VarList"),
    _live(Control.MODIFY_FLAGS, "nodes.NodeFlagChange", Nothing),
    _live(Control.GET_ALL_TUNABLES, Nothing, "tunables.Tunables"),
    _live(
        Control.GET_TCP_TICKLE_LIST,
        "addresses.SockAddr",
        "addresses.TickleList",
        "port 0 is every port; status 1 if no public IP",
    ),
    _live(Control.SET_TCP_TICKLE_LIST, "addresses.TickleList", Nothing),
    _live(Control.DB_ATTACH_PERSISTENT, Str0, U32, "answers late in recovery"),
    _live(Control.UPDATE_RECORD, "records.RecBuffer", Nothing, "answers late"),
    _live(Control.SEND_GRATUITOUS_ARP, "addresses.AddrInfo", Nothing),
    _live(Control.WIPE_DATABASE, "databases.TransDb", Nothing),
    _live(Control.UPTIME, Ignored, "nodes.Uptime"),
    _live(Control.START_RECOVERY, Ignored, Nothing, "answers when the event has run"),
    _live(Control.END_RECOVERY, Ignored, Nothing, "answers when the event has run"),
    _live(Control.RELOAD_NODES_FILE, Nothing, Nothing),
    _live(
        Control.TRY_DELETE_RECORDS,
        "records.RecBuffer",
        "records.RecBuffer",
        "answers the records that were not deleted",
    ),
    _live(Control.ADD_PUBLIC_IP, "addresses.AddrInfo", Nothing),
    _live(Control.DEL_PUBLIC_IP, "addresses.AddrInfo", Nothing),
    _live(Control.GET_CAPABILITIES, Ignored, U32),
    _live(Control.START_PERSISTENT_UPDATE, U32, Nothing, "obsolete upstream, but still executed"),
    _live(Control.CANCEL_PERSISTENT_UPDATE, U32, Nothing, "obsolete upstream, but still executed"),
    _live(Control.RECD_PING, Nothing, Nothing),
    _live(
        Control.RELEASE_IP,
        "addresses.PublicIp",
        Nothing,
        "pnn is the next owner; answers when the event has run",
    ),
    _live(Control.TAKEOVER_IP, "addresses.PublicIp", Nothing, "answers when the event has run"),
    _live(Control.GET_PUBLIC_IPS, Nothing, "addresses.PublicIpList", "flag PUBLIC_IP_ONLY_AVAILABLE"),
    _live(Control.GET_NODEMAP, Ignored, "nodes.NodeMap"),
    _live(Control.TRAVERSE_KILL, "databases.TraverseStart", Nothing, "broadcast, no reply"),
    _live(Control.RECD_RECLOCK_LATENCY, Double, Nothing),
    _live(Control.GET_RECLOCK_FILE, Nothing, Str0OrNothing),
    _live(Control.STOP_NODE, Nothing, Nothing),
    _live(Control.CONTINUE_NODE, Nothing, Nothing),
    _live(Control.SET_LMASTERROLE, U32, Nothing),
    _live(Control.SET_RECMASTERROLE, U32, Nothing),
    _live(Control.SET_BAN_STATE, "nodes.BanState", Nothing),
    _live(Control.GET_BAN_STATE, Nothing, "nodes.BanState"),
    _live(Control.REGISTER_NOTIFY, "misc.NotifyData", Nothing),
    _live(Control.DEREGISTER_NOTIFY, U64, Nothing),
    _live(
        Control.TRANS3_COMMIT, "records.RecBuffer", Nothing, "status 0 done, 1 failed, 2 ended by a recovery"
    ),
    _live(Control.GET_DB_SEQNUM, PaddedU32, U64),
    _live(Control.DB_SET_HEALTHY, U32, Nothing),
    _live(Control.DB_GET_HEALTH, U32, Str0OrNothing, "no data is healthy"),
    _live(Control.GET_PUBLIC_IP_INFO, "addresses.SockAddr", "addresses.PublicIpInfo"),
    _live(Control.GET_IFACES, Nothing, "addresses.IfaceList"),
    _live(Control.SET_IFACE_LINK_STATE, "addresses.Iface", Nothing),
    _live(Control.TCP_ADD_DELAYED_UPDATE, "addresses.Connection", Nothing),
    _live(Control.GET_STAT_HISTORY, Nothing, "statistics.StatisticsList"),
    _live(Control.SCHEDULE_FOR_DELETION, "databases.KeyData", Nothing),
    _live(Control.SET_DB_READONLY, U32, Nothing),
    _live(Control.TRAVERSE_START_EXT, "databases.TraverseStartExt", Nothing),
    _live(Control.GET_DB_STATISTICS, U32, "statistics.DbStatistics"),
    _live(Control.SET_DB_STICKY, U32, Nothing),
    _live(Control.RELOAD_PUBLIC_IPS, Nothing, Nothing, "answers late"),
    _live(Control.TRAVERSE_ALL_EXT, "databases.TraverseAllExt", Nothing, "broadcast, no reply"),
    _live(Control.IPREALLOCATED, Nothing, Nothing, "answers when the event has run"),
    _live(Control.GET_RUNSTATE, Nothing, U32),
    _live(Control.DB_DETACH, U32, Nothing),
    _live(Control.GET_NODES_FILE, Ignored, "nodes.NodeMap"),
    _live(Control.DB_FREEZE, U32, Nothing, "answers late"),
    _live(Control.DB_THAW, U32, Nothing),
    _live(Control.DB_TRANSACTION_START, "databases.TransDb", Nothing),
    _live(Control.DB_TRANSACTION_COMMIT, "databases.TransDb", Nothing),
    _live(Control.DB_TRANSACTION_CANCEL, U32, Nothing),
    _live(Control.DB_PULL, "databases.PullDbExt", U32, "answers the number of records, which go as messages"),
    _live(Control.DB_PUSH_START, "databases.PullDbExt", Nothing),
    _live(Control.DB_PUSH_CONFIRM, U32, U32, "answers the number of records"),
    _live(Control.DB_OPEN_FLAGS, U32, I32),
    _live(Control.DB_ATTACH_REPLICATED, Str0, U32, "answers late in recovery"),
    _live(
        Control.CHECK_PID_SRVID, "misc.PidSrvid", Nothing, "status 0 if this process has registered the srvid"
    ),
    _live(Control.TUNNEL_REGISTER, Ignored, Nothing, "the tunnel is in the packet as srvid"),
    _live(Control.TUNNEL_DEREGISTER, Ignored, Nothing, "the tunnel is in the packet as srvid"),
    _live(Control.VACUUM_FETCH, "records.RecBuffer", Nothing),
    _live(Control.DB_VACUUM, "databases.DbVacuum", Nothing, "answers late"),
    _live(Control.ECHO_DATA, "misc.EchoData", "misc.EchoData"),
    _live(Control.DISABLE_NODE, Nothing, Nothing),
    _live(Control.ENABLE_NODE, Nothing, Nothing),
    _live(Control.TCP_CLIENT_DISCONNECTED, "addresses.Connection", Nothing, "since Samba 4.18.11"),
    _live(Control.TCP_CLIENT_PASSED, "addresses.Connection", Nothing, "since Samba 4.18.11"),
    _live(Control.START_IPREALLOCATE, Nothing, Nothing, "newer than 4.17; answers when the event has run"),
    _live(
        Control.PUSH_RECORD,
        "databases.PushRecord",
        Nothing,
        "since 4.25; answered when all nodes have the copy",
    ),
    _live(Control.PUSH_RECORD_STORE, "databases.PushRecord", Nothing, "since 4.25; between nodes"),
    _live(Control.GET_DB_GENERATIONS, Nothing, "extensions.DbGenerations", "ours"),
    _live(
        Control.GET_REASONS, U32, "extensions.ReasonReport", "ours; for one node, or for all with UNKNOWN_PNN"
    ),
    _live(
        Control.GET_PLACEMENTS,
        "addresses.SockAddr",
        "extensions.Placements",
        "ours; for one address, or for all with 0.0.0.0",
    ),
    _live(
        Control.GET_CONNECTIONS,
        U32,
        "extensions.ServedConnections",
        "ours; waits a moment for at most this many",
    ),
    _live(Control.GET_LEADER, Nothing, U32, "ours; UNKNOWN_PNN if there is none"),
    _live(
        Control.CONFIGURE,
        "extensions.ConfigurationRequest",
        "extensions.ConfigurationReport",
        "ours; answers late",
    ),
    _live(
        Control.TRY_CONFIGURATION,
        "extensions.TrialRequest",
        Nothing,
        "ours; a change is rolled back unless confirmed",
    ),
    _live(Control.START_RELEASE, U32, Nothing, "ours; the file system is about to release this lost node"),
    _live(Control.LEAVE_OUT, U32, Nothing, "ours; stop confirming this node; status: what is heard of it"),
    _live(Control.CONFIRM_FENCED, U32, Nothing, "ours; tells the leader that this node is certainly off"),
    _live(Control.GET_PROFILES, Nothing, "profiles.Profiles", "ours; the profiles that this node knows"),
    _live(Control.AGREE, Str0, Nothing, "ours; the quorum that all nodes follow from now on"),
    _live(
        Control.GET_NODE_NAMES, Nothing, "profiles.Profiles", "ours; only the field `name` of the profiles"
    ),
    _live(
        Control.GET_LEFT_GENERATIONS,
        Nothing,
        "extensions.DbGenerations",
        "ours; of a stopped node's old copies",
    ),
    _live(Control.KEEP_EMPTY, "databases.TransDb", Nothing, "ours; an empty copy gets this generation"),
    _live(Control.PULL_LEFT_COPY, "databases.PullDbExt", U32, "ours; DB_PULL of a stopped node's old copy"),
    _live(Control.GET_REBUILD_STATE, Nothing, "directory.RebuildState", "ours; what needs a full rebuild"),
    _live(Control.REBUILD_DIRECTORY, "directory.DirectoryRequest", Nothing, "ours; one step; answers late"),
    _live(
        Control.CLAIM_RANGES,
        "directory.DirectoryData",
        "directory.DirectoryData",
        "ours; the sender gets the free ones",
    ),
    _live(
        Control.LOOK_UP_RANGES,
        "directory.DirectoryData",
        "directory.DirectoryData",
        "ours; the receiver gets the free ones",
    ),
    _live(
        Control.REPORT_COPIES,
        "directory.DirectoryData",
        "directory.DirectoryData",
        "ours; keys and rsns for their lmaster",
    ),
    _live(
        Control.FETCH_COPIES,
        "directory.DirectoryData",
        "directory.DirectoryData",
        "ours; records that an lmaster adopts",
    ),
    _live(Control.TRY_EMPTY_RECORDS, "records.RecBuffer", "records.RecBuffer", "ours; the headers stay"),
    _live(Control.CONFIRM_LEFT_COPY, "databases.TransDb", Nothing, "ours; a recovery has used this old copy"),
    _live(
        Control.GET_UNCONFIRMED_COPIES,
        Nothing,
        "extensions.DbGenerations",
        "ours; old copies that no recovery has used",
    ),
    _live(Control.GET_COPY, U32, "histories.Copy", "ours; content and history of a frozen database"),
    _live(
        Control.SET_HISTORY,
        "histories.DbHistory",
        Nothing,
        "ours; the history of the open transaction's records",
    ),
    _live(Control.RETIRE, Nothing, Nothing, "ours; the node shuts down in order to be deleted"),
    _live(Control.FORCE_QUORUM, Nothing, Nothing, "ours; the connected nodes go on without a majority"),
    _live(Control.ACCEPT_STALE, Nothing, Nothing, "ours; the node stops waiting for newer databases"),
    _live(Control.GET_KEPT_COPIES, Nothing, Text, "ours; one path on each line"),
    _live(Control.DISMISS_KEPT_COPIES, Str0, Text, "ours; of a database, or of all; returns those left"),
    _live(Control.GET_KEYS, Nothing, Text, "ours; the key file, only for daemons with secure links"),
    _live(
        Control.GET_HEARTBEATS,
        Nothing,
        "profiles.Profiles",
        "ours; which heartbeats are signed, and refused ones",
    ),
    _live(Control.RENEW_LINK, U32, Nothing, "ours; replaces the connection to this node; answers late"),
    _live(
        Control.GET_EVENTS,
        "extensions.EventsWanted",
        "extensions.NodeEvents",
        "ours; waits a moment for the next event",
    ),
    _live(
        Control.GET_SCRIPTS, Str0, "events.EventStatus", "ours; how an event's scripts last ended on the node"
    ),
    _live(
        Control.GET_LMASTER,
        "databases.KeyData",
        U32,
        "ours; UNKNOWN_PNN if this node does not know the range",
    ),
    _live(
        Control.GET_FENCES, Nothing, "fences.FenceStates", "ours; what this node knows about fence devices"
    ),
    _live(
        Control.CHECK_FENCE,
        U32,
        "fences.FenceStates",
        "ours; asks the fence devices of this node now; answers late",
    ),
    _live(
        Control.GET_SILENCES, Nothing, "fences.Silences", "ours; for how long other nodes were not confirmed"
    ),
    _live(
        Control.COMMIT_HERE,
        "records.RecBuffer",
        Nothing,
        "ours; the leader commits for a client of a remote node; answers late",
    ),
    _live(
        Control.STAND_BY,
        U64,
        "sites.RemoteCopies",
        "ours; a remote node freezes, and sends its records to a srvid",
    ),
    _live(
        Control.SET_REMOTE_MEMBERS,
        "nodes.VnnMap",
        Nothing,
        "ours; the remote nodes that take part in a generation",
    ),
    _live(Control.RESUME, "nodes.VnnMap", Nothing, "ours; a remote node serves together with these members"),
    _live(
        Control.RECLAIM, "sites.Reclaim", Nothing, "ours; one step in taking back the records of remote nodes"
    ),
    _live(Control.PROMOTE, Nothing, Nothing, "ours; this node's site becomes the main site"),
    _live(Control.CHECK_HEALTH, Nothing, U32, "ours; runs the event `monitor` now; answers late"),
    _live(
        Control.CHECK_FAULTS,
        Nothing,
        "extensions.CheckedFaults",
        "ours; runs the event `monitor` now, also beyond known faults; answers late",
    ),
    _live(
        Control.GET_FALLBACK_IPS,
        Nothing,
        "addresses.PublicIpList",
        "ours; what it serves if no other node can",
    ),
    _live(
        Control.PLAN_FAILBACK,
        "addresses.PublicIpList",
        "addresses.PublicIpList",
        "ours; which of these addresses may move for balance",
    ),
    _live(Control.FAIL_BACK_IP, "addresses.PublicIp", Nothing, "ours; RELEASE_IP unless that breaks a lock"),
    _live(Control.MOVE_IP, "addresses.PublicIp", Text, "ours; a release or takeover that keeps SMB clients"),
    _live(Control.FORWARD_CLIENTS, "forwarding.KeptClients", "forwarding.Forwardings", "ours"),
    _live(Control.GET_KEPT_CLIENTS, Nothing, "forwarding.KeptClients", "ours"),
    _live(Control.CUT_CLIENTS, "forwarding.CutRequest", Nothing, "ours"),
    _live(Control.DRAIN_NODE, Nothing, Nothing, "ours; DISABLE_NODE that keeps SMB clients"),
    _live(Control.RUN_ACTION, Text, Text, "ours; JSON; answers late"),
    _live(Control.PAUSE_CLUSTER, "extensions.PauseRequest", Nothing, "ours; answers late"),
    _live(Control.SET_REQUESTER, Text, Nothing, "ours"),
    _obsolete(Control.GET_NODEMAPv4),
    _obsolete(Control.SET_DMASTER),
    _obsolete(Control.PULL_DB),
    _obsolete(Control.PUSH_DB),
    _obsolete(Control.SET_CALL),
    _obsolete(Control.GET_RECMASTER),
    _obsolete(Control.SET_RECMASTER),
    _obsolete(Control.THAW),
    _obsolete(Control.GET_MONMODE),
    _obsolete(Control.TAKEOVER_IPv4),
    _obsolete(Control.RELEASE_IPv4),
    _obsolete(Control.GET_PUBLIC_IPSv4),
    _obsolete(Control.KILL_TCP),
    _obsolete(Control.REGISTER_SERVER_ID),
    _obsolete(Control.UNREGISTER_SERVER_ID),
    _obsolete(Control.CHECK_SERVER_ID),
    _obsolete(Control.GET_SERVER_ID_LIST),
    _obsolete(Control.PERSISTENT_STORE),
    _obsolete(Control.TRANSACTION_START),
    _obsolete(Control.TRANSACTION_COMMIT),
    _obsolete(Control.ENABLE_MONITOR),
    _obsolete(Control.DISABLE_MONITOR),
    _obsolete(Control.RUN_EVENTSCRIPTS),
    _obsolete(Control.TRANS2_COMMIT),
    _obsolete(Control.TRANS2_FINISHED),
    _obsolete(Control.TRANS2_ERROR),
    _obsolete(Control.TRANS2_COMMIT_RETRY),
    _obsolete(Control.GET_EVENT_SCRIPT_STATUS),
    _obsolete(Control.SET_RECLOCK_FILE),
    _obsolete(Control.SET_NATGWSTATE),
    _obsolete(Control.ENABLE_SCRIPT),
    _obsolete(Control.DISABLE_SCRIPT),
    _obsolete(Control.SET_DB_PRIORITY),
    _obsolete(Control.GET_DB_PRIORITY),
    _obsolete(Control.TRANSACTION_CANCEL),
    _obsolete(Control.TRANS2_ACTIVE),
    _obsolete(Control.GET_LOG),
    _obsolete(Control.CLEAR_LOG),
    _obsolete(Control.CHECK_SRVIDS),
    _obsolete(Control.RECEIVE_RECORDS),
)

#: All controls that upstream has ever had, and our own.
CONTROLS: Final[Mapping[Control, ControlSpec]] = MappingProxyType({spec.control: spec for spec in _SPECS})

_BY_OPCODE: Final[dict[int, ControlSpec]] = {int(control): spec for control, spec in CONTROLS.items()}
