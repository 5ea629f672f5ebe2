# SPDX-License-Identifier: GPL-3.0-or-later
"""Collects the state of each node, with its reason and age, for `status` and `node list`."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import ClassVar

from ctdbpy.admin.commands.answers import Answer, format_timestamp
from ctdbpy.client.connection import Connection
from ctdbpy.client.maintenance import maintenance_of
from ctdbpy.client.names import node_sites
from ctdbpy.client.targets import short_timeout_s
from ctdbpy.diagnosis.health.link_security import link_of
from ctdbpy.diagnosis.health.reasons import condition_of
from ctdbpy.wire.constants import NodeFlag, flag_names
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import SUSPENDED, TROUBLE, Reason
from ctdbpy.wire.nodes import NodeEntry
from ctdbpy.wire.profiles import Profile


@dataclass(frozen=True, slots=True)
class NodeState(Answer):
    """A node, as seen by the queried node.

    Attributes:
        state: Flags such as `UNHEALTHY`, joined by `|`. `OK` if there are none, `PARTIALLYONLINE` if an
            interface has no link.
        seconds: How long the node has been in this state.
        taken_back_s: Seconds until its ban expires.
        profile: What the node reports about itself, such as its release.
        addresses: The public addresses that it serves.
        link: The queried node's link to it: `secure`, `plain` or `refused`.
        site: Its site, in a multi-site cluster.
        service: In a status, the verdict on this node: `OK`, `WARNING`, `ERROR`, `MAINTENANCE` or `UNKNOWN`.
        maintenance: Who has taken it out of service as planned, and why.
        reason_code: The code of `reason`.
    """

    OLD: ClassVar[Mapping[str, str]] = {"node": "pnn"}

    node: int
    address: str
    state: str
    this_node: bool
    is_leader: bool
    name: str | None = None
    seconds: float | None = None
    since_at: str | None = None
    reason: str | None = None
    taken_back_s: int | None = None
    profile: Mapping[str, str] | None = None
    addresses: tuple[str, ...] = ()
    link: str | None = None
    site: str | None = None
    service: str | None = None
    maintenance: str | None = None
    reason_code: str | None = None


def node_states(
    connection: Connection,
    nodes: Sequence[NodeEntry],
    standing: Collection[Reason],
    leader: int | None,
    profiles: Mapping[int, Profile],
    served: Mapping[str, int | None],
) -> tuple[NodeState, ...]:
    """Build the state of each node. `served` maps each public address to its node."""
    partial = _partially_online(connection, nodes)
    left = ban_seconds_left(connection, nodes, standing)
    sites = node_sites(connection)
    planned = maintenance_of(connection, nodes)
    states = []
    for node in nodes:
        # The current state began with the most recent flag change. No flag shows a suspension.
        own = [each for each in standing if each.pnn == node.pnn]
        reasons = [each for each in own if each.kind == SUSPENDED and not node.flags]
        reasons = reasons or [each for each in own if each.kind not in (SUSPENDED, TROUBLE)]
        newest = max(reasons, key=lambda each: each.wall_us, default=None)
        states.append(
            NodeState(
                node=node.pnn,
                address=node.address.host,
                state="PARTIALLYONLINE" if node.pnn in partial else flag_names(NodeFlag(node.flags)),
                this_node=node.pnn == connection.pnn,
                is_leader=node.pnn == leader,
                seconds=None if newest is None else round(time.time() - newest.wall_us / 1_000_000, 3),
                since_at=None if newest is None else format_timestamp(newest.wall_us),
                reason=None if newest is None else condition_of(newest).text,
                reason_code=None if newest is None else condition_of(newest).code.name,
                taken_back_s=left.get(node.pnn),
                profile=dict(profiles[node.pnn].fields) if node.pnn in profiles else None,
                link=link_to(connection, profiles, node.pnn),
                maintenance=planned[node.pnn].text if node.pnn in planned else None,
                site=sites.get(node.pnn),
                addresses=tuple(address for address, pnn in served.items() if pnn == node.pnn),
            )
        )
    return tuple(states)


def link_to(connection: Connection, profiles: Mapping[int, Profile], pnn: int) -> str | None:
    """The security state of the link to a node. None for the local node, or if there is no link."""
    return None if pnn == connection.pnn else link_of(profiles, connection.pnn, pnn)


def _partially_online(connection: Connection, nodes: Iterable[NodeEntry]) -> set[int]:
    """Healthy nodes that have an interface without a link.

    Nodes that do not answer within `short_timeout_s` are left out.
    """
    healthy = [node.pnn for node in nodes if not node.flags]
    replies = connection.ask_each(Control.GET_IFACES, nodes=healthy, timeout_s=short_timeout_s(connection))
    return {pnn for pnn, reply in replies.items() if any(not iface.link_state for iface in reply.ifaces)}


def ban_seconds_left(
    connection: Connection, nodes: Iterable[NodeEntry], standing: Iterable[Reason]
) -> dict[int, int]:
    """Seconds until the ban of each node ends, by pnn.

    This includes the short bans of flapping nodes.
    Nodes that cannot be reached, or do not answer within `short_timeout_s`, are left out.
    """
    banned = [
        node.pnn
        for node in nodes
        if node.flags & NodeFlag.BANNED and not node.flags & (NodeFlag.DISCONNECTED | NodeFlag.DELETED)
    ]
    since_us = {each.pnn: each.wall_us for each in standing if each.flags == NodeFlag.BANNED}
    replies = connection.ask_each(Control.GET_BAN_STATE, nodes=banned, timeout_s=short_timeout_s(connection))
    return {
        pnn: max(0, round(ban.time_s + since_us[pnn] / 1_000_000 - time.time()))
        for pnn, ban in replies.items()
        if ban.time_s and pnn in since_us
    }
