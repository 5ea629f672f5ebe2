# SPDX-License-Identifier: GPL-3.0-or-later
"""The node actions behind `ctdbctl clients`, `files` and `close`."""

from __future__ import annotations

import time
from collections import Counter
from contextlib import closing, suppress
from typing import Final, NotRequired, TypedDict

from ctdbpy.client.connection import TimeUp
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ServiceError
from ctdbpy.host.ip import connections
from ctdbpy.host.ip.announcements import format_address
from ctdbpy.host.ip.netlink import Netlink
from ctdbpy.runtime import addresses, configured
from ctdbpy.runtime.node import Node
from ctdbpy.servers.api import api_server
from ctdbpy.servers.smb import configuration_cache
from ctdbpy.servers.smb.clients import descriptors, holders, hot_files, locking, open_files, traffic
from ctdbpy.servers.smb.clients.names import is_guess, matches_name, matches_path
from ctdbpy.servers.smb.clients.smbstatus import SmbOpen, SmbStatus, join_path
from ctdbpy.wire.records import db_id_of

#: Rates are measured over this time.
_SAMPLE_S: Final = 1.0
_RANGES_MAX: Final = 5
#: How often smbstatus is asked while it leaves out a file that the kernel knows to be open.
_READS_MAX: Final = 3
#: How long smbd may take to close a file. It does not answer, so smbstatus is polled.
_CLOSE_TIMEOUT_S: Final = 5.0
#: The daemon ignores a later answer. And smbstatus locks brlock.tdb before locking.tdb, and smbd after it, so
#: the two can deadlock. All users of that file then wait until smbstatus is killed.
_FAILBACK_TIMEOUT_S: Final = 5.0
#: A drain asks for the open files several times a second. testparm runs that often only if its input changes.
_CONFIGURATION_AGE_MAX_S: Final = 3600.0


class ClientRow(TypedDict):
    """A TCP connection. rates: the bytes a second that the client reads and writes."""

    client: str
    client_port: int
    protocol: str
    address: str
    rates: NotRequired[tuple[int, int]]


class SessionRow(TypedDict):
    """An SMB session on one of its channels."""

    client: str
    client_port: int
    node: int
    user: str
    shares: list[str]
    since_at: str | None


class FileRow(TypedDict):
    """A handle, as in `SmbOpen`. connection_handles: how many handles its connection has, of all files."""

    path: str
    file_path: str
    handle: str
    process: str
    node: int | None
    client: str | None
    users: list[str]
    shares: list[str]
    access_mask: int
    deny_mode: str
    oplock: str
    opened_s: int
    locks: int
    ranges: list[tuple[str, int, int]]
    connection_handles: int
    share_path: NotRequired[str]


class FileRows(TypedDict):
    """The first handles by path, and how many match in all."""

    rows: list[FileRow]
    total: int


class HolderRow(TypedDict):
    """A handle that would lose something. holds: some of `holders.KINDS`. address: the client's target."""

    path: str
    shares: list[str]
    users: list[str]
    client: str | None
    address: str | None
    holds: list[str]


class HolderRows(TypedDict):
    """The first such handles, those with the most certain loss first, and how many there are."""

    rows: list[HolderRow]
    total: int


class CloseResult(TypedDict):
    """The handles that are still open, the number of new ones, and the processes that have exited."""

    remaining: list[str]
    reopened: int
    exited: list[str]


def list_connections(node: Node) -> list[ClientRow]:
    """Connections from other hosts to this node's file services, or to any port of a public address.

    The web UI's are left out: a browser that shows this list would fill it.
    """
    public, local = set(addresses.public(node)), addresses.local()
    with closing(Netlink(connections.FAMILY)) as netlink:
        ports = connections.listening_ports(netlink) - api_server.own_ports(node)

    def read() -> list[connections.TcpSocket]:
        return [
            each
            for each in traffic.read_sockets()
            if each.port in traffic.PROTOCOLS
            or (format_address(each.address) in public and each.port in ports)
            if format_address(each.client) not in local
        ]

    began_s, before = time.monotonic(), read()
    if not before:
        return []
    time.sleep(_SAMPLE_S)
    duration_s = time.monotonic() - began_s
    return [
        ClientRow(
            client=format_address(each.client),
            client_port=each.client_port,
            protocol=traffic.PROTOCOLS.get(each.port, f"tcp/{each.port}"),
            address=format_address(each.address),
            rates=(round(each.sent_bytes / duration_s), round(each.received_bytes / duration_s)),
        )
        for each in traffic.since(before, read())
    ]


