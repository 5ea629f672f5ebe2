# SPDX-License-Identifier: GPL-3.0-or-later
"""The SMB locks and writers that break if their clients are cut off."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Final

from ctdbpy.admin.commands.answers import Answer, Holder
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.commands.targets import resolve_node, short_timeout_s
from ctdbpy.client import addresses
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import ClientError, NotFound
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

LIMIT: Final = 200
#: A move does not wait longer for smbstatus, which hangs while a record is locked.
_MOVE_TIMEOUT_S: Final = 8.0
_LIST_TIMEOUT_S: Final = 45.0
#: How many handles a sentence names.
_NAMES_MAX: Final = 5
#: Node actions. Their module is slow to import.
_HOLDERS: Final = "clients.holders"
_OPEN_FILES: Final = "clients.open_files"
_LOCKING_DATABASE: Final = "locking.tdb"


@dataclass(frozen=True, slots=True)
class HolderList(Answer):
    """The first 200 of `total` handles of each node. `warnings` say what is missing."""

    holders: tuple[Holder, ...] = ()
    total: int = 0
    warnings: tuple[str, ...] = ()


@command("Addresses", Role.VIEW)
def holders(cluster: Cluster, *, address: str = "", node: int | None = None) -> HolderList:
    """Show the SMB locks and writers that would break if their clients were cut off.

    A failover, `move --now` and the deadline of a drain do that. The node of a forwarded client is not the
    one that has its address.

    Args:
        address: Only those at this public address.
        node: Only those on this node.
    """
    connection = cluster.connection
    pnns = active(cluster.nodes())
    if address:
        ip = addresses.parse_address(address)
        reported = addresses.all_addresses(connection, pnns, short_timeout_s(connection))
        if all(each.address != ip for each in reported) and ip.host not in addresses.address_hosts(
            connection
        ):
            raise NotFound(f"cannot find {ip}: it is not a public address")
        address = ip.host
    if node is not None:
        pnns = [pnn for pnn in pnns if pnn == resolve_node(connection, node)]
    return _collect(connection, pnns, _HOLDERS, {"address": address}, _LIST_TIMEOUT_S)


@command("Nodes", Role.VIEW)
def drain_holders(cluster: Cluster, *, node: int | None = None) -> HolderList:
    """Show the SMB locks and writers that a drain would wait for. This gives up after a few seconds."""
    return before_move(cluster, [resolve_node(cluster.connection, node)])


def before_move(cluster: Cluster, pnns: Collection[int], address: str = "") -> HolderList:
    """The holders on those of these nodes that are active. No error here keeps a move from being made."""
    return _collect_quickly(cluster, pnns, _HOLDERS, {"address": address})


def open_files(cluster: Cluster, pnn: int) -> HolderList:
    """All handles that the drain of a node waits for, also those that hold nothing. It never fails."""
    return _collect_quickly(cluster, [pnn], _OPEN_FILES, {})


def select(found: HolderList, is_wanted: Callable[[Holder], bool]) -> HolderList:
    """Some of a list. Those beyond its first 200 count if its last one does."""
    wanted = tuple(filter(is_wanted, found.holders))
    unlisted = found.total - len(found.holders) if wanted[-1:] == found.holders[-1:] else 0
    return HolderList(wanted, len(wanted) + unlisted, found.warnings)


def join(first: HolderList, second: HolderList) -> HolderList:
    """Both lists as one."""
    warnings = tuple(dict.fromkeys(first.warnings + second.warnings))
    return HolderList(first.holders + second.holders, first.total + second.total, warnings)


def name(found: HolderList) -> str:
    """The first handles, for a sentence."""
    names = [
        f"'{each.path}' of {each.user} at {each.client} ({', '.join(each.holds) or 'open'})"
        for each in found.holders[:_NAMES_MAX]
    ]
    more = f" and {found.total - len(names)} more" if found.total > len(names) else ""
    return ", ".join(names) + more


def describe(found: HolderList) -> str | None:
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
) -> HolderList:
    try:
        serving = [pnn for pnn in active(cluster.nodes()) if pnn in pnns]
        return _collect(cluster.connection, serving, action, arguments, _MOVE_TIMEOUT_S)
    except ClientError as error:
        return HolderList(warnings=(f"cannot list the SMB locks and writers: {error}",))


def _collect(
    connection: Connection, pnns: list[int], action: str, arguments: Mapping[str, object], timeout_s: float
) -> HolderList:
    # Imported here because the other commands about nodes and addresses have to start fast.
    from ctdbpy.services.runtime.node_actions import ask_nodes

    if not pnns or not has_samba(connection, connection.pnn if connection.pnn in pnns else pnns[0]):
        return HolderList()
    results, errors = ask_nodes(connection, pnns, action, {**arguments, "limit": LIMIT}, timeout_s)
    found = [
        Holder(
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
    return HolderList(tuple(found), sum(each["total"] for each in results.values()), tuple(warnings))
