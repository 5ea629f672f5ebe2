# SPDX-License-Identifier: GPL-3.0-or-later
"""While the majority needs stopped nodes or the arbiter, the leader serves alone.

A stopped node takes no map, so it confirms only its leader (`membership.lease`). The arbiter lends its vote
to one node. A follower then gets too few leases, and every recovery would fail at it.

Source: docs/internals/membership.md.
"""

from __future__ import annotations

from collections.abc import Set
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.membership.bans import Bans
from ctdbpy.core.messaging.requests import refuse
from ctdbpy.core.messaging.routing import TIMED_OUT
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import State
from ctdbpy.wire.constants import NodeFlag

#: How long a node may take to confirm its ban. The recovery deals with one that does not answer.
_CONFIRM_S: Final = 1.0


class ServingAlone:
    """Bans the followers for as long as they cannot get their leases."""

    def __init__(self, state: State, runner: Runner, bans: Bans) -> None:
        self._state = state
        self._runner = runner
        self._bans = bans
        #: By pnn, for each node that this leader has banned: when to renew the ban.
        self._renew_at_s: dict[int, float] = {}

    def reset(self) -> None:
        """Forget the bans, which end with this leader's term."""
        self._renew_at_s.clear()

    async def update_bans(self) -> bool:
        """Begin, renew and end the bans. Returns True if the active nodes have changed meanwhile."""
        state = self._state
        before = state.main_active()
        # A ban does not outlast the node's daemon, and an administrator may have ended it.
        banned = {node.pnn for node in state.main_others() if node.flags & NodeFlag.BANNED}
        self._renew_at_s = {pnn: each for pnn, each in self._renew_at_s.items() if pnn in banned}
        voters = state.quorum_config.rule.voters
        if stopped := self._needed_stopped_nodes():
            # A new node has to take part in a recovery in order to get its vote.
            await self._ban_followers(
                voters.intersection(before), codes.MAJORITY_NEEDS_DRAINED(peers=stopped)
            )
        elif state.quorum_config.arbiter and (absent := voters.difference(state.connected())):
            await self._ban_followers(set(before), codes.MAJORITY_NEEDS_ARBITER(peers=sorted(absent)))
        elif self._renew_at_s:
            pnns, self._renew_at_s = sorted(self._renew_at_s), {}
            await self._set_bans(pnns, 0, codes.NOTE(text="the active nodes are a majority again"))
        return state.main_active() != before

    def _needed_stopped_nodes(self) -> list[int]:
        """The stopped nodes, if the others are no majority without them.

        A ban passes by itself, and a shutdown changes the quorum or ends it. The followers wait for those,
        and so keep their clients.
        """
        state = self._state
        config, connected = state.quorum_config, set(state.connected())
        stopped = {node.pnn for node in state.main_others() if node.flags & NodeFlag.STOPPED} & connected
        if config.is_met_by(connected - stopped) or not config.is_met_by(connected - state.leaving):
            return []
        return sorted(stopped - state.leaving)

    async def _ban_followers(self, active: Set[int], reason: Condition) -> None:
        state = self._state
        period_s = state.tunables.recovery_ban_period
        if not (state.tunables.enable_bans and period_s):
            return
        expiring = {pnn for pnn, at_s in self._renew_at_s.items() if state.now_s >= at_s}
        pnns = sorted((active - {state.pnn}) | expiring)
        self._renew_at_s |= dict.fromkeys(pnns, state.now_s + period_s / 2)
        await self._set_bans(pnns, period_s, reason)

    async def _set_bans(self, pnns: list[int], seconds: int, reason: Condition) -> None:
        requests = [self._bans.ban(pnn, seconds, reason, level=LogLevel.WARNING) for pnn in pnns]
        for request in requests:
            timeout_s = _CONFIRM_S + self._state.link_allowance_s
            await self._runner.with_timeout(request, timeout_s, refuse(TIMED_OUT))
