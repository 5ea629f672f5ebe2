# SPDX-License-Identifier: GPL-3.0-or-later
"""One bad node among good ones. Again and again it disappears and returns, or fails to take part.

To add a kind, write a method that does one round of it and returns the seconds until the next round, and add
its name to `KINDS`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.testbed import Testbed

#: The ways in which a node can be bad, each with a method below.
KINDS: Final = (
    "flaps",
    "loses_packets",
    "pauses",
    "dies",
    "full_disk",
    "disk_fills",
    "hung_disk",
    "wrong_mtu",
)
#: How long the node is away in each round, and how long it is back.
DOWN_S: Final = (0.3, 1.5)
UP_S: Final = (0.5, 4.0)
#: For kinds that are set once and last until the end: there is no next round.
FOREVER_S: Final = 1e6


class BadNode:
    """Makes one node of a cluster bad until `stop`."""

    def __init__(self, cluster: Testbed, kind: str) -> None:
        self._cluster = cluster
        self._random = cluster.world.random
        self.node: SimNode = self._random.choice(cluster.nodes)
        self._round: Callable[[], float] = getattr(self, f"_{kind}")
        self._is_over = False
        cluster.world.log(f"n{self.node.pnn} is bad: {kind}")
        self._next_round()

    def stop(self) -> None:
        """Begin no further round. `FaultInjector.heal` repairs what is broken."""
        self._is_over = True

    def _next_round(self) -> None:
        if not self._is_over:
            self._cluster.world.later(self._round(), self._next_round)

    def _draw_times(self) -> tuple[float, float]:
        down_s = self._random.uniform(*DOWN_S)
        return down_s, down_s + self._random.uniform(*UP_S)

    def _flaps(self) -> float:
        down_s, next_s = self._draw_times()
        self._cluster.network.split([self.node.pnn])
        self._cluster.world.later(down_s, self._cluster.network.heal)
        return next_s

    def _loses_packets(self) -> float:
        for other in self._cluster.nodes:
            if other is not self.node:
                self._cluster.network.make_flaky(self.node.pnn, other.pnn)
        return FOREVER_S

    def _wrong_mtu(self) -> float:
        # Simulated records are small. Calls for them have to count as large.
        self._cluster.network.mtus.limit_port(self.node.pnn, 100)
        if self._random.random() < 0.3:
            self.node.crash()
            self.node.boot_if_down()
        return FOREVER_S

    def _pauses(self) -> float:
        down_s, next_s = self._draw_times()
        self.node.pause(down_s)
        return next_s

    def _dies(self) -> float:
        down_s, next_s = self._draw_times()
        if self.node.is_up:
            self.node.crash()
        self._cluster.world.later(down_s, self.node.boot_if_down)
        return next_s

    def _full_disk(self) -> float:
        self.node.crash()
        self.node.boot_if_down()
        self.node.workers.fill_disk()
        return FOREVER_S

    def _disk_fills(self) -> float:
        self.node.workers.fill_disk()
        return FOREVER_S

    def _hung_disk(self) -> float:
        self.node.crash()
        self.node.boot_if_down()
        self.node.workers.hang()
        return FOREVER_S
