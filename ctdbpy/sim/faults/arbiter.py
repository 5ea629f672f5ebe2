# SPDX-License-Identifier: GPL-3.0-or-later
"""Faults of the arbiter, and of two nodes that depend on it."""

from __future__ import annotations

from typing import Final

from ctdbpy.sim.machine.arbiter import SimArbiter
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.testbed import Testbed

#: Names and weights. `FaultInjector` calls the methods of `ArbiterFaults` by these names.
ARBITER_FAULTS: Final = (
    ("arbiter_off", 3),
    ("arbiter_restart", 4),
    ("arbiter_cut", 4),
    ("arbiter_flaky", 4),
    ("arbiter_empty_disk", 2),
    ("arbiter_old_disk", 2),
    ("cut_from_both", 4),
    ("take_turns", 4),
)
#: In `take_turns`: how long the first node is alone, and how long it is off afterwards.
ALONE_S: Final = (0.3, 2.5)
OFF_S: Final = (1.0, 4.0)


class ArbiterFaults:
    """These faults for one cluster."""

    def __init__(self, cluster: Testbed) -> None:
        self._cluster = cluster
        self._world = cluster.world

    @property
    def _arbiter(self) -> SimArbiter:
        assert self._cluster.arbiter is not None
        return self._cluster.arbiter

    def arbiter_off(self, _node: SimNode) -> None:
        self._arbiter.power_off()

    def arbiter_restart(self, _node: SimNode) -> None:
        self._arbiter.restart()

    def arbiter_cut(self, node: SimNode) -> None:
        self._arbiter.cut(node.pnn)

    def arbiter_flaky(self, node: SimNode) -> None:
        self._arbiter.make_flaky(node.pnn)

    def arbiter_empty_disk(self, _node: SimNode) -> None:
        self._arbiter.replace_disk(None)

    def arbiter_old_disk(self, _node: SimNode) -> None:
        """The disk is restored from the time when both nodes last had every commit."""
        both = [each for each in self._arbiter.records if each and each.members == each.voters]
        if both:
            self._cluster.history.may_be_stale = self._cluster.history.has_old_arbiter = True
            self._arbiter.replace_disk(both[-1])

    def cut_from_both(self, node: SimNode) -> None:
        """A node loses the other node and the arbiter."""
        self._cluster.network.split([node.pnn])
        self._arbiter.cut(node.pnn)

    def take_turns(self, node: SimNode) -> None:
        """A node is cut off. The others commit and lose power, and then that node reaches the arbiter."""
        self.cut_from_both(node)
        self._world.run(self._world.random.uniform(*ALONE_S))
        self._cluster.start_clients()
        self._world.run(self._world.random.uniform(*ALONE_S))
        for other in self._cluster.history.present:
            if other is not node and other.is_up:
                other.power_off()
        self._arbiter.heal()
        self._world.run(self._world.random.uniform(*OFF_S))
