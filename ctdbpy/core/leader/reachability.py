# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds active nodes that cannot reach each other. The leader bans one of them before it recovers."""

from __future__ import annotations

from collections import Counter
from itertools import combinations
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.leader.recovery_triggers import NodeView
from ctdbpy.core.membership.bans import Bans
from ctdbpy.core.quorum import format_nodes
from ctdbpy.core.state import ALIVE, State
from ctdbpy.policy import rules
from ctdbpy.wire.constants import NodeFlag

#: How long a link between two other nodes may be missing before one of them is banned. The link may come
#: back, or one of the nodes may turn out to be dead.
GRACE_S: Final = rules.BAN_FOR_CUT_LINK.limits["grace_s"]
#: The same for a link that has worked before. Clients wait meanwhile, and neither node has to start first.
CUT_GRACE_S: Final = 1.1
#: How long a link may be missing if a nodes file lacks one of the two nodes. If an administrator has the
#: nodes load a new file together, they do so within this time. Otherwise waiting longer would not help.
UNLISTED_GRACE_S: Final = 0.5
RECHECK_S: Final = 0.1
#: How long a recovery waits for the link to a node whose heartbeats still arrive.
RECONNECT_WAIT_S: Final = 1.0
#: If a link has failed this often within FLAP_WINDOW_S, SHORT_GRACE_S applies to it. It is just
#: long enough to see whether one of them is lost to all nodes.
FLAP_THRESHOLD: Final = 2
SHORT_GRACE_S: Final = 0.7
FLAP_WINDOW_S: Final = rules.BAN_FOR_CUT_LINK.limits["hold_max_s"]
#: A node that was banned for this twice in a row is unbanned after it has reached the others for this long.
#: The time doubles with each further ban, up to FLAP_WINDOW_S.
STABLE_S: Final = rules.BAN_FOR_CUT_LINK.limits["hold_s"]

_Pair = tuple[int, int]