def list_sessions(_node: Node) -> list[SessionRow]:
    """The SMB sessions of all nodes."""
    return [
        SessionRow(
            client=client,
            client_port=port,
            node=pnn,
            user=each.user,
            shares=list(each.shares),
            since_at=each.since_at,
        )
        for process, sessions in SmbStatus().sessions.items()
        if (pnn := _node_of(process)) is not None
        for each in sessions
        for client, port in each.endpoints
    ]


def list_files(
    _node: Node,
    *,
    path: str,
    is_part: bool,
    limit: int,
    client: str = "",
    user: str = "",
    share: str = "",
    node: int | None = None,
    locked: bool = False,
) -> FileRows:
    """The handles of all nodes that pass the filters. A file includes its streams."""
    status = SmbStatus()
    opens = status.read_opens()
    counts = Counter(each.process for each in opens)
    if path:
        # Names that differ only in case are different files on the nodes.
        exact = [] if is_part else [each for each in opens if path in (each.path, each.file_path)]
        opens = exact or [each for each in opens if _has_path(status, each, path, is_part=is_part)]
        if not is_part:
            opens = [each for each in opens if not _is_guess(status, each, path)] or opens
    opens = [
        each
        for each in opens
        if (each.locks or not locked)
        and node in (None, _node_of(each.process))
        and (not client or client in status.clients_of(each))
        and matches_name(user, status.users_of(each))
        and matches_name(share, status.shares_of(each))
    ]
    opens.sort(key=lambda each: (each.path, each.opened_s, each.process))
    return FileRows(
        rows=[_to_row(status, each, counts[each.process]) for each in opens[:limit]], total=len(opens)
    )


def list_holding_processes(node: Node) -> list[int]:
    """The pids of this node's smbds whose clients would lose something. The daemon asks before a failback."""
    handles, doubtful = _holding_handles(node, SmbStatus(_FAILBACK_TIMEOUT_S))
    return sorted({each.pid for each in handles} | doubtful)


def list_busy_processes(node: Node) -> list[int]:
    """The pids of this node's smbds that have open files. The daemon asks before it resets kept clients."""
    pids = open_files.smbd_pids()
    return sorted(_open_files(node, pids, SmbStatus()).busy_pids()) if pids else []


def list_open_files(node: Node, *, limit: int) -> HolderRows:
    """The handles on this node that a drain waits for. Some may hold nothing."""
    pids, status = open_files.smbd_pids(), SmbStatus()
    handles = _open_files(node, pids, status).handles() if pids else []
    return _to_holder_rows(status, handles, _read_targets(), "", limit)


def list_holders(node: Node, *, address: str, limit: int) -> HolderRows:
    """The handles on this node that would lose something; with an address, those of its clients."""
    targets = _read_targets()
    if address and not any(address in each for each in targets.values()):
        return HolderRows(rows=[], total=0)
    status = SmbStatus()
    return _to_holder_rows(status, _holding_handles(node, status)[0], targets, address, limit)


def close_handles(node: Node, *, path: str, handles: list[str]) -> CloseResult:
    """Close these handles of a file or of its streams, on any node, and wait until they are gone."""
    status = SmbStatus()

    def read_opens() -> list[SmbOpen]:
        return [each for each in status.read_opens() if path in (each.path, each.file_path)]

    before = read_opens()
    targets = [each for each in before if each.handle in handles and each.process in status.sessions]
    paths = {each.path for each in targets}
    with node.connect(timeout_s=10.0) as daemon:
        messages = {
            message
            for record in daemon.traverse(db_id_of(locking.DATABASE))
            if (record_path := locking.path_in(record.data)) in paths
            for each in targets
            if each.path == record_path
            for message in locking.close_messages(record.key, record.data, each, status.version)
        }
        for message in messages:
            daemon.message(*message)
        after: set[str] = set()

        def are_closed() -> bool | None:
            nonlocal after
            after = {each.handle for each in read_opens()}
            return after.isdisjoint(handles) or None

        with suppress(TimeUp):
            Cluster(daemon, limit_s=_CLOSE_TIMEOUT_S if messages else 0).until("it is closed", are_closed)
    if not messages and after & {each.handle for each in targets}:
        raise ServiceError(f"cannot close '{path}': the records of this version of Samba are not understood")
    return CloseResult(
        remaining=sorted(after & set(handles)),
        reopened=len(after - {each.handle for each in before}),
        exited=sorted({each.process for each in targets} - status.read_sessions().keys()),
    )


def read_paths(node: Node, *, keys: list[str]) -> dict[str, str]:
    """See `hot_files.read_paths`."""
    with node.connect(timeout_s=10.0) as daemon:
        return hot_files.read_paths(daemon, keys)


def read_hot_records(node: Node, *, records: list[list[str]]) -> list[tuple[str | None, int]]:
    """For each database and key in hexadecimal: the path of its file, and the rsn of this node's copy."""
    keys = [key for database, key in records if database in hot_files.FILE_DATABASES]
    with node.connect(timeout_s=10.0) as daemon:
        paths = hot_files.read_paths(daemon, keys)
        return [(paths.get(key), hot_files.read_rsn(daemon, database, key)) for database, key in records]


