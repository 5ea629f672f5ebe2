# SPDX-License-Identifier: GPL-3.0-or-later
"""One path of the search: the simulator's cluster and checkers, a small workload, and a list of moves."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ctdbpy.core.model.roles import Leadership
from ctdbpy.core.state import Quorum
from ctdbpy.sim.cluster import CONVERGE_TIMEOUT_S, SimCluster
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.search.faults import FAULTS
from ctdbpy.sim.search.timing import Timing
from ctdbpy.sim.testbed import DATABASE, LOSSLESS_FAULTS
from ctdbpy.sim.workloads.clients import CounterClient, own_key
from ctdbpy.sim.workloads.files import FileClient
from ctdbpy.sim.workloads.opens import OPEN_KEYS, OpeningClient
from ctdbpy.sim.workloads.transactions import PERSISTENT, Transactor
from ctdbpy.wire.tunables import Tunables

#: A path continues for this time after its last move, and for its tolerance. Then everything is repaired.
HOLD_S: Final = 2.0
#: A path with more steps before its repair has nodes that never stop sending.
STEPS_MAX: Final = 20_000
#: How often a client changes its record. This is less than `invariants.FREEZE_GRACE_S`.
WRITE_S: Final = 0.045
#: How often clients are started on nodes that have none, and check whether a transaction is due.
POLL_S: Final = 0.15
#: The moves that are no faults: see `Timing`.
LATE: Final = "late"
RESENT: Final = "resent"


@dataclass(frozen=True, slots=True)
class Topology:
    """A kind of cluster."""

    nodes: int
    quorum: Quorum
    has_lock: bool = True
    #: Its clients open files.
    has_files: bool = False
    #: They also close files, each of which several nodes use.
    has_opens: bool = False
    has_arbiter: bool = False
    #: It has two networks, and the default PauseTolerance, within which the traffic moves.
    has_second_path: bool = False
    #: Nodes can be removed. With a lock, the quorum is `auto`, as in upstream's files.
    shrinks: bool = False


SETUPS: Final = {
    "2-lock": Topology(2, Quorum.LOCK),
    "2-arbiter": Topology(2, Quorum.MAJORITY, has_arbiter=True),
    "3-majority": Topology(3, Quorum.MAJORITY, has_lock=False),
    "3-majority-lock": Topology(3, Quorum.MAJORITY),
    "3-lock": Topology(3, Quorum.LOCK),
    "3-files": Topology(3, Quorum.MAJORITY, has_lock=False, has_files=True),
    "3-opens": Topology(3, Quorum.LOCK, has_opens=True),
    "2-paths": Topology(2, Quorum.LOCK, has_second_path=True),
    "3-paths": Topology(3, Quorum.MAJORITY, has_lock=False, has_second_path=True),
    "2-shrinking": Topology(2, Quorum.MAJORITY, has_lock=False, shrinks=True),
    "2-arbiter-shrinking": Topology(2, Quorum.MAJORITY, has_arbiter=True, shrinks=True),
    "3-shrinking": Topology(3, Quorum.MAJORITY, shrinks=True),
}
#: cold: all nodes boot at once, for the first time. rest: they serve, and have committed two transactions.
STARTS: Final = ("cold", "rest")


@dataclass(frozen=True, slots=True)
class Move:
    """A fault or a delay, just before a step. `numbers` name the fault's nodes, or the duration."""

    step: int
    name: str
    numbers: tuple[int, ...]

    def __str__(self) -> str:
        return ":".join(map(str, (self.step, self.name, *self.numbers)))

    @classmethod
    def parse(cls, text: str) -> Move:
        """The opposite of `str`. Raises `ValueError`."""
        step, name, *numbers = text.split(":")
        if name not in (*FAULTS, LATE, RESENT):
            raise ValueError(f"there is no move {name!r}")
        return cls(int(step), name, tuple(map(int, numbers)))


