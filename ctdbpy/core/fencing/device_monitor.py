# SPDX-License-Identifier: GPL-3.0-or-later
"""Probes all fence devices periodically, to find a broken one before it is needed.

Each node that may lead runs its own probes, because any of them may have to fence next. The probes also show
which devices can be believed if they report a late node as off (`power_status`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.effects import CheckFence, LostBoot
from ctdbpy.core.inputs import DeviceState, FenceChecked
from ctdbpy.core.procedures import PendingRequests, Promise, Runner
from ctdbpy.core.state import ALIVE, State
from ctdbpy.wire.constants import Capability, NodeFlag
from ctdbpy.wire.fences import FenceState, FenceStates, FenceTime
from ctdbpy.wire.text import reason_text

#: Time between two probes of a device.
INTERVAL_S: Final = 3600.0
#: If a device has failed, it is probed again sooner: the administrator may be repairing it.
RETRY_S: Final = 300.0
#: Some devices fail until their node has started, such as the shared disk. They are probed once more when the
#: node has sent heartbeats for this long. More attempts could lock the account of a controller.
STARTED_AFTER_S: Final = 10.0


class FenceDeviceMonitor:
    """The states of the fence devices of all other nodes."""

    def __init__(self, state: State, runner: Runner) -> None:
        self._state = state
        self._runner = runner
        self._pending: PendingRequests[FenceChecked] = PendingRequests()
        self._running: dict[int, Promise[FenceStates]] = {}
        self._results: dict[int, FenceStates] = {}
        #: By pnn: the levels with only trusted devices, and whether all said "on" while the node was heard.
        self._trusted: dict[int, dict[int, bool]] = {}
        #: By pnn: the start of the node's heartbeats (`live_since_s`) for which it was last probed.
        self._probed_for_s: dict[int, float] = {}
        #: By pnn, for nodes with a device that has failed: the start of its heartbeats that has had a retry.
        self._retried_for_s: dict[int, float | None] = {}
        #: Counter: increased when the devices may have changed, so that earlier answers do not count.
        self._version = 0
        #: Ends the wait for the next round. None until the first round begins.
        self._wakeup: Promise[None] | None = None

    def begin(self) -> None:
        """Probe all devices now, and then regularly. Call it again when the devices may have changed."""
        self._version += 1
        self._trusted = {pnn: dict.fromkeys(levels, False) for pnn, levels in self._trusted.items()}
        self._probed_for_s.clear()
        if self._wakeup is not None:
            self._wakeup.resolve(None)
        elif self._state.has_fence_devices:
            self._wakeup = Promise()
            self._runner.spawn("check fence devices", self._monitor_loop())

    def on_checked(self, checked: FenceChecked) -> None:
        """Handle the result of a probe."""
        self._pending.resolve(checked.check_id, checked)

    def reconcile(self) -> None:
        """Probe a node that has begun to send heartbeats, if a device has yet to report it as on."""
        for pnn, retried_for_s in self._retried_for_s.items():
            if self._is_heard(pnn) and (since_s := self._state.liveness.live_since_s[pnn]) != retried_for_s:
                self._retried_for_s[pnn] = since_s
                if (wait_s := since_s + STARTED_AFTER_S - self._state.now_s) > 0:
                    self._runner.spawn(f"retry the devices of {pnn}", self._retry(pnn, wait_s))
        for pnn, levels in self._trusted.items():
            if all(levels.values()) or pnn in self._running or not self._is_heard(pnn):
                continue
            if self._probed_for_s.get(pnn) != self._state.liveness.live_since_s[pnn]:
                self._start_check(pnn)

    def trusted_levels(self, pnn: int) -> list[int]:
        """The levels of a node's devices whose "off" proves that it is off."""
        return [level for level, was_on in self._trusted.get(pnn, {}).items() if was_on]

    async def is_off(self, pnn: int, level: int) -> bool:
        """Query one of the `trusted_levels`. True if all its devices report the node as off."""
        version, devices = self._version, await self._query(pnn, level) if self._exists(pnn) else ()
        is_trusted = version == self._version and level in self.trusted_levels(pnn)
        return is_trusted and _all_say("off", devices)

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
        return await (self._running.get(pnn) or self._start_check(pnn))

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
                self._trusted.pop(pnn, None)
                self._retried_for_s.pop(pnn, None)
                state.set_warning(f"fence {pnn}", None)
            has_failure = any(entry.error for entry in self.states().entries)
            await self._runner.with_timeout(wakeup, RETRY_S if has_failure else INTERVAL_S, None)

    async def _retry(self, pnn: int, wait_s: float) -> None:
        await self._runner.sleep(wait_s)
        if pnn in self._retried_for_s and self._is_heard(pnn):
            await self.check(pnn)

    def _exists(self, pnn: int) -> bool:
        node = self._state.peer(pnn)
        return node is not None and not node.flags & NodeFlag.DELETED

    def _is_heard(self, pnn: int) -> bool:
        liveness = self._state.liveness
        return liveness.peers.get(pnn) in ALIVE and pnn not in liveness.late and self._exists(pnn)

    async def _query(self, pnn: int, level: int | None = None) -> tuple[DeviceState, ...]:
        check_id, promise = self._pending.new()
        state = self._state
        silent_s = None if self._is_heard(pnn) else state.liveness.quiet_since_s.get(pnn)
        boot = LostBoot(state.storage.peers.get(pnn, ()), silent_s=silent_s)
        state.emit(CheckFence(check_id, pnn, state.nodes[pnn].address, level, boot))
        return (await promise).devices

    def _start_check(self, pnn: int) -> Promise[FenceStates]:
        running = self._running[pnn] = self._runner.spawn(f"check devices of {pnn}", self._check(pnn))
        return running

    def _update_trust(self, pnn: int, devices: Sequence[DeviceState], *, was_heard: bool) -> None:
        """A device earns trust by "on" for a node that is heard, and loses it by "off" for such a node."""
        before, self._trusted[pnn] = self._trusted.get(pnn, {}), {}
        for level in sorted({each.level for each in devices}):
            together = [each for each in devices if each.level == level]
            if all(each.is_trusted for each in together):
                is_right = was_heard and _all_say("on", together)
                is_wrong = was_heard and any(each.state == "off" for each in together)
                self._trusted[pnn][level] = is_right or (before.get(level, False) and not is_wrong)

    async def _check(self, pnn: int) -> FenceStates:
        state, version = self._state, self._version
        heard_since_s = state.liveness.live_since_s[pnn] if self._is_heard(pnn) else None
        if heard_since_s is not None:
            self._probed_for_s[pnn] = heard_since_s
        devices = await self._query(pnn)
        self._running.pop(pnn, None)
        was_heard = self._is_heard(pnn) and state.liveness.live_since_s[pnn] == heard_since_s
        self._update_trust(pnn, devices, was_heard=was_heard and version == self._version)
        is_connected = state.peer(pnn) is not None and state.nodes[pnn].is_connected
        result = FenceStates(
            tuple(self._evaluate(pnn, each, is_connected) for each in devices),
            tuple(FenceTime(_milliseconds(each.took_s), _milliseconds(each.timeout_s)) for each in devices),
        )
        self._results[pnn] = result
        if any(each.error for each in result.entries):
            self._retried_for_s.setdefault(pnn, None)
        else:
            self._retried_for_s.pop(pnn, None)
        self._state.set_warning(f"fence {pnn}", _warning(pnn, result.entries))
        return result

    def _evaluate(self, pnn: int, device: DeviceState, is_connected: bool) -> FenceState:
        error = device.error
        if device.state == "off" and is_connected:
            error = f"it says that node {pnn} is off, but the node runs: does it belong to another host?"
        state = "" if device.error else device.state
        return FenceState(
            self._state.wall_us, pnn, device.level, reason_text(device.device), state, reason_text(error)
        )


def _all_say(answer: str, devices: Sequence[DeviceState]) -> bool:
    return bool(devices) and all(
        each.is_trusted and each.state == answer and not each.error for each in devices
    )


def _milliseconds(seconds: float) -> int:
    return min(round(seconds * 1000), 0xFFFFFFFF)


def _warning(pnn: int, devices: Sequence[FenceState]) -> Condition | None:
    """The warning for the administrator, None if all devices work."""
    failed = [each for each in devices if each.error]
    if not failed:
        return None
    text = "; ".join(f"{each.device}: {each.error}" for each in failed)
    if {each.level for each in devices} > {each.level for each in failed}:
        return codes.FENCE_DEVICE_FAILING(peer=pnn, errors=text)
    return codes.FENCE_IMPOSSIBLE(peer=pnn, errors=text)
