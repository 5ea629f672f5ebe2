# SPDX-License-Identifier: GPL-3.0-or-later
"""Refuses the link with a node whose release is too old to share a cluster with this one.

For both sides that is a partition. A daemon that has not served yet does not lead while the other node runs,
so it starts no second cluster beside the old one, whatever the quorum.

Source: docs/decisions/044.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.effects import Connect, Disconnect, LogLevel, SendKeepalive
from ctdbpy.core.membership.links import REFUSED_S
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import DEAD, State
from ctdbpy.wire.controls import Control, encode_request
from ctdbpy.wire.releases import FIRST_RELEASE, OLDEST_PEER, is_too_old

#: A node whose profile has not arrived after this time is asked whether it runs the first release.
PROFILE_WAIT_S: Final = 0.1
#: A node that runs connects again after REFUSED_S. One that has not done so after this time is gone.
_GONE_S: Final = 2 * REFUSED_S


class ReleaseCheck:
    """Checks the release of each linked node, and keeps `state.too_old`.

    link_down: tells all components that a link has ended.
    """

    def __init__(
        self,
        state: State,
        runner: Runner,
        routing: ControlRouter,
        link_down: Callable[[int, Condition], None],
    ) -> None:
        self._state = state
        self._runner = runner
        self._routing = routing
        self._link_down = link_down
        #: By pnn: when a node of `state.too_old` was last refused.
        self._refused_s: dict[int, float] = {}
        #: The value of `state.profile_changes` at the last check. A node sends its profile on each new link.
        self._checked_changes = 0

    def link_up(self, pnn: int) -> None:
        """Find out whether the node runs the first release, which sends no profile."""
        if pnn in self._state.linked:
            self._runner.spawn(f"ask node {pnn} for its release", self._probe(pnn))

    def reconcile(self) -> None:
        """Refuse linked nodes by their profiles, and forget those that were stopped or upgraded."""
        state = self._state
        if self._checked_changes != state.profile_changes:
            self._checked_changes = state.profile_changes
            for pnn in sorted(state.linked & state.profiles.keys()):
                if is_too_old(release := state.profiles[pnn].version):
                    self._refuse(pnn, release)
        for pnn in sorted(state.too_old):
            is_upgraded = pnn in state.linked and pnn in state.profiles
            is_stopped = state.liveness.peers.get(pnn) in DEAD
            if is_upgraded or is_stopped or state.now_s >= self._refused_s[pnn] + _GONE_S:
                self._forget(pnn)

    async def _probe(self, pnn: int) -> None:
        await self._runner.sleep(PROFILE_WAIT_S)
        if not await self._answers_without_profile(pnn):
            return
        # A node that has refused this one's version before sends no profile until it has a keepalive.
        self._state.emit(SendKeepalive(pnn, int(self._state.now_s - self._state.started_s)))
        if await self._answers_without_profile(pnn):
            self._refuse(pnn, FIRST_RELEASE)

    async def _answers_without_profile(self, pnn: int) -> bool:
        if not self._lacks_profile(pnn):
            return False
        # Only our daemons know this tunable. Later releases send their profile before they answer anything.
        request = encode_request(Control.GET_TUNABLE, "HeartbeatLimit")
        reply = await self._routing.call(pnn, Control.GET_TUNABLE, request)
        return reply.is_good and self._lacks_profile(pnn)

    def _lacks_profile(self, pnn: int) -> bool:
        return pnn in self._state.linked and pnn not in self._state.profiles

    def _refuse(self, pnn: int, release: str) -> None:
        state = self._state
        refusal = codes.RELEASE_TOO_OLD(peer=pnn, release=release, oldest=OLDEST_PEER)
        if pnn not in state.too_old:
            state.log(LogLevel.ERROR, f"{refusal}; {refusal.repair}")
        state.too_old[pnn] = refusal
        self._refused_s[pnn] = state.now_s
        state.set_warning(f"release of node {pnn}", refusal)
        state.emit(Disconnect(pnn, refusal.text, refused_s=REFUSED_S))
        self._link_down(pnn, refusal)

    def _forget(self, pnn: int) -> None:
        state = self._state
        del state.too_old[pnn], self._refused_s[pnn]
        state.set_warning(f"release of node {pnn}", None)
        if (node := state.peer(pnn)) is not None and pnn not in state.linked:
            # The node may return upgraded at any moment. A leader may have forwarded its old profile.
            state.profiles.pop(pnn, None)
            state.emit(Connect(pnn, node.address))