def _holding_handles(node: Node, status: SmbStatus) -> tuple[list[SmbOpen], set[int]]:
    """This node's handles that would lose something, and the pids that may have such a handle unlisted."""
    with node.connect(timeout_s=10.0) as daemon:
        pnn = daemon.pnn
    configuration = configuration_cache.load(node)
    directories = [each.directory for each in configuration.shares()] if configuration else []
    before = descriptors.read(directories)
    handles: dict[tuple[str, str], SmbOpen] = {}
    for _ in range(_READS_MAX):
        handles |= {
            (each.handle, each.path): each for each in status.read_opens() if _node_of(each.process) == pnn
        }
        listed = {(each.pid, each.file_name.rpartition("/")[2]) for each in handles.values()}
        now = descriptors.read(directories)
        unlisted = {each for each in now if (each.pid, each.name) not in listed}
        # A file that was opened meanwhile is no reason for another try, or a busy node would need them all.
        if unlisted.isdisjoint(before):
            break
    doubtful = {each.pid for each in now if each.is_writable or each in unlisted}
    return [each for each in handles.values() if holders.held_by(each)], doubtful


def _open_files(node: Node, pids: list[int], status: SmbStatus) -> open_files.OpenFiles:
    def read_handles() -> list[SmbOpen]:
        with node.connect(timeout_s=10.0) as daemon:
            pnn = daemon.pnn
        return [each for each in status.read_opens() if _node_of(each.process) == pnn]

    configuration = configuration_cache.current(node, _CONFIGURATION_AGE_MAX_S)
    directories = map(str, configured.paths(node).databases)
    return open_files.OpenFiles(pids, configuration, directories, read_handles)


def _read_targets() -> dict[tuple[str, int], set[str]]:
    """By a client's address and port, the addresses of this host that it is connected to."""
    targets: dict[tuple[str, int], set[str]] = {}
    for socket in traffic.read_sockets():
        endpoint = format_address(socket.client), socket.client_port
        targets.setdefault(endpoint, set()).add(format_address(socket.address))
    return targets


def _to_holder_rows(
    status: SmbStatus,
    handles: list[SmbOpen],
    targets: dict[tuple[str, int], set[str]],
    address: str,
    limit: int,
) -> HolderRows:
    found = []
    for handle in handles:
        endpoints = [
            each for session in status.sessions.get(handle.process, []) for each in session.endpoints
        ]
        used = sorted({target for each in endpoints for target in targets.get(each, ())})
        if not address or address in used:
            found.append((holders.held_by(handle), handle, address or next(iter(used), None)))
    found.sort(key=lambda each: (holders.rank(each[0]), each[1].path))
    rows = [
        HolderRow(
            path=handle.path,
            shares=status.shares_of(handle),
            users=status.users_of(handle) or [f"uid {handle.uid}"],
            client=next(iter(status.clients_of(handle)), None),
            address=target,
            holds=kinds,
        )
        for kinds, handle, target in found[:limit]
    ]
    return HolderRows(rows=rows, total=len(found))


def _node_of(process: str) -> int | None:
    """None for a persistent handle whose client is disconnected."""
    pnn, colon, _pid = process.partition(":")
    return int(pnn) if colon else None


def _has_path(status: SmbStatus, handle: SmbOpen, typed: str, *, is_part: bool) -> bool:
    shares = status.shares_of(handle)
    return any(
        matches_path(
            typed,
            join_path(handle.share_path, name),
            [join_path(each, name) for each in shares],
            is_part=is_part,
        )
        for name in {handle.name, handle.file_name}
    )


def _is_guess(status: SmbStatus, handle: SmbOpen, typed: str) -> bool:
    return is_guess(typed, [f"/{handle.name.removesuffix(':$DATA')}", f"/{handle.file_name}"])


def _to_row(status: SmbStatus, handle: SmbOpen, connection_handles: int) -> FileRow:
    return FileRow(
        path=handle.path,
        file_path=handle.file_path,
        handle=handle.handle,
        process=handle.process,
        node=_node_of(handle.process),
        client=next(iter(status.clients_of(handle)), None),
        users=status.users_of(handle) or [f"uid {handle.uid}"],
        shares=status.shares_of(handle),
        access_mask=handle.access_mask,
        deny_mode=handle.deny_mode,
        oplock=handle.oplock,
        opened_s=handle.opened_s,
        locks=len(handle.locks),
        ranges=list(handle.locks[:_RANGES_MAX]),
        connection_handles=connection_handles,
        share_path=handle.share_path,
    )
