# SPDX-License-Identifier: GPL-3.0-or-later
"""The SMB locks and writers that break if their clients are cut off."""

from __future__ import annotations

from dataclasses import astuple, dataclass

from ctdbpy.admin.commands.answers import Answer, Holder
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.client import addresses
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.targets import resolve_node, short_timeout_s
from ctdbpy.errors import NotFound
from ctdbpy.maintenance import holders as held
from ctdbpy.maintenance.holders import HeldFile, HeldFiles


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
    return to_answer(held.collect(connection, pnns, address))


@command("Nodes", Role.VIEW)
def drain_holders(cluster: Cluster, *, node: int | None = None) -> HolderList:
    """Show the SMB locks and writers that a drain would wait for. This gives up after a few seconds."""
    return to_answer(held.before_move(cluster, [resolve_node(cluster.connection, node)]))


def to_answer(found: HeldFiles) -> HolderList:
    """The same list, as an answer."""
    return HolderList(tuple(Holder(*astuple(each)) for each in found.holders), found.total, found.warnings)


def name(answer: HolderList) -> str:
    """The first handles of an answer, for a sentence."""
    files = (HeldFile(e.path, e.share, e.user, e.client, e.node, e.address, e.holds) for e in answer.holders)
    return held.name(HeldFiles(tuple(files), answer.total))
