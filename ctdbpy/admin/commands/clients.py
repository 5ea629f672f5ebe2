# SPDX-License-Identifier: GPL-3.0-or-later
"""Who is connected, who has a file open, and closing it by force."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from ipaddress import ip_address
from typing import Any, Final

from ctdbpy.admin.commands import nfs_clients
from ctdbpy.admin.commands.answers import Answer, Done, format_timestamp
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.commands.nfs_clients import NfsClient
from ctdbpy.admin.commands.serving import PEER_TIMEOUT_S, find_serving_node
from ctdbpy.client.background import start_query
from ctdbpy.client.connection import Connection
from ctdbpy.client.forwarding import kept_by_node
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.targets import nodes_of, reasons_of, resolve_node
from ctdbpy.conditions import codes
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.runtime.node_actions import ask_nodes, require_all, run_on_node, run_on_nodes
from ctdbpy.servers.nfs.subject import FREE_LOCKS
from ctdbpy.servers.smb.clients import actions, locking
from ctdbpy.servers.smb.clients.actions import FileRow
from ctdbpy.servers.smb.clients.names import is_guess, matches_name
from ctdbpy.servers.smb.clients.smbstatus import ACCESS
from ctdbpy.servers.smb.subject import CLOSE_HANDLES, LIST_CONNECTIONS, LIST_FILES, LIST_SESSIONS
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

DEFAULT_LIMIT: Final = 200
#: More rows would not fit into the result of a node action.
LIMIT_MAX: Final = 5000
_TEXT_MAX: Final = 4096
#: How many files or users a sentence names.
_NAMES_MAX: Final = 5
#: How long `why` waits for smbstatus while a record is known to be locked, and until a daemon knows that.
_LOCKED_TIMEOUT_S: Final = 3.0
_NAMING_TIMEOUT_S: Final = 12.0
_DENIED: Final = {"DENY_NONE": "", "DENY_READ": "read", "DENY_WRITE": "write", "DENY_ALL": "read, write"}


@dataclass(frozen=True, slots=True)
class ConnectedClient(Answer):
    """A client's connection. One that several SMB users share is listed for each of them.

    Attributes:
        protocol: `SMB`, `NFS`, `iSCSI`, or `tcp/PORT` for another port of a public address.
        address: The address that the client has connected to.
        user: Known only for SMB, as are `shares` and `since_at`.
        read_bytes_per_s: What the connection has carried to the client in the last second, with the headers
            of its protocol. `write_bytes_per_s` is the other direction.
        is_forwarded: The address has moved to another node, which forwards the client's packets to `node`.
    """

    client: str
    client_port: int
    protocol: str
    node: int
    address: str | None
    user: str | None = None
    shares: tuple[str, ...] = ()
    since_at: str | None = None
    name: str | None = None
    read_bytes_per_s: int | None = None
    write_bytes_per_s: int | None = None
    is_forwarded: bool = False


@dataclass(frozen=True, slots=True)
class NodeTraffic(Answer):
    """The sums of the connections to one node."""

    node: int
    connections: int
    read_bytes_per_s: int
    write_bytes_per_s: int
    name: str | None = None


@dataclass(frozen=True, slots=True)
class ClientList(Answer):
    """The first of `total` connections. `nodes` has the sums of all. `warnings` say what is missing."""

    clients: tuple[ConnectedClient, ...]
    total: int
    warnings: tuple[str, ...] = ()
    nodes: tuple[NodeTraffic, ...] = ()
    nfs_clients: tuple[NfsClient, ...] = ()


@dataclass(frozen=True, slots=True)
class OpenFile(Answer):
    """An SMB client's handle of a file or directory.

    Attributes:
        client: Not set for a persistent handle whose client is disconnected.
        access: Any of `read, write, delete`.
        denies: What other clients may not open the file for: any of `read, write`.
        caching: The oplock or lease, as smbstatus names it.
        locks: How many byte ranges the connection has locked in the file. `ranges` has the first ones.
        handle: Identifies the handle among those of the file.
    """

    path: str
    share: str
    user: str
    client: str | None
    node: int | None
    access: str
    denies: str
    caching: str
    locks: int
    ranges: tuple[str, ...]
    opened_at: str
    handle: str
    name: str | None = None


@dataclass(frozen=True, slots=True)
class FileList(Answer):
    """The first of `total` handles, by path. `warnings` say what is missing."""

    files: tuple[OpenFile, ...]
    total: int
    warnings: tuple[str, ...] = ()
    nfs_clients: tuple[NfsClient, ...] = ()


@dataclass(frozen=True, slots=True)
class FileReason(Answer):
    """The first of a file's `total` handles, and why other clients may be refused or slow.

    Attributes:
        is_blocked: A process keeps clients waiting for a record. Handles may then be missing.
    """

    path: str
    files: tuple[OpenFile, ...]
    total: int
    because: tuple[str, ...]
    is_blocked: bool = False


@dataclass(frozen=True, slots=True)
class ClientReason(Answer):
    """The connections of a client or user, and the first of its `total` handles."""

    clients: tuple[ConnectedClient, ...]
    files: tuple[OpenFile, ...]
    total: int
    warnings: tuple[str, ...]
    nfs_clients: tuple[NfsClient, ...] = ()


@dataclass(frozen=True, slots=True)
class ClosePlan(Answer):
    """What closing a file would end. To close no more than that, pass `path` and `handles` on."""

    question: str
    path: str
    handles: tuple[str, ...]


@command("Clients", Role.VIEW)
def list_(
    cluster: Cluster,
    *,
    client: str = "",
    user: str = "",
    share: str = "",
    node: int | None = None,
    limit: int = DEFAULT_LIMIT,
    busiest: bool = False,
) -> ClientList:
    """Show who is connected to which node, by SMB, NFS or iSCSI, and how much each reads and writes.

    Args:
        client: Only the client with this IP address.
        user: Only this SMB user, with or without the domain.
        share: Only clients of this SMB share.
        node: Only clients of this node.
        busiest: Sort by bytes a second, instead of by address, and show only connections.
        limit: Show at most this many.
    """
    _check_arguments(user, share, limit=limit)
    client = _parse_client(client)
    connection = cluster.connection
    pnns = [each.pnn for each in nodes_of(connection)] if node is None else [resolve_node(connection, node)]
    of_nfs = None
    if not (user or share or busiest):
        of_nfs = start_query(connection, lambda own: nfs_clients.collect(own, client, node))
    everyone, warnings = _collect_clients(connection, pnns)
    found = [
        each
        for each in everyone
        if client in ("", each.client)
        and matches_name(user, [each.user or ""])
        and matches_name(share, each.shares)
    ]
    found.sort(key=lambda each: (int(ip_address(each.client)), each.node, each.client_port))
    if busiest:
        found.sort(key=lambda each: -(each.read_bytes_per_s or 0) - (each.write_bytes_per_s or 0))
    by_nfs, missing = of_nfs.result() if of_nfs else ([], [])
    warnings += missing + _note_cut(by_nfs, limit)
    return ClientList(
        tuple(found[:limit]), len(found), tuple(warnings), tuple(_sum_by_node(found)), tuple(by_nfs[:limit])
    )


@command("Clients", Role.VIEW)
def files(
    cluster: Cluster,
    *,
    path: str = "",
    client: str = "",
    user: str = "",
    share: str = "",
    node: int | None = None,
    locked: bool = False,
    limit: int = DEFAULT_LIMIT,
) -> FileList:
    """Show the files that SMB clients have open or locked, and the NFS clients that may have some.

    Args:
        path: Only files with this text in their path.
        client: Only files of the client with this IP address.
        user: Only files of this user, with or without the domain.
        share: Only files of this share.
        node: Only files that are open on this node.
        locked: Only files with byte-range locks.
        limit: Show at most this many.
    """
    _check_arguments(path, user, share, limit=limit)
    client = _parse_client(client)
    connection = cluster.connection
    resolve_node(connection, node)
    by_nfs, warnings = ([], []) if user or share else nfs_clients.collect(connection, client, node, path)
    by_nfs = [each for each in by_nfs if (each.locks if locked else each.opens) != 0]
    warnings += _note_cut(by_nfs, limit)
    if (pnn := _samba_node(connection)) is None:
        warnings += ["Samba does not use this cluster"] * (not by_nfs)
        return FileList((), 0, tuple(warnings), tuple(by_nfs[:limit]))
    found = run_on_node(
        connection,
        pnn,
        LIST_FILES,
        path=path,
        is_part=True,
        client=client,
        user=user,
        share=share,
        node=node,
        locked=locked,
        limit=limit,
    )
    return FileList(
        tuple(map(_to_open_file, found["rows"])), found["total"], tuple(warnings), tuple(by_nfs[:limit])
    )


@command("Clients", Role.VIEW)
def why_file(cluster: Cluster, *, path: str) -> FileReason:
    """Explain who has a file open or locked, and what that means for other clients.

    Args:
        path: The file's path on the nodes or on a client, or the end of it.
    """
    connection = cluster.connection
    # smbstatus reads all records, so it waits for a process that keeps any of them locked.
    timeout_s = _LOCKED_TIMEOUT_S if _locked_records(connection) else _NAMING_TIMEOUT_S
    began_s = time.monotonic()
    try:
        found = _find_file(connection, path, timeout_s=timeout_s)
    except InvalidArgument:
        raise
    except ClientError:
        if locked := _locked_records(connection):
            unknown = "open files cannot be listed meanwhile, so the record may be that of another file"
            return FileReason(path, (), 0, (*locked, unknown), is_blocked=True)
        if time.monotonic() - began_s < timeout_s:
            raise
        found = _find_file(connection, path)
    handles = tuple(map(_to_open_file, found["rows"]))
    locked = _locked_records(connection)
    return FileReason(
        path, handles[:DEFAULT_LIMIT], found["total"], (*_explain(handles), *locked), bool(locked)
    )


@command("Clients", Role.VIEW)
def why_client(cluster: Cluster, *, client: str) -> ClientReason:
    """Show where a client is connected, and which files it has open.

    Args:
        client: An IP address, or an SMB user.
    """
    if not client:
        raise InvalidArgument("cannot look for a client: give an IP address or a user")
    try:
        address, user = _parse_client(client), ""
    except InvalidArgument:
        address, user = "", client
    connections = list_(cluster, client=address, user=user)
    has_session = any(each.user for each in connections.clients)
    handles = files(cluster, client=address, user=user) if has_session else FileList((), 0)
    return ClientReason(
        connections.clients, handles.files, handles.total, connections.warnings, connections.nfs_clients
    )


@command("Clients", Role.VIEW)
def plan_close(
    cluster: Cluster, *, path: str, client: str = "", user: str = "", handles: tuple[str, ...] = ()
) -> ClosePlan:
    """Say what closing a file with the same arguments would end. This changes nothing."""
    path, rows = _select_handles(cluster.connection, path, client, user, handles)
    others = sum({row["process"]: row["connection_handles"] for row in rows}.values()) - len(rows)
    holders = _holders([_to_open_file(row) for row in rows])
    question = (
        f"'{path}' will be closed for {holders}: unsaved changes and locks are lost. "
        "If a client is reading, writing or waiting for a lock in it at that moment, "
        f"its whole connection ends (other open files at risk: {others})"
    )
    return ClosePlan(question, path, tuple(row["handle"] for row in rows))


@command(
    "Clients",
    Role.OPERATE,
    confirm="'{path}' will be closed: unsaved changes and locks are lost",
    audit=("file/{path}", "closed"),
)
def close(
    cluster: Cluster, *, path: str, client: str = "", user: str = "", handles: tuple[str, ...] = ()
) -> Done:
    """Close a file that SMB clients have open, by force.

    Args:
        path: The file's path on the nodes or on a client, or the end of it.
        client: Only for the client with this IP address.
        user: Only for this user.
        handles: Only these handles.
    """
    connection = cluster.connection
    path, rows = _select_handles(connection, path, client, user, handles)
    pnn = resolve_node(connection, _samba_node(connection))
    result = run_on_node(connection, pnn, CLOSE_HANDLES, path=path, handles=[row["handle"] for row in rows])
    closed = [_to_open_file(row) for row in rows if row["handle"] not in result["remaining"]]
    notes = [f"'{path}' is closed for {_holders(closed)}"] if closed else []
    if ended := [_to_open_file(row) for row in rows if row["process"] in result["exited"]]:
        notes.append(f"the connection of {_holders(ended)} has ended")
    if result["reopened"]:
        notes.append("a client has opened it again")
    if remaining := [_to_open_file(row) for row in rows if row["handle"] in result["remaining"]]:
        reason = (
            "its smbd does not react, and may still close it later"
            if any(each.client for each in remaining)
            else "Samba keeps a persistent handle until its client returns or its timeout expires"
        )
        raise ClientError("; ".join([f"cannot close '{path}' for {_holders(remaining)}: {reason}", *notes]))
    return Done("; ".join(notes))


@command(
    "Clients",
    Role.OPERATE,
    confirm="{client} will lose all its NFS locks; if it still runs, it may go on writing without them",
    audit=("NFS locks/{client}", "freed"),
)
def free_locks(cluster: Cluster, *, client: str) -> Done:
    """Free all NFS locks of a client that is dead.

    Args:
        client: Its IP address.
    """
    if not (client := _parse_client(client)):
        raise InvalidArgument("cannot free locks: give the client's IP address")
    found, problems = nfs_clients.collect(cluster.connection, client)
    if not (found or problems):
        raise NotFound(f"cannot free the NFS locks of {client}: no node has any; see 'ctdbctl files'")
    pnns = {each.node for each in found}
    reasons, errors = run_on_nodes(cluster.connection, pnns, FREE_LOCKS, client=client)
    if problems := problems + [f"node {pnn}: {why}" for pnn, why in (reasons | errors).items() if why]:
        raise ClientError(f"cannot free all NFS locks of {client}: {'; '.join(problems)}")
    return Done(f"the NFS locks of {client} are free")


def _note_cut(found: list[NfsClient], limit: int) -> list[str]:
    return [f"only {limit} of {len(found)} NFS clients are shown"] * (len(found) > limit)


def _check_arguments(*texts: str, limit: int = DEFAULT_LIMIT) -> None:
    if not 1 <= limit <= LIMIT_MAX:
        raise InvalidArgument(f"cannot show {limit} rows: give a limit from 1 to {LIMIT_MAX}")
    if any(len(text) > _TEXT_MAX for text in texts):
        raise InvalidArgument(f"cannot look for a name of more than {_TEXT_MAX} characters")


def _parse_client(text: str) -> str:
    try:
        return text and str(ip_address(text))
    except ValueError:
        raise InvalidArgument(f"cannot look for the client '{text}': give its IP address") from None


def _samba_node(connection: Connection) -> int | None:
    """A node on which smbstatus will not hang; None if Samba does not use the cluster. Raises ClientError."""
    pnn, outage = find_serving_node(connection)
    if outage:
        raise ClientError(f"cannot list SMB users and open files: {outage}")
    attached = connection.ask(Control.GET_DBMAP, destnode=pnn).entries
    return pnn if any(each.db_id == db_id_of(locking.DATABASE) for each in attached) else None


def _collect_clients(connection: Connection, pnns: list[int]) -> tuple[list[ConnectedClient], list[str]]:
    """Join the nodes' sockets with Samba's sessions. Returns what is known, and warnings about the rest."""
    of_samba = start_query(connection, _list_sessions)
    linked = set(pnns) & set(connected(nodes_of(connection)))
    alive = connection.controls(Control.PING, nodes=linked, timeout_s=PEER_TIMEOUT_S)
    results, errors = run_on_nodes(connection, alive, LIST_CONNECTIONS)
    errors |= {pnn: "it does not answer" for pnn in pnns if pnn not in alive}
    warnings = [f"cannot list the connections of node {pnn}: {errors[pnn]}" for pnn in sorted(errors)]
    try:
        sessions = of_samba.result()
    except ClientError as error:
        sessions = []
        warnings.append(str(error))
    clients = []
    for pnn in pnns:
        sockets = results.get(pnn, [])
        # A client may use one port for several servers. Sessions belong to SMB's sockets, so those come last.
        by_endpoint = {
            (row["client"], row["client_port"]): row
            for row in sorted(sockets, key=lambda row: row["protocol"] == "SMB")
        }
        joined = set()
        for each in (each for each in sessions if each["node"] == pnn):
            endpoint = each["client"], each["client_port"]
            socket = by_endpoint.get(endpoint)
            joined.add(id(socket))
            known = _to_client(pnn, socket) if socket else ConnectedClient(*endpoint, "SMB", pnn, None)
            clients.append(
                replace(
                    known,
                    protocol="SMB",
                    user=each["user"],
                    shares=tuple(each["shares"]),
                    since_at=each["since_at"],
                )
            )
        clients += [_to_client(pnn, row) for row in sockets if id(row) not in joined]
    kept = {
        (pnn, each.address.host)
        for pnn, found in kept_by_node(connection, alive, PEER_TIMEOUT_S).items()
        for each in found.addresses
    }
    return [replace(each, is_forwarded=(each.node, each.address) in kept) for each in clients], warnings


def _list_sessions(connection: Connection) -> list[actions.SessionRow]:
    samba = _samba_node(connection)
    return [] if samba is None else run_on_node(connection, samba, LIST_SESSIONS)


def _to_client(pnn: int, row: actions.ClientRow) -> ConnectedClient:
    reads, writes = row.get("rates", (None, None))
    ends = row["client"], row["client_port"], row["protocol"], pnn, row["address"]
    return ConnectedClient(*ends, read_bytes_per_s=reads, write_bytes_per_s=writes)


def _sum_by_node(clients: list[ConnectedClient]) -> Iterator[NodeTraffic]:
    """A connection that several users share counts once."""
    for pnn in sorted({each.node for each in clients}):
        own = {(e.client, e.client_port, e.address, e.protocol): e for e in clients if e.node == pnn}.values()
        reads, writes = sum(e.read_bytes_per_s or 0 for e in own), sum(e.write_bytes_per_s or 0 for e in own)
        yield NodeTraffic(pnn, len(own), reads, writes)


def _locked_records(connection: Connection) -> list[str]:
    report = reasons_of(connection)
    return [
        f"node {each.pnn}: {each.text}"
        for each in (report.standing.entries if report else ())
        if each.condition and each.condition.involves(codes.RECORD_LOCKED, codes.DATABASE_LOCKED)
    ]


def _find_file(
    connection: Connection, path: str, client: str = "", user: str = "", timeout_s: float = 0.0
) -> actions.FileRows:
    _check_arguments(path, user)
    client = _parse_client(client)
    if not path:
        raise InvalidArgument("cannot look for a file: its name is empty")
    if (pnn := _samba_node(connection)) is None:
        return actions.FileRows(rows=[], total=0)
    arguments: dict[str, Any] = {
        "path": path,
        "is_part": False,
        "client": client,
        "user": user,
        "limit": LIMIT_MAX,
    }
    if not timeout_s:
        return run_on_node(connection, pnn, LIST_FILES, **arguments)
    found: actions.FileRows = require_all(
        ask_nodes(connection, [pnn], LIST_FILES.name, arguments, timeout_s)
    )[pnn]
    return found


def _select_handles(
    connection: Connection, path: str, client: str, user: str, handles: tuple[str, ...]
) -> tuple[str, list[FileRow]]:
    """The whole path of the one file to close, and its handles."""
    found = _find_file(connection, path, client, user)
    rows = [row for row in found["rows"] if not handles or row["handle"] in handles]
    if not rows:
        nobody = "no such client" if client or user or handles else "no SMB client"
        raise NotFound(f"cannot close '{path}': {nobody} has it open; see 'ctdbctl files'")
    if len(paths := {row["file_path"] for row in rows}) > 1:
        names = _enumerate([f"'{each}'" for each in sorted(paths)])
        raise InvalidArgument(f"cannot close '{path}': several files match, so give one of {names}")
    names_in_share = [
        f"/{row[each].removeprefix(row.get('share_path', '')).lstrip('/')}"
        for row in rows
        for each in ("path", "file_path")
    ]
    if is_guess(path, names_in_share):
        raise InvalidArgument(
            f"cannot close '{path}': no share has that file open at its top; if you mean '{min(paths)}', "
            "give that"
        )
    if found["total"] > LIMIT_MAX and not handles:
        raise InvalidArgument(
            f"cannot close '{path}': it is open {found['total']} times; give a client or user"
        )
    is_one_stream = len({row["path"] for row in rows}) == 1
    return rows[0]["path"] if is_one_stream else rows[0]["file_path"], rows


def _to_open_file(row: FileRow) -> OpenFile:
    access = ", ".join(word for word, bits in ACCESS.items() if row["access_mask"] & bits)
    return OpenFile(
        path=row["path"],
        share=" or ".join(row["shares"]),
        user=" or ".join(row["users"]),
        client=row["client"],
        node=row["node"],
        access=access,
        # The share mode of a handle that only reads attributes has no effect.
        denies=_DENIED.get(row["deny_mode"], row["deny_mode"]) if access else "",
        caching="" if row["oplock"] == "NONE" else row["oplock"],
        locks=row["locks"],
        ranges=tuple(
            f"{size} bytes at {start} ({'exclusive' if kind == 'W' else 'shared'})"
            for kind, start, size in row["ranges"]
        ),
        opened_at=format_timestamp(row["opened_s"] * 1_000_000),
        handle=row["handle"],
    )


def _explain(handles: tuple[OpenFile, ...]) -> Iterator[str]:
    if not handles:
        yield "no SMB client has it open; NFS clients and programs on the nodes are not visible here"
        return
    if len({each.path for each in handles}) > 1:
        yield "several files or streams match this name"
    elif len(nodes := {each.node for each in handles} - {None}) > 1:
        yield f"it is open on {len(nodes)} nodes, which makes opening and locking it slower"
    for word in ("read", "write"):
        if deniers := [each for each in handles if word in each.denies]:
            yield f"others cannot open it to {word}: denied by {_holders(deniers)}"
    for each in [each for each in handles if each.locks][:_NAMES_MAX]:
        more = f" and {each.locks - len(each.ranges)} more" if each.locks > len(each.ranges) else ""
        yield f"{_holders([each])} has locked {', '.join(each.ranges)}{more}"
    if writers := [each for each in handles if "write" in each.access]:
        yield f"programs that allow no other writer cannot open it: {_holders(writers)} may write to it"
    yield "a program that has a file open may also keep others from deleting or renaming it"


def _holders(handles: list[OpenFile]) -> str:
    names = (
        f"{each.user} at {each.client}" if each.client else f"{each.user} (disconnected)" for each in handles
    )
    return _enumerate(list(dict.fromkeys(names)))


def _enumerate(names: list[str]) -> str:
    more = f" and {len(names) - _NAMES_MAX} more" if len(names) > _NAMES_MAX else ""
    return ", ".join(names[:_NAMES_MAX]) + more
