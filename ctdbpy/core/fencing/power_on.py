# SPDX-License-Identifier: GPL-3.0-or-later
"""Powers a fenced node on again, so that a host that was only paused or cut off needs no administrator.

The node that has cut the power does so, whether it still leads or not: a host that boots has nothing left to
write, and the cluster may need it for a majority. It tells the other nodes, which step in if they lose it.
A host that was off before the fence stays off, because somebody may be working on it.

Source: docs/decisions/010.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.effects import LogLevel, PowerOn
from ctdbpy.core.inputs import Fenced, PoweredOn
from ctdbpy.core.procedures import Procedure, Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.errors import ProtocolError
from ctdbpy.policy import rules
from ctdbpy.wire.constants import BROADCAST_CONNECTED
from ctdbpy.wire.fences import PowerCut
from ctdbpy.wire.srvids import SRVID_POWER_CUT

#: A node is powered on at most this often within WINDOW_S. A broken host would otherwise disturb the cluster
#: after each boot.
POWER_ONS_MAX: Final = rules.FENCE.limits["power_ons"]
WINDOW_S: Final = rules.FENCE.limits["window_s"]
#: Devices that fail are asked again for this long. After that, somebody may be working on the host.
RETRY_FOR_S: Final = 3600.0


class PowerRestorer:
    """Powers on the nodes that the cluster has powered off."""

    def __init__(self, state: State, runner: Runner) -> None:
        self._state = state
        self._runner = runner
        self._procedures: dict[int, Procedure[None]] = {}
        self._results: dict[int, Promise[str]] = {}
        #: By pnn: when it was powered on, by this node or by another.
        self._power_ons_s: dict[int, list[float]] = {}

    def begin(self) -> None:
        """Listen to the fences of all nodes, this one included."""
        self._state.listen(SRVID_POWER_CUT, self._on_power_cut)

    def on_fenced(self, fenced: Fenced) -> None:
        """Tell all nodes if a device has cut the node's power, or may still do so."""
        if fenced.has_cut_power or (
            fenced.may_cut_power and fenced.pnn not in self._state.liveness.powered_off
        ):
            self._state.send_message(
                BROADCAST_CONNECTED, SRVID_POWER_CUT, PowerCut(fenced.pnn, fenced.level).pack()
            )

    def on_result(self, result: PoweredOn) -> None:
        """The devices have answered."""
        if (promise := self._results.pop(result.pnn, None)) is not None:
            promise.resolve(result.error)

    def _on_power_cut(self, source: int, data: bytes) -> None:
        try:
            cut = PowerCut.unpack(data)
        except ProtocolError as reason:
            self._state.log(LogLevel.WARNING, f"power report from node {source} dropped: {reason}")
            return
        if (earlier := self._procedures.get(cut.pnn)) is not None:
            earlier.cancel()
        self._procedures[cut.pnn] = self._runner.spawn(f"power node {cut.pnn} on", self._restore(cut, source))

    async def _restore(self, cut: PowerCut, fencer: int) -> None:
        state, pnn, cut_s = self._state, cut.pnn, self._state.now_s
        await self._runner.sleep(state.tunables.power_on_delay)
        if not self._address_if_due(pnn):
            return
        times_s = self._power_ons_s.setdefault(pnn, [])
        times_s[:] = [each for each in times_s if state.now_s - each < WINDOW_S]
        if len(times_s) >= POWER_ONS_MAX:
            self._log(
                LogLevel.ERROR, pnn, f"stays off after {POWER_ONS_MAX} fences in a day; start it yourself"
            )
            return
        times_s.append(state.now_s)
        if fencer in state.linked and state.liveness.linked_since_s[fencer] <= cut_s:
            return
        while address := self._address_if_due(pnn):
            result = self._results[pnn] = Promise()
            state.emit(PowerOn(pnn, address, cut.level))
            if not (error := await result):
                self._log(LogLevel.NOTICE, pnn, "is powered on again")
                return
            if state.now_s >= cut_s + RETRY_FOR_S:
                self._log(LogLevel.ERROR, pnn, f"stays off: {error}; start it yourself")
                return
            self._log(LogLevel.WARNING, pnn, f"cannot be powered on again: {error}")
            await self._runner.sleep(max(state.tunables.power_on_delay, (state.now_s - cut_s) / 4))

    def _address_if_due(self, pnn: int) -> str:
        """The node's private address; "" if it is back, deleted, or to stay off."""
        state = self._state
        node = next((each for each in state.others() if each.pnn == pnn), None)
        return "" if node is None or node.is_connected or not state.tunables.power_on_delay else node.address

    def _log(self, level: LogLevel, pnn: int, text: str) -> None:
        state = self._state
        state.log(level, f"node {pnn} {text}")
        if state.peer(pnn) is not None:
            state.record_event("fence", pnn, text)
