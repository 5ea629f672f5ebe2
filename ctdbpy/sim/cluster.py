# SPDX-License-Identifier: GPL-3.0-or-later
"""A whole simulated cluster: nodes, clients on them, faults, and checkers that watch.

A run has two phases. In the safety phase, clients work while faults are injected. In the liveness phase,
everything is repaired. The cluster must then converge, and nothing may be lost.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from random import Random
from typing import Final

from ctdbpy.core.state import Quorum
from ctdbpy.sim.faults.bad_nodes import BadNode
from ctdbpy.sim.faults.injector import FaultInjector
from ctdbpy.sim.faults.standing import TwoFaults
from ctdbpy.sim.machine.monitor import SERVICE
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.machine.services import STANDING_FAULTS
from ctdbpy.sim.testbed import Testbed
from ctdbpy.wire.constants import RunState

#: How long one node is bad.
BAD_NODE_S: Final = 60.0
#: How often `OthersKeepServing` checks meanwhile whether the other nodes serve.
SAMPLE_S: Final = 0.02
#: How long the cluster may take to converge.
CONVERGE_TIMEOUT_S: Final = 90.0
#: The same with a node that has another cluster lock. Nodes compare their locks every 10 s.
WRONG_LOCK_TIMEOUT_S: Final = 30.0
#: Of the runs with a standing fault, the share in which it also stands during all other faults.
STANDS_THROUGHOUT_SHARE: Final = 0.4


class SimCluster(Testbed):
    """A testbed with its fault injector, and the phases of a run."""

    @cached_property
    def faults(self) -> FaultInjector:
        return FaultInjector(self)

    def boot(self) -> None:
        """Start all nodes within a second, and the clients when the cluster has converged."""
        for node in self.nodes:
            self.world.later(self.world.random.uniform(0, 1), node.boot)
        if self.has_odd_locks and self.quorum is Quorum.MAJORITY and self.arbiter is None:
            # One node starts with another name for the lock, and may even lead first. Not with two nodes:
            # these could not tell which of their two names is wrong.
            self._converge_with_wrong_lock(self.lock.rename)
        self.world.run(1.0)
        self.converge()
        self.start_clients()

    def inject_faults(self, faults: int) -> None:
        """Inject faults, one after the other, while clients work."""
        # The other kinds of runs have recoveries without a fault.
        if self.has_second_path and not (self.has_odd_locks or self._is_nesting or self.network.remote):
            self.world.run(1.0)  # The leader may have yet to announce the end of the last recovery.
            self._one_path.expect(self.only_faults)
        if self.hits_survivors:
            self.faults.survivors.lose_peer()
        if self._does_fault_stand_throughout():
            self.services.begin_standing(self.standing_fault)
        for _ in range(faults):
            self.world.run_to_fault(self.faults.duration_s(0.05, 1.5))
            self.start_clients()
            self.faults.inject_one()

    def _does_fault_stand_throughout(self) -> bool:
        # Within the service's script, a node that waits for a shared fault looks better than one that fails.
        if not self.standing_fault or STANDING_FAULTS[self.standing_fault][0] == SERVICE:
            return False
        return Random(f"throughout {self.world.seed}").random() < STANDS_THROUGHOUT_SHARE

    def run_with_bad_node(self, kind: str) -> None:
        """Let one node be bad in one way (`bad_nodes.KINDS`) while clients work."""
        bad = BadNode(self, kind)
        end_s = self.world.now_s + BAD_NODE_S
        while self.world.now_s < end_s:
            self.world.run(SAMPLE_S)
            self._availability.sample(kind, bad.node, SAMPLE_S)
            self.start_clients()
        bad.stop()

    def heal_and_verify(self) -> None:
        """Repair everything. The cluster must converge, and every acknowledged change must be there."""
        self.world.log("peace")
        self._recovery_callbacks.clear()
        self.services.end_standing()
        self.faults.heal()
        # Wait until the last fault has taken effect, and until pauses are over.
        self.world.run(1.0)
        self.world.run_until(lambda: not any(node.is_blocked for node in self.nodes), CONVERGE_TIMEOUT_S)
        self.await_shutdowns()
        if self.faults.administrator is not None:
            self.faults.administrator.finish()
        self.faults.heal()
        if self.has_odd_locks and sum(not node.is_remote for node in self.nodes) > 1:
            self.converge()
            self._converge_with_wrong_lock(self.lock.unmount)
        self.converge()
        self.start_clients()
        self.world.run(2.0)
        if self._is_nesting:
            self.converge()
            self.request_recovery(self.history.main[0])
            self._no_deadlock.await_recovery()
        for client in self._clients:
            client.is_stopped = True
        # What is still on its way to another site may be lost several times.
        self.world.run(8.0 if self.network.remote else 2.0)
        self.converge()
        if any(client.is_alive and client.waiting_since_s is not None for client in self._clients):
            # Its node has only just returned, and it is making its last request.
            self.world.run(2.0)
            self.converge()
        for checker in self.checkers:
            checker.check_final_state()
        if self.standing_fault:
            TwoFaults(self, self.converge).compare()

    def await_shutdowns(self) -> None:
        """Wait for the nodes that still shut down. They could not be booted yet."""
        self.world.run_until(lambda: not any(map(_is_shutting_down, self.nodes)), CONVERGE_TIMEOUT_S)

    def _converge_with_wrong_lock(self, change: Callable[[SimNode], None]) -> None:
        """Give one node another lock.

        The others must leave it out, even if it led, until that is repaired.
        """
        node = self.world.random.choice(self.nodes)
        change(node)
        self._convergence.wrong_lock_pnn = node.pnn
        self.converge(WRONG_LOCK_TIMEOUT_S)
        self._convergence.wrong_lock_pnn = None
        self.lock.restore_shared_lock()

    def converge(self, limit_s: float = CONVERGE_TIMEOUT_S) -> None:
        """Wait until all nodes agree and nothing is in progress.

        Raises `Violation` if that takes too long.
        """
        if not self.world.run_until(lambda: not self._convergence.convergence_blockers(), limit_s):
            blockers = "; ".join(self.convergence_blockers())
            raise self._convergence.fail(f"the cluster does not converge: {blockers}")


def _is_shutting_down(node: SimNode) -> bool:
    return node.is_up and node.node.state.runstate is RunState.SHUTDOWN