class Path(SimCluster):
    """A cluster that goes step by step. A step is a fault, or one call of the simulator's queue."""

    def __init__(self, setup: str, start: str) -> None:
        """Make the machines. `begin` starts them."""
        self.setup = SETUPS[setup]
        super().__init__(
            0,
            nodes=self.setup.nodes,
            quorum=None if self.setup.shrinks and self.setup.has_lock else self.setup.quorum,
            resizing=self.setup.shrinks,
            files=self.setup.has_files,
            arbiter=self.setup.has_arbiter,
            second_path=self.setup.has_second_path,
            pause_tolerance_s=Tunables().pause_tolerance if self.setup.has_second_path else 0,
        )
        self._hold_s = HOLD_S + self.history.pause_allowance_s
        self.lock.is_used_with_majority = self.setup.has_lock and self.setup.quorum is Quorum.MAJORITY
        self.timing = self.world.random = Timing()
        for node in self.nodes:
            node.disk_random = self.timing
        self.moves: list[Move] = []
        #: Steps since the start, until the repair.
        self.steps = 0
        #: The generations that have had their transaction since the last fault.
        self.committed_in: set[int] = set()
        self._names = (setup, start)
        self._fault: Move | None = None
        self._end_s = 0.0
        self._is_healed = False
        self._served_s = 0.0
        #: Of the node that leads at the start, for the start `rest`.
        self._first_leadership: Leadership | None = None

    @property
    def command(self) -> str:
        """The command that repeats this path and prints what happens."""
        return " ".join(("python -m ctdbpy.sim.search --replay", *self._names, *map(str, self.moves)))

    def begin(self) -> None:
        """Bring the cluster to the state in which the search starts."""
        for node in self.nodes:
            node.boot()
        self._poll()
        if self._names[1] == "cold":
            self.faults.lost_disks.take_snapshots()
        else:
            self.converge()
            self._commit_once()
            self.faults.lost_disks.take_snapshots()
            self._commit_once()
            self._first_leadership = self.nodes[self.nodes[0].node.state.leader].node.state.leadership
        self._end_s = self.world.now_s + HOLD_S
        self.world.advance()

    def _commit_once(self) -> None:
        has_committed = self.world.run_until(lambda: bool(self.committed_in) and self._is_answered(), HOLD_S)
        assert has_committed, "the cluster is at rest, but commits no transaction"
        self.committed_in.clear()

    @property
    def is_over(self) -> bool:
        """True if nothing but the repair is left."""
        return self.world.now_s >= self._end_s

    @property
    def has_fault_due(self) -> bool:
        """True if the next step is a fault."""
        return self._fault is not None

    def apply_move(self, move: Move) -> None:
        """Go on to the step of this move, and have the move happen in it."""
        self.advance_to(move.step)
        self.moves.append(move)
        self._end_s = self.world.now_s + self._hold_s
        if move.name in FAULTS:
            self._fault = move
        else:
            self.world.log(f"move {move}")
            (self.timing.late if move.name == LATE else self.timing.resent).update(move.numbers)

    def advance_to(self, step: int) -> None:
        """Take all steps before this one."""
        while self.steps < step:
            self.step()

    def step(self) -> None:
        """Take one step, and let time pass until the next one is due."""
        self.steps += 1
        assert self.steps < STEPS_MAX, f"the nodes have not calmed down after {STEPS_MAX} steps"
        if self._fault is None:
            self.world.step()
            self.world.advance()
            return
        move, self._fault = self._fault, None
        self.world.log(f"move {move}")
        self.committed_in.clear()
        if self._first_leadership is not None:
            self._one_path.expect({each.name for each in self.moves} - {LATE, RESENT})
        FAULTS[move.name].inject(self, *(self.nodes[pnn] for pnn in move.numbers))

    def finish(self) -> None:
        """Go on without further moves, and repair everything. The cluster must converge with all data."""
        while not self.is_over:
            self.step()
        self._check_service()
        self.world.log("peace")
        self._is_healed = True
        for client in self._clients:
            client.is_stopped = True
        if self.faults.administrator is not None:
            self.faults.administrator.finish()
            self.await_shutdowns()
        self.faults.heal()
        self.world.run_until(
            lambda: self._is_answered() and not self.convergence_blockers(), CONVERGE_TIMEOUT_S
        )
        self.converge(0.0)
        self.history.is_lossless = LOSSLESS_FAULTS.issuperset(move.name for move in self.moves)
        for checker in self.checkers:
            checker.check_final_state()

    def _check_service(self) -> None:
        """A cluster at rest rides out one fault, and keeps its leader unless the fault hits that node.

        For a majority, a lock that is slow or hangs does not count.
        """
        faults = [move for move in self.moves if move.name not in (LATE, RESENT, "repair")]
        if self.quorum is Quorum.MAJORITY:
            faults = [move for move in faults if not FAULTS[move.name].is_lock_delay]
        first = self._first_leadership
        if first is None or len(faults) > 1 or any(FAULTS[move.name].is_outage for move in faults):
            return
        if self._served_s < self._end_s - HOLD_S / 2:
            raise self._availability.fail(
                f"too few nodes have served in the last {HOLD_S / 2} s before the repair"
            )
        if self.faults.administrator is not None and self.faults.administrator.shrinking.is_busy:
            raise self._availability.fail(f"the cluster has not shrunk within {HOLD_S} s")
        is_hit = any(move.numbers == (first.leader,) for move in faults)
        if self.arbiter is not None or self.setup.shrinks:
            # The leader of two has no majority from the loss of the other node until it has the vote.
            is_hit = any(not move.name.startswith("arbiter") for move in faults)
        if not is_hit and self.nodes[first.leader].node.state.leadership != first:
            raise self._availability.fail(
                f"the term of leader n{first.leader} has ended, but no fault has hit it"
            )

    def _is_answered(self) -> bool:
        return all(client.waiting_since_s is None for client in self._clients if client.is_alive)

    def is_commit_due(self, node: SimNode) -> bool:
        """True if the node's generation has had no transaction since the last fault. A wipe leaves none."""
        is_wiped = bool(self.moves) and self.moves[-1].name == "wipe"
        return not is_wiped and node.node.state.generation not in self.committed_in

    def _poll(self) -> None:
        # The holder of the lock may serve alone, but not because it loses large packets.
        by_majority = self.quorum is Quorum.MAJORITY or (self.network.mtus.limits and len(self.nodes) > 2)
        is_alone_enough = self.arbiter is not None or self.setup.shrinks
        needed = len(self.nodes) // 2 + 1 if by_majority and not is_alone_enough else 1
        if sum(node.is_serving for node in self.nodes) >= needed:
            self._served_s = self.world.now_s
        if not self._is_healed:
            self.start_clients()
            self.world.later(POLL_S, self._poll)

    def start_clients(self) -> None:
        """Start two clients on every node that serves: one for its own record, one for transactions."""
        self._clients[:] = [client for client in self._clients if client.is_alive]
        running = {(client.node, type(client)) for client in self._clients}
        for node in (each for each in self.nodes if each.is_serving):
            if self.setup.has_files:
                if (node, _FileWriter) not in running:
                    # A file of its own and a common one, in the range for which all nodes compete.
                    self._clients.append(
                        _FileWriter(node, (1 + node.pnn, 0), self._on_record_change, (0.0, 0.0))
                    )
            elif (node, _Writer) not in running:
                own = [own_key(node)]
                self._clients.append(_Writer(node, DATABASE, own, self._on_record_change, (0.0, 0.0)))
            if self.setup.has_opens and (node, _Opener) not in running:
                # Each file is used by two nodes, so that the third one has at most a pointer.
                keys = [key for number, key in enumerate(OPEN_KEYS[:6]) if number % 3 != node.pnn]
                self._clients.append(_Opener(node, itertools.cycle(keys), self.exact_opens))
            if (node, _Committer) not in running:
                committer = _Committer(node, PERSISTENT, self._transaction_lock, self._on_commit)
                committer.path = self
                self._clients.append(committer)


class _Writer(CounterClient):
    """Changes its record whenever it can, so that the checkers see each node that serves."""

    def pause(self, _seconds: float, callback: Callable[[], None]) -> None:
        self.later(WRITE_S, callback)


class _FileWriter(FileClient, _Writer):
    """The same with files."""


class _Opener(OpeningClient):
    def pause(self, _seconds: float, callback: Callable[[], None]) -> None:
        self.later(WRITE_S, callback)


class _Committer(Transactor):
    """Commits a transaction whenever the path says that one is due."""

    think_s = (0.0, 0.0)
    path: Path

    def pause(self, _seconds: float, callback: Callable[[], None]) -> None:
        self.later(POLL_S, callback)

    def _attempt(self) -> None:
        if self.is_alive and not self.path.is_commit_due(self.node):
            self._schedule_next()
        else:
            super()._attempt()

    def _commit(self) -> None:
        self.path.committed_in.add(self.node.node.state.generation)
        super()._commit()
