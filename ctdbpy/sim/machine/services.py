# SPDX-License-Identifier: GPL-3.0-or-later
"""The service that the event `monitor` checks on simulated nodes, and its faults.

A fault is one node's own, or all nodes share it. One node checks soon after a fault begins or ends. The
others keep their intervals, so the nodes' results are not in step.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from functools import partial
from typing import Final

from ctdbpy.core import inputs
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.world import World
from ctdbpy.wire.controls import Control

#: How long a shared fault lasts, unless all is repaired earlier.
SHARED_S: Final = (0.5, 8.0)
#: When nodes notice a repair. Their usual intervals would make runs long.
NOTICE_S: Final = (0.0, 0.5)
#: A check that waits for a shared fault to end polls at this interval.
POLL_S: Final = 0.1


class ServiceFaults:
    """The services of all nodes. `FaultInjector` calls `service_fails` and `shared_fault` by name."""

    def __init__(
        self, world: World, nodes: list[SimNode], send_control: Callable[[SimNode, Control], None]
    ) -> None:
        self._world = world
        self._nodes = nodes
        self._send_control = send_control
        #: Nodes with a fault of their own.
        self._broken: set[int] = set()
        #: While all nodes share a fault: the nodes whose checks wait for its end. The others' checks fail.
        self._waiting: set[int] | None = None
        self._number = 0
        #: By pnn: when the node's service was last worse than that of another node.
        self._degraded_s: dict[int, float] = {}
        #: By pnn: when its check last began to fail.
        self.failed_s: dict[int, float] = {}
        self._failing: set[int] = set()
        #: When shared faults have ended.
        self.ends_s: list[float] = []

    def service_fails(self, node: SimNode) -> None:
        """The service of one node fails."""
        self._record_degraded()
        self._broken.add(node.pnn)
        self._send_control(node, Control.CHECK_HEALTH)

    def shared_fault(self, node: SimNode) -> None:
        """The service fails on all nodes for a while. This node is the first to notice each change."""
        if self._waiting is not None:
            return
        random = self._world.random
        self._record_degraded()
        self._waiting = {each.pnn for each in self._nodes if random.random() < 0.3} - {node.pnn}
        self._number += 1
        number = self._number

        def end() -> None:
            if self._number == number and self._waiting is not None:
                self._end_shared_fault()
                if node.is_up:
                    self._send_control(node, Control.CHECK_HEALTH)

        self._world.later(random.uniform(*SHARED_S), end)
        self._send_control(node, Control.CHECK_HEALTH)

    def heal(self) -> None:
        """Repair all services. The nodes notice it soon, one after the other."""
        self._record_degraded()
        self._broken.clear()
        if self._waiting is not None:
            self._end_shared_fault()
        for node in self._nodes:
            if node.pnn in self._failing and node.is_up:
                check = partial(self._send_control, node, Control.CHECK_HEALTH)
                node.host_later(self._world.random.uniform(*NOTICE_S), check)

    def last_degraded_s(self, pnn: int) -> float | None:
        """When the node's service was last worse than that of another node; None if it never was."""
        self._record_degraded()
        return self._degraded_s.get(pnn)

    def check(self, node: SimNode, event_id: int) -> None:
        """Run the event `monitor` on a node."""
        pnn = node.pnn
        if self._waiting is not None and pnn in self._waiting and pnn not in self._broken:
            node.host_later(POLL_S, lambda: self.check(node, event_id))
            return
        if node.node.state.disk.lost:
            self._degraded_s[pnn] = self._world.now_s
        ended = inputs.EventEnded(event_id, 0)
        if self._waiting is None and pnn not in self._broken:
            self._failing.discard(pnn)
        else:
            ended = inputs.EventEnded(event_id, errno.ENOEXEC, "the service does not answer")
            if pnn not in self._failing:
                self._failing.add(pnn)
                self.failed_s[pnn] = self._world.now_s
        node.post(ended)

    def _end_shared_fault(self) -> None:
        self._world.log("the shared fault ends")
        self._waiting = None
        self.ends_s.append(self._world.now_s)

    def _record_degraded(self) -> None:
        if self._waiting is None and len(self._broken) < len(self._nodes):
            self._degraded_s |= dict.fromkeys(self._broken, self._world.now_s)
