# SPDX-License-Identifier: GPL-3.0-or-later
"""Beside a node of an older release, this node uses no longer a PauseTolerance than that node.

The default was 0 there. As leader, such a node waits only its own timeouts for a watchdog or a remote site,
and would go on while the longer leases from this node last.

Source: docs/decisions/028.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.membership.profiles import TOLERANT_DEFAULT
from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.controls import Control, encode_request

#: The older node is asked again after this time, because an administrator may set its tolerance.
INTERVAL_S: Final = 5.0
#: The status of GET_TUNABLE from a release without that tunable.
_UNKNOWN_TUNABLE: Final = -22


class OlderReleases:
    """Asks linked nodes of older releases for their tolerance, and sets `state.tolerance_limit_s`."""

    def __init__(self, state: State, runner: Runner, routing: ControlRouter) -> None:
        self._state = state
        self._runner = runner
        self._routing = routing
        self._watched: set[int] = set()
        self._tolerances_s: dict[int, int] = {}

    def reconcile(self) -> None:
        """Watch each linked node that is not known to have this release's default."""
        if self._state.configured_tunables.pause_tolerance:
            for pnn in sorted(filter(self._may_be_older, self._state.linked - self._watched)):
                self._watched.add(pnn)
                self._runner.spawn(f"ask node {pnn} for its tolerance", self._watch(pnn))

    async def _watch(self, pnn: int) -> None:
        while self._may_be_older(pnn):
            # A node sends its profile before it answers anything.
            tolerance_s = await self._ask_tolerance_s(pnn)
            if not self._may_be_older(pnn):
                break
            if tolerance_s is not None:
                self._tolerances_s[pnn] = tolerance_s
                self._apply()
            await self._runner.sleep(INTERVAL_S)
        self._watched.remove(pnn)
        self._tolerances_s.pop(pnn, None)
        self._apply()

    async def _ask_tolerance_s(self, pnn: int) -> int | None:
        """None if the node does not answer, or runs ctdbd, which relies on no leases."""
        reply = await self._get_tunable(pnn, "PauseTolerance")
        if reply.status == _UNKNOWN_TUNABLE:
            return 0 if (await self._get_tunable(pnn, "HeartbeatLimit")).is_good else None
        return U32.unpack(reply.data) if reply.is_good and len(reply.data) == U32.size else None

    def _get_tunable(self, pnn: int, name: str) -> Promise[ControlReply]:
        return self._routing.call(pnn, Control.GET_TUNABLE, encode_request(Control.GET_TUNABLE, name))

    def _may_be_older(self, pnn: int) -> bool:
        return pnn in self._state.linked and not self._state.has_feature(pnn, TOLERANT_DEFAULT)

    def _apply(self) -> None:
        state = self._state
        limit_s, before_s = min(self._tolerances_s.values(), default=None), state.tunables.pause_tolerance
        if limit_s == state.tolerance_limit_s:
            return
        state.tolerance_limit_s = limit_s
        state.set_tunables(state.configured_tunables)
        if (after_s := state.tunables.pause_tolerance) != before_s:
            why = (
                "no linked node runs an older release"
                if limit_s is None
                else "as on a node of an older release"
            )
            state.log(LogLevel.NOTICE, f"PauseTolerance is now {after_s} s: {why}")
