# SPDX-License-Identifier: GPL-3.0-or-later
"""Powers a fenced node on again, so that a host that was only paused or cut off needs no administrator.

The node that has cut the power does so, whether it still leads or not: a host that boots has nothing left to
write, and the cluster may need it for a majority. A host that was off before the fence stays off, because
somebody may be working on it.

Source: docs/decisions/010.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.effects import LogLevel, PowerOn
from ctdbpy.core.inputs import Fenced, PoweredOn
from ctdbpy.core.procedures import Procedure, Promise, Runner
from ctdbpy.core.state import State

#: A node is powered on at most this often within WINDOW_S. A broken host would otherwise disturb the cluster
#: after each boot. Attempts that fail count, too.
ATTEMPTS_MAX: Final = 3
WINDOW_S: Final = 24 * 3600.0
#: A device may still execute a cancelled fence. A host that is off within this time was hit by it.
CANCELLED_S: Final = 120.0


class PowerRestorer:
    """Powers on the nodes that this node has powered off."""

    def __init__(self, state: State, runner: Runner) -> None:
        self._state = state
        self._runner = runner
        self._procedures: dict[int, Procedure[None]] = {}
        self._results: dict[int, Promise[str]] = {}
        #: By pnn: when it was powered on.
        self._attempts_s: dict[int, list[float]] = {}
        #: By pnn: when its fence was cancelled because it had returned.
        self._cancelled_s: dict[int, float] = {}

    def on_fenced(self, fenced: Fenced) -> None:
        """Begin the delay, if a device has cut the node's power."""
        state = self._state
        if fenced.error and fenced.pnn in state.linked:
            self._cancelled_s[fenced.pnn] = state.now_s
        was_cancelled = state.now_s < self._cancelled_s.get(fenced.pnn, float("-inf")) + CANCELLED_S
        has_cut_power = fenced.has_cut_power or (fenced.is_powered_off and was_cancelled)
        if not has_cut_power or not state.tunables.power_on_delay:
            return
        if (earlier := self._procedures.get(fenced.pnn)) is not None:
            earlier.cancel()
        work = self._power_on(fenced.pnn)
        self._procedures[fenced.pnn] = self._runner.spawn(f"power node {fenced.pnn} on", work)

    def on_result(self, result: PoweredOn) -> None:
        """The devices have answered."""
        if (promise := self._results.pop(result.pnn, None)) is not None:
            promise.resolve(result.error)

    async def _power_on(self, pnn: int) -> None:
        state = self._state
        attempts_s = self._attempts_s.setdefault(pnn, [])
        while True:
            attempts_s[:] = [each for each in attempts_s if state.now_s - each < WINDOW_S]
            if len(attempts_s) >= ATTEMPTS_MAX:
                text = f"stays off after {ATTEMPTS_MAX} attempts to power it on in a day; start it yourself"
                self._log(LogLevel.ERROR, pnn, text)
                return
            await self._runner.sleep(state.tunables.power_on_delay)
            node = next((each for each in state.others() if each.pnn == pnn), None)
            if node is None or node.is_connected or not state.tunables.power_on_delay:
                return
            attempts_s.append(state.now_s)
            result = self._results[pnn] = Promise()
            state.emit(PowerOn(pnn, node.address))
            if not (error := await result):
                self._log(LogLevel.NOTICE, pnn, "is powered on again")
                return
            self._log(LogLevel.WARNING, pnn, f"cannot be powered on again: {error}")

    def _log(self, level: LogLevel, pnn: int, text: str) -> None:
        state = self._state
        state.log(level, f"node {pnn} {text}")
        if state.peer(pnn) is not None:
            state.record_event("fence", pnn, text)
