# SPDX-License-Identifier: GPL-3.0-or-later
"""Node groups for the NAT gateway and LVS, and the choice of each group's leader (gateway or director)."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from ctdbpy.config.services.lists import GroupMember
from ctdbpy.errors import ServiceError
from ctdbpy.runtime import ctdb_tool
from ctdbpy.runtime.ctdb_tool import NodeStatus
from ctdbpy.runtime.node import Node

#: The minimum lifetime of the group's address. Each `monitor` event renews it.
LIFETIME_S: Final = 60

_UNHEALTHY_FLAGS: Final = ("Unknown", "Disabled", "Unhealthy", "Inactive")


def local_node(nodes: Iterable[NodeStatus]) -> NodeStatus:
    """This node. Raises ServiceError."""
    for node in nodes:
        if node.is_local:
            return node
    raise ServiceError("cannot find this node among those that the daemon knows")


def is_follower_only(node: Node, members: Iterable[GroupMember]) -> bool:
    """Whether this node is marked as follower-only, so that it never leads the group. Raises ServiceError."""
    address = local_node(ctdb_tool.node_statuses(node)).address
    return any(not member.may_lead for member in members if member.address == address)


def choose_gateway(members: Iterable[GroupMember], nodes: Sequence[NodeStatus]) -> NodeStatus | None:
    """The gateway: the first healthy node, or else the best of the others.

    An unhealthy or a stopped node is better than none, because the other nodes can still reach it. A disabled
    node is never chosen, because an administrator has taken it out. None if all are disabled or disconnected.
    """
    candidates = _member_nodes(nodes, (member for member in members if member.may_lead))
    for excluded_flags in (
        _UNHEALTHY_FLAGS,
        ("Disconnected", "Disabled", "Stopped"),
        ("Disconnected", "Disabled"),
    ):
        for node in candidates:
            if not node.has_any_flag(*excluded_flags):
                return node
    return None


def usable_nodes(members: Iterable[GroupMember], nodes: Sequence[NodeStatus]) -> list[NodeStatus]:
    """The healthy nodes, or if there are none, all that are active and not disabled."""
    group = _member_nodes(nodes, members)
    healthy = [node for node in group if not node.has_any_flag(*_UNHEALTHY_FLAGS)]
    return healthy or [node for node in group if not node.has_any_flag("Disabled", "Inactive")]


def lifetime_arguments(node: Node) -> tuple[str, ...]:
    """Arguments for `ip` that let an address expire unless each `monitor` event renews it.

    A node that is cut off, or whose daemon was killed, runs no `monitor` event. Its address expires, because
    another node leads the group by then. Raises ServiceError.
    """
    interval_s = ctdb_tool.tunable(node, "MonitorInterval")
    # Two events may be missed, and the scripts that run before this one may be slow.
    seconds = str(max(LIFETIME_S, 3 * interval_s + LIFETIME_S // 2))
    return ("valid_lft", seconds, "preferred_lft", seconds)


def show_status(node: Node, members: Iterable[GroupMember]) -> None:
    """Output the lines of `ctdb nodestatus` about the members."""
    addresses = {member.address for member in members}
    for line in ctdb_tool.run_unchecked(node, "nodestatus", "all").splitlines():
        words = line.split()
        if len(words) > 1 and words[1] in addresses:
            node.output.append(line)


def _member_nodes(nodes: Sequence[NodeStatus], members: Iterable[GroupMember]) -> list[NodeStatus]:
    addresses = {member.address for member in members}
    return [node for node in nodes if node.address in addresses]
