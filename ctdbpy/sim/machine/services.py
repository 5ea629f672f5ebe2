# SPDX-License-Identifier: GPL-3.0-or-later
"""The service that the event `monitor` checks on simulated nodes, and its faults.

A fault is one node's own, or all nodes share it. One node checks soon after a fault begins or ends. The
others keep their intervals, so the nodes' results are not in step. A standing fault hits all nodes for long,
in a script of its own or in that of the service, and no node notices it early.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ctdbpy.core import effects
from ctdbpy.sim.machine.monitor import EARLY, INTERFACES, LATE, SERVICE, Outcome, SimMonitor
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.world import World
from ctdbpy.wire.controls import Control

#: How long a shared fault lasts, unless all is repaired earlier.
SHARED_S: Final = (0.5, 8.0)
#: When nodes notice a repair. Their usual intervals would make runs long.
NOTICE_S: Final = (0.0, 0.5)
#: By name: the script that a standing fault hits, and what that script does.
STANDING_FAULTS: Final = {
    "fails_early": (EARLY, Outcome.FAILS),
    "fails_late": (LATE, Outcome.FAILS),
    "hangs_early": (EARLY, Outcome.WAITS),
    "hangs_late": (LATE, Outcome.WAITS),
    "hangs_within": (SERVICE, Outcome.WAITS),
}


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
        #: By pnn: when a script of its check last began to fail.
        self.failed_s: dict[int, float] = {}
        #: Each pnn with each of its scripts that has failed when it last ran.
        self._failing: set[tuple[int, str]] = set()
        #: When shared faults have ended.
        self.ends_s: list[float] = []
        self._standing: dict[str, Outcome] = {}
        self._monitors: dict[int, SimMonitor] = {}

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

    def begin_standing(self, name: str) -> None:
        """A fault of all nodes begins, which lasts until `end_standing`."""
        self._world.log(f"on all nodes, the check {name.replace('_', ' ')}")
        script, outcome = STANDING_FAULTS[name]
        self._standing = {script: outcome}

    def end_standing(self) -> None:
        """The standing fault ends, if there is one. The nodes notice that at their next check."""
        if self._standing:
            self._world.log("the standing fault ends")
            self._standing = {}
            self.ends_s.append(self._world.now_s)

    def set_carrier(self, node: SimNode, *, is_up: bool) -> None:
        """Pull a node's public cable, or plug it in."""
        self._world.log(f"n{node.pnn} {'has' if is_up else 'loses'} its public link")
        self._record_degraded()
        node.host.set_carrier(is_up=is_up)

    def heal(self) -> None:
        """Repair all services, but no standing fault. The nodes notice it soon, one after the other."""
        self._record_degraded()
        self._broken.clear()
        if self._waiting is not None:
            self._end_shared_fault()
        for node in self._nodes:
            if (node.pnn, SERVICE) in self._failing and node.is_up:
                check = partial(self._send_control, node, Control.CHECK_HEALTH)
                node.host_later(self._world.random.uniform(*NOTICE_S), check)

    def last_degraded_s(self, pnn: int) -> float | None:
        """When the node's service was last worse than that of another node; None if it never was."""
        self._record_degraded()
        return self._degraded_s.get(pnn)

    def check(self, node: SimNode, event: effects.RunEvent) -> None:
        """Run the event `monitor` on a node."""
        monitor = self._monitors[node.pnn] = SimMonitor(node, event, partial(self._outcome_of, node))
        monitor.advance()

    def cancel_check(self, node: SimNode) -> None:
        """Kill the event `monitor` of a node, if it runs."""
        if node.pnn in self._monitors:
            self._monitors.pop(node.pnn).cancel()

    def _outcome_of(self, node: SimNode, script: str) -> Outcome:
        outcome = self._standing.get(script, Outcome.PASSES)
        if script == INTERFACES and not node.host.has_carrier:
            outcome = Outcome.FAILS
        if script == SERVICE:
            outcome = self._outcome_of_service(node) or outcome
        if outcome is Outcome.PASSES:
            self._failing.discard((node.pnn, script))
        elif outcome is Outcome.FAILS and (node.pnn, script) not in self._failing:
            self._failing.add((node.pnn, script))
            self.failed_s[node.pnn] = self._world.now_s
        return outcome

    def _outcome_of_service(self, node: SimNode) -> Outcome | None:
        if node.node.state.disk.lost:
            self._degraded_s[node.pnn] = self._world.now_s
        if node.pnn in self._broken:
            return Outcome.FAILS
        if self._waiting is None:
            return None
        return Outcome.WAITS if node.pnn in self._waiting else Outcome.FAILS

    def _end_shared_fault(self) -> None:
        self._world.log("the shared fault ends")
        self._waiting = None
        self.ends_s.append(self._world.now_s)

    def _record_degraded(self) -> None:
        self._degraded_s |= {each.pnn: self._world.now_s for each in self._nodes if not each.host.has_carrier}
        if self._waiting is None and len(self._broken) < len(self._nodes):
            self._degraded_s |= dict.fromkeys(self._broken, self._world.now_s)
