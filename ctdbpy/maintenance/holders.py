# SPDX-License-Identifier: GPL-3.0-or-later
"""Lists and names the SMB locks and writers that break if their clients are cut off."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import ClientError
from ctdbpy.servers.smb.subject import LIST_HOLDERS, LIST_OPEN_FILES
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

LIMIT: Final = 200
#: A move does not wait longer for smbstatus, which hangs while a record is locked.
_MOVE_TIMEOUT_S: Final = 8.0
_LIST_TIMEOUT_S: Final = 45.0
#: How many handles a sentence names.
_NAMES_MAX: Final = 5
_LOCKING_DATABASE: Final = "locking.tdb"


@dataclass(frozen=True, slots=True)
class HeldFile:
    """An SMB client's handle. address: the one that it has connected to. holds: what it would lose."""

    path: str
    share: str
    user: str
    client: str
    node: int
    address: str | None
    holds: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class HeldFiles:
    """The first LIMIT of `total` handles of each node. `warnings` say what is missing."""

    holders: tuple[HeldFile, ...] = ()
    total: int = 0
    warnings: tuple[str, ...] = ()


def collect(connection: Connection, pnns: list[int], address: str) -> HeldFiles:
    """The holders on these nodes; with an address, those of its clients. Raises ClientError."""
    return _collect(connection, pnns, LIST_HOLDERS.name, {"address": address}, _LIST_TIMEOUT_S)


def before_move(cluster: Cluster, pnns: Collection[int], address: str = "") -> HeldFiles:
    """The holders on those of these nodes that are active. No error here keeps a move from being made."""
    return _collect_quickly(cluster, pnns, LIST_HOLDERS.name, {"address": address})


def open_files(cluster: Cluster, pnn: int) -> HeldFiles:
    """All handles that the drain of a node waits for, also those that hold nothing. It never fails."""
    return _collect_quickly(cluster, [pnn], LIST_OPEN_FILES.name, {})


def select(found: HeldFiles, is_wanted: Callable[[HeldFile], bool]) -> HeldFiles:
    """Some of a list. Those beyond its first 200 count if its last one does."""
    wanted = tuple(filter(is_wanted, found.holders))
    unlisted = found.total - len(found.holders) if wanted[-1:] == found.holders[-1:] else 0
    return HeldFiles(wanted, len(wanted) + unlisted, found.warnings)


def join(first: HeldFiles, second: HeldFiles) -> HeldFiles:
    """Both lists as one."""
    warnings = tuple(dict.fromkeys(first.warnings + second.warnings))
    return HeldFiles(first.holders + second.holders, first.total + second.total, warnings)


def name(found: HeldFiles) -> str:
    """The first handles, for a sentence."""
    names = [
        f"'{each.path}' of {each.user} at {each.client} ({', '.join(each.holds) or 'open'})"
        for each in found.holders[:_NAMES_MAX]
    ]
    more = f" and {found.total - len(names)} more" if found.total > len(names) else ""
    return ", ".join(names) + more


def describe(found: HeldFiles) -> str | None:
    """The warning about a move that cuts clients off; None if it breaks nothing."""
    parts = list(found.warnings)
    if found.total:
        text = "this breaks SMB locks and writers, unless their clients reclaim them (Linux does not)"
        parts.insert(0, f"{text}: {name(found)}")
    return "; ".join(parts) or None


def has_samba(connection: Connection, pnn: int) -> bool:
    """Whether Samba uses the cluster, as far as a node knows."""
    attached = connection.ask(Control.GET_DBMAP, destnode=pnn).entries
    return any(each.db_id == db_id_of(_LOCKING_DATABASE) for each in attached)


def _collect_quickly(
    cluster: Cluster, pnns: Collection[int], action: str, arguments: Mapping[str, object]
) -> HeldFiles:
    try:
        serving = [pnn for pnn in active(cluster.nodes()) if pnn in pnns]
        return _collect(cluster.connection, serving, action, arguments, _MOVE_TIMEOUT_S)
    except ClientError as error:
        return HeldFiles(warnings=(f"cannot list the SMB locks and writers: {error}",))


def _collect(
    connection: Connection, pnns: list[int], action: str, arguments: Mapping[str, object], timeout_s: float
) -> HeldFiles:
    # Imported here because the other commands about nodes and addresses have to start fast.
    from ctdbpy.runtime.node_actions import ask_nodes

    if not pnns or not has_samba(connection, connection.pnn if connection.pnn in pnns else pnns[0]):
        return HeldFiles()
    results, errors = ask_nodes(connection, pnns, action, {**arguments, "limit": LIMIT}, timeout_s)
    found = [
        HeldFile(
            path=row["path"],
            share=" or ".join(row["shares"]),
            user=" or ".join(row["users"]),
            client=row["client"] or "an unknown address",
            node=pnn,
            address=row["address"],
            holds=tuple(row["holds"]),
        )
        for pnn, result in sorted(results.items())
        for row in result["rows"]
    ]
    warnings = (f"cannot list the SMB locks and writers of node {pnn}: {why}" for pnn, why in errors.items())
    return HeldFiles(tuple(found), sum(each["total"] for each in results.values()), tuple(warnings))
