# SPDX-License-Identifier: GPL-3.0-or-later
"""Probes all fence devices periodically, to find a broken one before it is needed.

Each node that may lead runs its own probes, because any of them may have to fence next.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ctdbpy.core.effects import CheckFence
from ctdbpy.core.inputs import DeviceState, FenceChecked
from ctdbpy.core.procedures import PendingRequests, Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.wire.constants import Capability, NodeFlag
from ctdbpy.wire.extensions import reason_text
from ctdbpy.wire.fences import FenceState, FenceStates, FenceTime

#: Time between two probes of a device.
INTERVAL_S: Final = 3600.0
#: If a device has failed, it is probed again sooner: the administrator may be repairing it.
RETRY_S: Final = 300.0


class FenceDeviceMonitor:
    """The states of the fence devices of all other nodes."""

    def __init__(self, state: State, runner: Runner) -> None:
        self._state = state
        self._runner = runner
        self._pending: PendingRequests[FenceChecked] = PendingRequests()
        self._running: dict[int, Promise[FenceStates]] = {}
        self._results: dict[int, FenceStates] = {}
        #: Ends the wait for the next round. None until the first round begins.
        self._wakeup: Promise[None] | None = None

    def begin(self) -> None:
        """Probe all devices now, and then regularly. Call it again when the devices may have changed."""
        if self._wakeup is not None:
            self._wakeup.resolve(None)
        elif self._state.has_fence_devices:
            self._wakeup = Promise()
            self._runner.spawn("check fence devices", self._monitor_loop())

    def on_checked(self, checked: FenceChecked) -> None:
        """Handle the result of a probe."""
        self._pending.resolve(checked.check_id, checked)

    def states(self) -> FenceStates:
        """What is known about the devices of all nodes."""
        known = [self._results[pnn] for pnn in sorted(self._results)]
        return FenceStates(
            tuple(entry for each in known for entry in each.entries),
            tuple(time for each in known for time in each.times),
        )

    def device_names(self, pnn: int) -> list[str]:
        """The names of a node's devices that have been probed."""
        return [each.device for each in self._results.get(pnn, FenceStates()).entries]

    async def check(self, pnn: int) -> FenceStates:
        """Probe the devices of a node. If that is in progress, wait for its end."""
        if (running := self._running.get(pnn)) is None:
            running = self._running[pnn] = self._runner.spawn(f"check devices of {pnn}", self._check(pnn))
        return await running

    # -- helpers ----------------------------------------------------------------------------------------

    async def _monitor_loop(self) -> None:
        state = self._state
        while True:
            wakeup = self._wakeup = Promise[None]()
            if state.capabilities & Capability.RECMASTER:
                for pnn in [node.pnn for node in state.others()]:
                    if self._exists(pnn):
                        await self.check(pnn)
            for pnn in [pnn for pnn in self._results if not self._exists(pnn)]:
                del self._results[pnn]
                state.set_warning(f"fence {pnn}", "")
            has_failure = any(entry.error for entry in self.states().entries)
            await self._runner.with_timeout(wakeup, RETRY_S if has_failure else INTERVAL_S, None)

    def _exists(self, pnn: int) -> bool:
        node = self._state.peer(pnn)
        return node is not None and not node.flags & NodeFlag.DELETED

    async def _check(self, pnn: int) -> FenceStates:
        state = self._state
        check_id, promise = self._pending.new()
        state.emit(CheckFence(check_id, pnn, state.nodes[pnn].address))
        devices = (await promise).devices
        self._running.pop(pnn, None)
        is_connected = state.peer(pnn) is not None and state.nodes[pnn].is_connected
        result = FenceStates(
            tuple(self._evaluate(pnn, each, is_connected) for each in devices),
            tuple(FenceTime(_milliseconds(each.took_s), _milliseconds(each.timeout_s)) for each in devices),
        )
        self._results[pnn] = result
        self._state.set_warning(f"fence {pnn}", _format_warning(pnn, result.entries))
        return result

    def _evaluate(self, pnn: int, device: DeviceState, is_connected: bool) -> FenceState:
        error = device.error
        if device.state == "off" and is_connected:
            error = f"it says that node {pnn} is off, but the node runs: does it belong to another host?"
        state = "" if device.error else device.state
        return FenceState(
            self._state.wall_us, pnn, device.level, reason_text(device.device), state, reason_text(error)
        )


def _milliseconds(seconds: float) -> int:
    return min(round(seconds * 1000), 0xFFFFFFFF)


def _format_warning(pnn: int, devices: Sequence[FenceState]) -> str:
    """The warning for the administrator, "" if all devices work."""
    failed = [each for each in devices if each.error]
    if not failed:
        return ""
    text = "; ".join(f"{each.device}: {each.error}" for each in failed)
    if {each.level for each in devices} > {each.level for each in failed}:
        return f"a fence device of node {pnn} does not work, another one does: {text}"
    return f"node {pnn} could not be fenced if it were lost: {text}"
