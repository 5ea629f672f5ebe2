# SPDX-License-Identifier: GPL-3.0-or-later
"""Limits how long a failover waits for the event scripts of one node, when all other nodes are ready."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.core.model.parts import Part
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import State

_TICK_S: Final = 1.0

_Calls = Sequence[tuple[int, Promise[ControlReply]]]


class Stragglers:
    """Remembers which nodes have used up their time, so that each delays a failover only once."""

    def __init__(self, state: State) -> None:
        self._state = state
        #: By pnn: the last call that was left behind. Later events queue behind its event.
        self._overdue: dict[int, Promise[ControlReply]] = {}

    async def wait(self, runner: Runner, calls: _Calls) -> None:
        """Wait until all calls are done, except for those of a straggler. Each call needs its own timeout."""
        # Ticks are counted, because a pause of this host must not use up the time.
        state, idle_s = self._state, 0.0
        while pending := [(pnn, call) for pnn, call in calls if not call.done]:
            pnn, call = pending[0]
            is_known = pnn in self._overdue and not self._overdue[pnn].done
            if idle_s >= max(0 if is_known else state.configured_tunables.takeover_timeout, 2 * _TICK_S):
                self._overdue[pnn] = call
                return
            began_s = state.now_s
            await _tick(runner, call)
            is_stuck = state.progress.last_s <= began_s and self._is_alone_late(pnn, calls)
            idle_s = idle_s + _TICK_S if is_stuck and not call.done else 0.0

    def _is_alone_late(self, pnn: int, calls: _Calls) -> bool:
        """A node that is paused, far away, or may wait for the storage keeps its whole timeout."""
        state = self._state
        if (
            pnn in state.liveness.quiet_since_s
            or pnn in state.sites.remote
            or state.parts.probes.get(Part.STORAGE)
        ):
            return False
        others = [call for other, call in calls if other != pnn]
        return bool(others) and all(call.done and call.result().is_good for call in others)


def _tick(runner: Runner, call: Promise[ControlReply]) -> Promise[None]:
    timer = runner.sleep(_TICK_S)
    call.when_done(lambda: timer.resolve(None))
    return timer
