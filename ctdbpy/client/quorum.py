# SPDX-License-Identifier: GPL-3.0-or-later
"""The quorum: which nodes must be up for the cluster to serve, as this node's daemon knows it."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass

from ctdbpy.client.connection import Connection
from ctdbpy.client.names import format_pnns
from ctdbpy.core.quorum import ARBITER, QUORUM_CONFIGS, QuorumConfig, QuorumRule, parse_quorum_config
from ctdbpy.wire.arbiter import ArbiterStatus
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.nodes import NodeEntry
from ctdbpy.wire.profiles import Profile, Profiles


@dataclass(frozen=True, slots=True)
class QuorumState:
    """The quorum that the nodes have agreed on, and what delays a change of it.

    Attributes:
        agreement: The active quorum configuration.
        waits: Why the leader has not activated the configured quorum yet, or "".
        differing: The configured quorum of each node on which it differs from the active one.
    """

    agreement: QuorumConfig
    waits: str
    differing: Mapping[int, QuorumRule]


@dataclass(frozen=True, slots=True)
class ArbiterView:
    """How one node sees the arbiter. release: the arbiter's version, "" before its first reply."""

    status: ArbiterStatus
    release: str


def arbiter_views(profiles: Mapping[int, Profile]) -> dict[int, ArbiterView]:
    """By pnn, for the connected nodes that have an arbiter."""
    views = {}
    for pnn, profile in sorted(profiles.items()):
        word, _, release = profile.get("arbiter").partition(" ")
        with suppress(ValueError):
            views[pnn] = ArbiterView(ArbiterStatus(word), release)
    return views


def profiles_of(connection: Connection) -> dict[int, Profile]:
    """The self-description (release, features) of each node. Upstream's daemons have none."""
    found: Profiles = connection.try_ask(Control.GET_PROFILES) or Profiles()
    return {each.pnn: each for each in found.entries}


def quorum_of(profiles: Mapping[int, Profile], pnn: int) -> QuorumState | None:
    """The quorum as seen by node `pnn`, None if the nodes have not agreed on one."""
    own = profiles.get(pnn)
    agreement = parse_quorum_config(own.get("agreement")) if own is not None else None
    if agreement is None or not agreement.version:
        return None
    differing = {}
    for each in profiles.values():
        configured = _parse_rule(each.get("wanted"))
        if configured is not None and configured != agreement.rule:
            differing[each.pnn] = configured
    waits = next((text for each in profiles.values() if (text := each.get("waits"))), "")
    return QuorumState(agreement, waits, differing)


def with_arbiter_vote(pnns: Collection[int], profiles: Mapping[int, Profile]) -> list[int]:
    """These nodes, and the arbiter if a node has its vote."""
    has_vote = any(each.status is ArbiterStatus.VOTED for each in arbiter_views(profiles).values())
    return [*pnns, ARBITER] if has_vote else [*pnns]


def why_no_quorum(connection: Connection, nodes: Collection[NodeEntry]) -> str:
    """What the connected nodes lack in order to serve, and what to do. "" if they are a quorum."""
    profiles = profiles_of(connection)
    found = quorum_of(profiles, connection.pnn)
    connected = _connected(nodes)
    if found is None or found.agreement.is_met_by(with_arbiter_vote(connected, profiles)):
        return ""
    return (
        f"nodes need {found.agreement} in order to serve, and only node {format_pnns(connected)} can be "
        "reached: start more of them; if they are off for good, see 'ctdbctl cluster force-quorum --help'"
    )


def why_not_reload(connection: Connection, nodes: Collection[NodeEntry], members: Collection[int]) -> str:
    """Why the nodes file must not be reloaded now, "" if it may be.

    members: Numbers of the nodes that the cluster would have afterwards.
    """
    profiles = profiles_of(connection)
    connected = _connected(nodes)
    before = {node.pnn for node in nodes if not node.flags & NodeFlag.DELETED}
    old = [pnn for pnn in connected if pnn not in profiles or QUORUM_CONFIGS not in profiles[pnn].features]
    if len(old) < len(connected) and old and (len(before) > 2) != (len(members) > 2):
        return (
            f"the quorum may change with the number of nodes, and node {format_pnns(old)} runs a release "
            "that cannot change it together with the others: upgrade it first"
        )
    return ""


def _connected(nodes: Collection[NodeEntry]) -> list[int]:
    return [node.pnn for node in nodes if not node.flags & (NodeFlag.DISCONNECTED | NodeFlag.DELETED)]


def _parse_rule(text: str) -> QuorumRule | None:
    try:
        return QuorumRule.parse(text)
    except ValueError:
        return None
