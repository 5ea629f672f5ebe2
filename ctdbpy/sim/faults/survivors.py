# SPDX-License-Identifier: GPL-3.0-or-later
"""Faults of two nodes that hit the survivor while its peer is lost. Other faults spare the last node."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.testbed import Testbed
from ctdbpy.wire.controls import Control

#: Names and weights. `FaultInjector` calls the methods of `SurvivorFaults` by these names.
SURVIVOR_FAULTS: Final = (
    ("survivor_crashes", 8),
    ("survivor_restarts", 5),
    ("survivor_stops", 4),
    ("survivor_drains", 4),
    ("slow_disk", 5),
    ("broken_switch", 5),
)
#: How long a survivor is away.
AWAY_S: Final = (0.01, 2.5)
#: How much longer a write takes on a slow disk.
SLOW_WRITE_S: Final = (0.1, 2.0)
SHUTDOWN_TIMEOUT_S: Final = 45.0
#: How long clients may have to wait, beside the pause tolerance. Fence devices may fail several times.
SERVICE_TIMEOUT_S: Final = 60.0
#: The time in which a survivor finds that it cannot fence, or would go on without a fence.
UNFENCED_S: Final = 4.0
_POLL_S: Final = 0.1


class SurvivorFaults:
    """These faults for one cluster."""

    def __init__(self, cluster: Testbed) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._random = Random(f"survivors {cluster.world.seed}")

    def survivor_crashes(self, node: SimNode) -> None:
        node.crash()
        self._world.run(self._random.uniform(*AWAY_S))
        node.boot_if_down()

    def survivor_restarts(self, node: SimNode) -> None:
        incarnation = node.incarnation
        self._cluster.shut_down(node)
        self._world.run_until(lambda: not node.is_running(incarnation), SHUTDOWN_TIMEOUT_S)
        self._world.run(self._random.uniform(*AWAY_S))
        node.boot_if_down()

    def survivor_stops(self, node: SimNode) -> None:
        self._world.log(f"n{node.pnn} is stopped for a moment")
        self._cluster.kill_clients(node)
        self._cluster.send_control(node, Control.STOP_NODE)
        self._cluster.node_gone(node)
        self._world.run(self._random.uniform(*AWAY_S))
        self._send_if_up(node, Control.CONTINUE_NODE)

    def survivor_drains(self, node: SimNode) -> None:
        self._cluster.send_control(node, Control.DISABLE_NODE)
        self.survivor_stops(node)
        self._send_if_up(node, Control.ENABLE_NODE)

    def slow_disk(self, node: SimNode) -> None:
        """The arbiter's disk or a node's state directory becomes slow."""
        if self._cluster.arbiter is not None and self._random.random() < 0.6:
            self._cluster.arbiter.slow_down()
        else:
            self._world.log(f"n{node.pnn} has a slow disk")
            node.write_delay_s = self._random.uniform(*SLOW_WRITE_S)

    def broken_switch(self, _node: SimNode) -> None:
        if self._cluster.switch is not None:
            self._world.log("the power switch is broken")
            self._cluster.switch.is_broken = True

    def heal(self) -> None:
        """Repair the nodes' disks and the switch."""
        for node in self._cluster.nodes:
            node.write_delay_s = 0.0
        if self._cluster.switch is not None:
            self._cluster.switch.is_broken = False

    # -- one loss, with a known outcome ---------------------------------------------------------

    def lose_peer(self) -> None:
        """Begins with a sound cluster. One node is lost, and then the other one is away for a moment.

        Clients have to work after each step, unless the lost node cannot be fenced.
        """
        cluster, random = self._cluster, self._random
        victim, other = random.sample(cluster.nodes, 2)
        if random.random() < 0.4:
            self.slow_disk(other)
        if cluster.switch is not None and random.random() < 0.5:
            self._lose_without_fence()
            return
        if random.random() < 0.6:
            cluster.network.split([victim.pnn])
        else:
            victim.power_off()
        # What was under way with both nodes does not count.
        self._world.run(1.0 + cluster.history.pause_allowance_s)
        self._expect_service("one node is lost")
        survivor = next(node for node in cluster.nodes if node.is_up and node.is_serving)
        # A node that restarts before it has stored that it serves alone has to wait for the other one.
        self._world.run(2 * survivor.write_delay_s + _POLL_S)
        interrupt = self._any_interruption()
        interrupt(survivor)
        self._expect_service(interrupt.__name__.replace("_", " "))

    def _lose_without_fence(self) -> None:
        """The follower is paused, since a leader would keep the cluster lock."""
        cluster = self._cluster
        follower, leader = sorted(cluster.nodes, key=lambda node: node.node.state.is_leader)
        step_s = UNFENCED_S + cluster.history.pause_allowance_s
        self.broken_switch(leader)
        follower.pause(3 * step_s)
        self._world.run(step_s)
        if leader.is_up and not leader.is_blocked:
            self._any_interruption()(leader)
        self._world.run_until(lambda: not follower.is_paused, 2 * step_s)

    def _any_interruption(self) -> Callable[[SimNode], None]:
        return self._random.choice(
            (self.survivor_crashes, self.survivor_restarts, self.survivor_stops, self.survivor_drains)
        )

    def _expect_service(self, after: str) -> None:
        cluster = self._cluster
        commits = len(cluster.lineage.acknowledged)

        def has_committed() -> bool:
            cluster.start_clients()
            is_served = any(node.is_up and node.is_serving for node in cluster.nodes)
            return is_served and len(cluster.lineage.acknowledged) > commits

        limit_s = SERVICE_TIMEOUT_S + cluster.history.pause_allowance_s
        cluster.survivor_serves.on_waited(
            after, has_worked=self._world.run_until(has_committed, limit_s, _POLL_S)
        )

    def _send_if_up(self, node: SimNode, control: Control) -> None:
        if node.is_up:
            self._cluster.send_control(node, control)
