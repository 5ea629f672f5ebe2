# SPDX-License-Identifier: GPL-3.0-or-later
"""Fences lost nodes, and checks that their fence devices work.

The core decides which node to fence, and numbers the attempts. Each attempt uses the node's next fencing
level. Before each attempt, the core checks that this node is still the leader.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import replace
from typing import Any, Final

from ctdbpy.config.schema.fence_devices import FenceDevice, Kind, Levels
from ctdbpy.core.effects import CheckFence, Fence
from ctdbpy.core.inputs import DeviceState, FenceChecked, Fenced, Input
from ctdbpy.daemon.fencing.devices import FenceDevices, Use
from ctdbpy.daemon.helpers.fencer.ipc import Answer, Deed

#: A fence that would start later than this after the decision is aborted: this host or daemon was paused, and
#: another node may be the leader by now.
LATE_S: Final = 0.4
#: What a fence through the shared disk confirms.
_GIVEN_UP: Final = "that the node has given up its records and addresses"


class Fences:
    """Executes `Fence` and `CheckFence`. Calls `step` with the results as inputs."""

    def __init__(
        self,
        devices: FenceDevices,
        step: Callable[[Input], None],
        spawn: Callable[[str, Coroutine[Any, Any, None]], object],
        *,
        may_serve: Callable[[], bool],
        clock: Callable[[], float] = lambda: time.clock_gettime(time.CLOCK_BOOTTIME),
    ) -> None:
        self._levels: Mapping[int, Levels] = {}
        self._devices = devices
        self._step = step
        self._spawn = spawn
        self._may_serve = may_serve
        self._clock = clock
        self._uses: dict[int, Use] = {}

    def use(self, levels: Mapping[int, Levels]) -> None:
        """Use these devices from now on."""
        self._levels = levels
        self._devices.prepare(device for each in levels.values() for level in each for device in level)

    def fence(self, wanted: Fence) -> None:
        """Fence a node; `Fenced` follows."""
        use = self._uses[wanted.pnn] = Use(wanted.pnn, wanted.address, Deed.OFF, wanted.storage_addresses)
        self._spawn(f"fence node {wanted.pnn}", self._fence(wanted, use, self._clock()))

    def stop(self, pnn: int) -> None:
        """Cancel the fencing of a node. A device may still execute a request that it has received."""
        if (use := self._uses.pop(pnn, None)) is not None:
            use.give_up()

    def check(self, wanted: CheckFence) -> None:
        """Ask a node's devices for its state; `FenceChecked` follows."""
        self._spawn(f"check the fence devices of node {wanted.pnn}", self._check(wanted))

    # -- private - --------------------------------------------------------------------------------------

    async def _fence(self, wanted: Fence, use: Use, decided_s: float) -> None:
        levels = self._levels.get(wanted.pnn, ())
        if not levels:
            self._step(Fenced(wanted.pnn, "no fence device is configured for it"))
            return
        number = wanted.attempt % len(levels)
        answers = await asyncio.gather(*(self._switch_off(each, use, decided_s) for each in levels[number]))
        if self._uses.get(wanted.pnn) is use:
            del self._uses[wanted.pnn]
        errors = [
            f"{device.title}: {answer.error}"
            for device, answer in zip(levels[number], answers, strict=True)
            if answer.error
        ]
        names = " and ".join(device.title for device in levels[number])
        fenced = Fenced(wanted.pnn, "; ".join(errors), by=names, is_last=number == len(levels) - 1)
        if all(device.kind is Kind.DISK for device in levels[number]):
            fenced = replace(fenced, says=_GIVEN_UP)
        elif all(device.kind is Kind.STORAGE for device in levels[number]):
            fenced = replace(fenced, says="that it has evicted the node", keeps_running=True)
        self._step(fenced)

    async def _switch_off(self, device: FenceDevice, use: Use, decided_s: float) -> Answer:
        if device.delay_s:
            await asyncio.sleep(device.delay_s)
        if problem := self._obstacle(use, decided_s + device.delay_s):
            return Answer(0, error=problem)
        return await self._devices.use(device, use)

    def _obstacle(self, use: Use, due_s: float) -> str:
        # This host may have been paused since the core decided. Then others may lead by now, even that node.
        if not self._may_serve():
            return "this node's lease has run out meanwhile"
        late_s = self._clock() - due_s
        if late_s >= LATE_S:
            # A leader by cluster lock has no lease that could expire, so only the delay shows the pause.
            return f"this host or its daemon was paused for {late_s:.2f} s before the device could be used"
        return "it was not started" if use.is_given_up else ""

    async def _check(self, wanted: CheckFence) -> None:
        found = []
        for number, level in enumerate(self._levels.get(wanted.pnn, ())):
            for device in level:
                began_s = self._clock()
                answer = await self._devices.use(device, Use(wanted.pnn, wanted.address, Deed.STATUS))
                took_s = self._clock() - began_s
                found.append(
                    DeviceState(device.title, number, answer.state, answer.error, took_s, device.timeout_s)
                )
        self._step(FenceChecked(wanted.check_id, tuple(found)))
