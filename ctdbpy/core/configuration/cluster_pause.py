# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl cluster pause`: for a stated time, the cluster omits the actions that only improve availability.

Each node keeps the newest request, and passes it on to each node that connects. So a pause outlasts a change
of the leader and a restart, and needs neither a quorum nor a disk. Nodes tell each other the time that is
left, so their wall clocks need not agree.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from ctdbpy.conditions import codes
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.quorum import format_ranges
from ctdbpy.core.state import State
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import PauseRequest
from ctdbpy.wire.profiles import CLUSTER_PAUSE
from ctdbpy.wire.text import reason_text


@dataclass(eq=False, repr=False)
class ClusterPause:
    """Keeps `state.is_cluster_paused`. on_resumed(): takes the actions that the pause has held back."""

    _state: State
    _routing: ControlRouter
    _on_resumed: Callable[[], None]

    def __post_init__(self) -> None:
        self._newest = PauseRequest(0, 0, "")
        self._sent_to: set[int] = set()
        #: When the pause ends, None without one.
        self.deadline_s: float | None = None

    async def request(self, request: PauseRequest) -> str:
        """Begin, replace or end the pause on all connected nodes. Returns an error, or ""."""
        state = self._state
        peers = self._able_peers()
        if request.remaining_ms and peers != state.linked:
            return f"node {format_ranges(sorted(state.linked - peers))} runs an older release"
        # The wall clock orders the requests of nodes that have not heard of each other's.
        self.on_request(replace(request, serial=max(self._newest.serial + 1, state.wall_us)))
        self._sent_to = peers
        data = self._current().pack()
        calls = {pnn: self._routing.call(pnn, Control.PAUSE_CLUSTER, data) for pnn in sorted(peers)}
        for pnn, call in calls.items():
            reply = await call
            if not reply.is_good and pnn in state.linked:
                return f"node {pnn} has not confirmed it ({reply.error}); see 'ctdbctl status'"
        return ""

    def on_request(self, request: PauseRequest) -> None:
        """Follow a request, unless this node knows it already, or a newer one."""
        state = self._state
        if request.serial <= self._newest.serial:
            return
        self._newest, self._sent_to = request, set()
        if not request.remaining_ms:
            self._resume("an administrator has ended the pause")
            return
        self.deadline_s = state.now_s + request.remaining_ms / 1000
        state.is_cluster_paused = True
        paused = codes.CLUSTER_PAUSED(until=reason_text(request.until))
        state.log(LogLevel.NOTICE, paused.text)
        state.set_warning("cluster pause", paused, is_urgent=True)

    def reconcile(self) -> None:
        """Pass the newest request on, also one that has ended: a returning node may still be paused."""
        if not self._newest.serial or self._sent_to == self._state.linked:
            return
        peers = self._able_peers()
        for pnn in sorted(peers - self._sent_to):
            self._routing.send_noreply(pnn, Control.PAUSE_CLUSTER, self._current().pack())
        self._sent_to = peers

    def wake(self, now_s: float) -> None:
        """End the pause."""
        self._resume("the time of the pause is over")

    def _resume(self, reason: str) -> None:
        state = self._state
        if not state.is_cluster_paused:
            return
        self.deadline_s, state.is_cluster_paused = None, False
        state.log(LogLevel.NOTICE, f"the cluster resumes its automatic actions: {reason}")
        state.set_warning("cluster pause", None)
        self._on_resumed()

    def _able_peers(self) -> set[int]:
        return {pnn for pnn in self._state.linked if self._state.has_feature(pnn, CLUSTER_PAUSE)}

    def _current(self) -> PauseRequest:
        remaining_s = 0.0 if self.deadline_s is None else max(self.deadline_s - self._state.now_s, 0.0)
        return replace(self._newest, remaining_ms=int(1000 * remaining_s))
