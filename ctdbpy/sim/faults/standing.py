# SPDX-License-Identifier: GPL-3.0-or-later
"""One fault of one node, twice: on a sound cluster, and beside a standing fault of all nodes."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.testbed import Testbed

#: How long the standing fault is alone. By then each node has begun a check, and has seen it hang.
ALONE_S: Final = (28.0, 35.0)
FAILOVER_TIMEOUT_S: Final = 45.0


class TwoFaults:
    """Measures both failovers for `SameFailover`. converge(): waits until the cluster is sound."""

    def __init__(self, cluster: Testbed, converge: Callable[[], None]) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._converge = converge
        self._random = Random(f"two faults {cluster.world.seed}")

    def compare(self) -> None:
        """Begins and ends with a sound cluster."""
        cluster, checker = self._cluster, self._cluster.same_failover
        faults = ["service_fails", "pulled_cable"]
        if cluster.probes_parts:
            faults += ["dead_port", "dead_disk"]
        fault = self._random.choice(faults)
        if not self._victims():
            return
        checker.on_plain_failover(fault, self._time_failover(fault))
        self._converge()
        if not self._victims():
            return
        cluster.services.begin_standing(cluster.standing_fault)
        self._world.run(self._random.uniform(*ALONE_S))
        checker.on_failover_beside(cluster.standing_fault, fault, self._time_failover(fault))
        cluster.services.end_standing()
        self._converge()

    def _victims(self) -> list[SimNode]:
        return [each for each in self._cluster.history.main if self._movable(each)]

    def _movable(self, node: SimNode) -> set[str]:
        """The addresses of a node that another node of the main site could take."""
        others = [each for each in self._cluster.history.main if each is not node]
        wanted = {
            ip.address for each in others for ip in each.public_addresses if not each.host.refuses(ip.address)
        }
        return wanted & node.host.reachable

    def _time_failover(self, fault: str) -> float | None:
        """Seconds until other nodes answer for the addresses of a node with this fault. None: too many."""
        node = self._random.choice(self._victims())
        others = [each for each in self._cluster.nodes if each is not node]
        addresses, began_s = self._movable(node), self._world.now_s

        def has_failed_over() -> bool:
            return not addresses.difference(*(each.host.reachable for each in others))

        self._world.log(f"n{node.pnn} has to fail over after {fault}")
        repair = self._inject(fault, node)
        has_moved = self._world.run_until(has_failed_over, FAILOVER_TIMEOUT_S)
        repair()
        return self._world.now_s - began_s if has_moved else None

    def _inject(self, fault: str, node: SimNode) -> Callable[[], None]:
        """Returns what repairs the fault."""
        services = self._cluster.services
        match fault:
            case "service_fails":
                services.service_fails(node)
                return services.heal
            case "pulled_cable":
                services.set_carrier(node, is_up=False)
                return lambda: services.set_carrier(node, is_up=True)
            case "dead_port":
                node.has_dead_port = True
                return lambda: setattr(node, "has_dead_port", False)
            case _:
                node.workers.hang()
                return node.workers.heal