class Reachability:
    """Bans nodes that others cannot reach, and unbans them. Records could not move between such nodes."""

    def __init__(self, state: State, bans: Bans) -> None:
        self._state = state
        self._bans = bans
        self._broken_since_s: dict[_Pair, float] = {}
        #: Active nodes that have reached all other active ones since they became active.
        self._joined: set[int] = set()
        #: Nodes that this leader has banned, each with the nodes that it could not reach.
        self._banned: dict[int, frozenset[int]] = {}
        self._seen_banned: set[int] = set()
        #: By pair of nodes: when their link has recently failed. By pnn: how often in a row that node was
        #: banned for it, and since when it has reached the others again.
        self._losses_s: dict[_Pair, list[float]] = {}
        self._ban_counts: dict[int, int] = {}
        self._stable_since_s: dict[int, float] = {}

    def reset(self) -> None:
        """Forget everything, because this node no longer leads."""
        self._broken_since_s.clear()
        self._joined.clear()
        self._banned.clear()
        self._seen_banned.clear()
        self._losses_s.clear()
        self._ban_counts.clear()
        self._stable_since_s.clear()

    def check(self, views: tuple[NodeView, ...]) -> float:
        """Ban nodes that others cannot reach, and unban those that the others reach again.

        Returns how many seconds a recovery has to wait.
        """
        state = self._state
        self._unban_reachable(views)
        active = tuple(view for view in views if view.is_active)
        broken = _broken_pairs(active)
        since = {pair: self._broken_since_s.get(pair, state.now_s) for pair in broken}
        active_pnns = {view.pnn for view in active}
        for pair in self._broken_since_s.keys() - since.keys():
            # Both nodes are still active, so their link is back. If one of them has left, the loss of the
            # link does not count.
            if active_pnns.issuperset(pair):
                self._losses_s[pair] = [*self._recent_losses(pair), state.now_s]
        self._broken_since_s = since
        self._joined = self._joined & active_pnns | active_pnns.difference(*broken)
        if not since:
            return 0.0
        persistent = [pair for pair, since_s in since.items() if state.now_s - since_s >= UNLISTED_GRACE_S]
        if state.tunables.enable_bans and (unlisted := _unlisted_nodes(active, persistent)):
            for pnn, others in unlisted.items():
                text = f"it is missing in the nodes file of {format_nodes(others)}; correct and reload that"
                self._ban_node(pnn, others, text)
            return RECHECK_S
        overdue = [pair for pair, since_s in since.items() if state.now_s - since_s >= self._grace_s(pair)]
        if overdue and state.tunables.enable_bans:
            self._ban_worst_node(overdue)
        elif overdue:
            # EnableBans is 0: recover although two members cannot reach each other.
            return 0.0
        return RECHECK_S

    def _recent_losses(self, pair: _Pair) -> list[float]:
        return [each for each in self._losses_s.get(pair, ()) if self._state.now_s - each < FLAP_WINDOW_S]

    def _grace_s(self, pair: _Pair) -> float:
        if len(self._recent_losses(pair)) >= FLAP_THRESHOLD:
            return SHORT_GRACE_S
        return CUT_GRACE_S if self._joined.issuperset(pair) else GRACE_S

    def _is_stable(self, pnn: int) -> bool:
        """Whether a banned node has reached the others for long enough to be unbanned."""
        ban_count = self._ban_counts.get(pnn, 0)
        since_s = self._stable_since_s.setdefault(pnn, self._state.now_s)
        return ban_count < 2 or self._state.now_s - since_s >= min(
            STABLE_S * 2 ** (ban_count - 2), FLAP_WINDOW_S
        )

    def _ban_worst_node(self, broken: list[_Pair]) -> None:
        state = self._state
        counts = Counter(pnn for pair in broken for pnn in pair if pnn != state.pnn)
        victim = max(counts, key=lambda pnn: (counts[pnn], pnn))
        unreachable = frozenset(pnn for pair in broken if victim in pair for pnn in pair if pnn != victim)
        losses = max(len(self._recent_losses(pair)) for pair in broken if victim in pair)
        grace_s = min(self._grace_s(pair) for pair in broken if victim in pair)
        text = f"it and {format_nodes(unreachable)} have not reached each other for {grace_s:g} s"
        if losses >= FLAP_THRESHOLD:
            peers = format_nodes(unreachable)
            text = f"it and {peers} have lost each other {losses + 1} times in the last minute"
        self._ban_counts[victim] = self._ban_counts.get(victim, 0) + 1 if losses else 1
        self._stable_since_s.pop(victim, None)
        # Restart the grace period, so that the node is not banned again at the next poll.
        self._broken_since_s |= {pair: state.now_s for pair in broken if victim in pair}
        self._ban_node(victim, unreachable, text)

    def _ban_node(self, pnn: int, unreachable: frozenset[int], text: str) -> None:
        self._banned[pnn] = unreachable
        self._bans.ban(pnn, self._state.tunables.recovery_ban_period, codes.NODES_PARTITIONED(losses=text))

    def _unban_reachable(self, views: tuple[NodeView, ...]) -> None:
        by_pnn = {view.pnn: view for view in views}
        for pnn, unreachable in list(self._banned.items()):
            view = by_pnn.get(pnn)
            if view is None:
                continue
            if not view.flags & NodeFlag.BANNED:
                if pnn in self._seen_banned:
                    # The ban has ended in another way, for example by an administrator.
                    self._forget_ban(pnn)
                continue
            self._seen_banned.add(pnn)
            others = [by_pnn[each] for each in unreachable if each in by_pnn]
            if not all(each.pnn in view.connected and pnn in each.connected for each in others):
                self._stable_since_s.pop(pnn, None)
            elif self._is_stable(pnn):
                self._forget_ban(pnn)
                text = f"it and {format_nodes(unreachable)} reach each other again"
                self._bans.ban(pnn, 0, codes.NOTE(text=text))

    def _forget_ban(self, pnn: int) -> None:
        del self._banned[pnn]
        self._seen_banned.discard(pnn)


def reconnect_wait_s(state: State) -> float:
    """How many seconds a recovery has to wait for the links to live nodes.

    Records that only such a node has would be lost without it. A link that broke is normally back within a
    second; to wait longer would not help. One that loses large packets does not come back by itself.
    """
    waits = [0.0]
    for node in state.main_others():
        has_left = node.flags & (NodeFlag.STOPPED | NodeFlag.BANNED) or node.pnn in state.liveness.mtu_faults
        if not node.is_connected and not has_left and state.liveness.peers.get(node.pnn) in ALIVE:
            since_s = max(
                state.liveness.link_broken_since_s.get(node.pnn, 0.0),
                state.liveness.live_since_s.get(node.pnn, 0.0),
            )
            waits.append(since_s + RECONNECT_WAIT_S - state.now_s)
    return max(waits)


def _broken_pairs(views: tuple[NodeView, ...]) -> list[_Pair]:
    return [
        (one.pnn, other.pnn)
        for one, other in combinations(views, 2)
        if other.pnn not in one.connected or one.pnn not in other.connected
    ]


def _unlisted_nodes(views: tuple[NodeView, ...], broken: list[_Pair]) -> dict[int, frozenset[int]]:
    """Nodes that are missing in nodes files: by pnn, the nodes that do not have it in their file."""
    known = {view.pnn: {pnn for pnn, address in view.nodes if address != "0.0.0.0"} for view in views}
    unlisted: dict[int, frozenset[int]] = {}
    for one, other in broken:
        for pnn, peer in ((one, other), (other, one)):
            if pnn not in known[peer]:
                unlisted[pnn] = unlisted.get(pnn, frozenset()) | {peer}
    return unlisted
