# SPDX-License-Identifier: GPL-3.0-or-later
"""The watchdog of a simulated machine. It acts by itself: also while the machine is paused."""

from __future__ import annotations

from random import Random
from typing import Final

from ctdbpy.sim.machine.base import Machine
from ctdbpy.sim.world import World

#: A machine that was reset boots within this time.
BOOT_S: Final = (2.0, 8.0)


class SimWatchdog:
    """Resets its node's machine if it is not fed for `timeout_s`."""

    def __init__(self, world: World, node: Machine, timeout_s: float) -> None:
        self._world = world
        self._node = node
        self.timeout_s = timeout_s
        self._random = Random(f"watchdog {node.pnn} of {world.seed}")
        self._due_s: float | None = None
        #: Number of resets so far.
        self.resets = 0

    def feed(self) -> None:
        """Arm it, or postpone the reset."""
        is_armed = self._due_s is not None
        self._due_s = self._world.now_s + self.timeout_s
        if not is_armed:
            self._world.later(self.timeout_s, self._check_expiry)

    def disarm(self) -> None:
        """The daemon has shut down gracefully."""
        self._due_s = None

    def _check_expiry(self) -> None:
        if self._due_s is None:
            return
        left_s = self._due_s - self._world.now_s
        if left_s > 0:
            self._world.later(left_s, self._check_expiry)
            return
        self._due_s = None
        if not self._node.has_power:
            return
        self.resets += 1
        self._world.log(f"n{self._node.pnn} is reset by its watchdog")
        self._node.cut_power()
        self._node.boot_later(self._random.uniform(*BOOT_S))
