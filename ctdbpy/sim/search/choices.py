# SPDX-License-Identifier: GPL-3.0-or-later
"""Where a path can branch: runs it to its end, and lists the moves that could have been made on the way."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from enum import Enum
from typing import Any

from ctdbpy.sim.machine.network import DELAY_S
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.search.faults import FAULTS, FaultTarget
from ctdbpy.sim.search.paths import LATE, RESENT, Move, Path


class Choice(Enum):
    """Which moves are tried next. All but DELAYS try each fault that is possible, at these points."""

    #: Before the first step. Of two targets that differ only in which follower is which, one is tried.
    FIRST = "first"
    #: Before the first step, and after the last one.
    ENDS = "ends"
    #: As ENDS, and before each step that changes what a node of the target knows of the membership.
    CHANGES = "changes"
    #: As CHANGES, and before each step in which that node's core has an effect, or the link carries packets.
    STEPS = "steps"
    #: No fault: any one duration is as long as it can be, or any one packet has to be sent again.
    DELAYS = "delays"


def list_moves(path: Path, choice: Choice, only: Collection[str] = FAULTS) -> list[Move]:
    """Run the path until its repair. Returns its possible next moves, in the order of their steps.

    only: names of the faults to try.
    """
    observer = _StepObserver(path)
    if choice is Choice.DELAYS:
        return list(_delays(path, observer))
    candidates = [
        (name, pnns)
        for name, fault in FAULTS.items()
        if name in only and (path.setup.has_lock or not fault.needs_lock)
        if path.setup.has_arbiter or not fault.needs_arbiter
        if path.setup.has_second_path or not fault.needs_second_path
        if path.setup.shrinks or not fault.needs_shrinking
        if name != "repair" or any(move.name in FAULTS for move in path.moves)
        for pnns in fault.target.instances(len(path.nodes))
    ]

    def possible() -> list[Move]:
        return [
            Move(path.steps, name, pnns)
            for name, pnns in candidates
            if FAULTS[name].is_possible(path, *(path.nodes[pnn] for pnn in pnns))
        ]

    if path.has_fault_due:
        path.step()
    moves = possible()
    if choice is Choice.FIRST:
        return [move for move in moves if not _is_mirrored(path, move)]
    observer.step()
    while choice is not Choice.ENDS and not path.is_over:
        before = possible()
        observer.step()
        moves += [move for move in before if observer.is_relevant(move, choice)]
    while not path.is_over:
        path.step()
    return moves + possible()


def _is_mirrored(path: Path, move: Move) -> bool:
    """True if this is a path's first move, and swapping two followers gives a target with lower numbers."""
    followers = [node.pnn for node in path.nodes if not node.node.state.is_leader]
    if path.moves or len(followers) != 2 or len(path.nodes) != 3:
        return False
    swapped = dict(zip(followers, reversed(followers), strict=True))
    mirror = [swapped.get(pnn, pnn) for pnn in move.numbers]
    if FAULTS[move.name].target is FaultTarget.LINK:
        mirror.sort()
    return tuple(mirror) < move.numbers


def _delays(path: Path, observer: _StepObserver) -> Iterator[Move]:
    ranges = path.timing.ranges
    while not path.is_over:
        step, first, is_fault = path.steps, len(ranges), path.has_fault_due
        observer.step()
        if not (is_fault or observer.acted) and set(ranges[first:]) == {DELAY_S}:
            # A guard has sent its periodic heartbeats.
            continue
        for number in range(first, len(ranges)):
            yield Move(step, LATE, (number,))
            if ranges[number] == DELAY_S:
                yield Move(step, RESENT, (number,))


class _StepObserver:
    """Takes the steps of a path, and notes which nodes and links the last one has concerned."""

    def __init__(self, path: Path) -> None:
        self._path = path
        #: Nodes whose core has had an effect.
        self.acted: set[int] = set()
        self._changed: set[int] = set()
        #: (source, target) of the packets that were sent.
        self._sent: set[tuple[int, ...]] = set()
        self._lives: dict[int, int] = {}
        _spy_on(path.network, "_send", lambda _, link, _data: self._sent.add((link.source, link.target)))

    def step(self) -> None:
        nodes = list(self._path.nodes)  # A step may add one.
        for node in nodes:
            if node.is_up and self._lives.get(node.pnn) != node.incarnation:
                self._lives[node.pnn] = node.incarnation
                self._listen(node)
        self.acted.clear()
        self._sent.clear()
        before = list(map(self._view, nodes))
        self._path.step()
        self._changed = {node.pnn for node in nodes if self._view(node) != before[node.pnn]}

    def is_relevant(self, move: Move, choice: Choice) -> bool:
        """True if this fault is to be tried before the last step."""
        pnns, target = move.numbers, FAULTS[move.name].target
        if target is FaultTarget.CLUSTER:
            # The lock's storage and a repair do not depend on single packets.
            return bool(self._changed)
        if self._changed.intersection(pnns[:1] if target is FaultTarget.PATH else pnns):
            return True
        if choice is Choice.CHANGES:
            return False
        if target is FaultTarget.NODE:
            return pnns[0] in self.acted
        return pnns in self._sent or (target is FaultTarget.LINK and pnns[::-1] in self._sent)

    def _listen(self, node: SimNode) -> None:
        _spy_on(node.node, "step", lambda effects, *_: self.acted.add(node.pnn) if effects else None)

    def _view(self, node: SimNode) -> object:
        """What a node knows of the membership."""
        if not node.is_up:
            return None
        state = node.node.state
        return (
            state.leadership,
            state.generation,
            state.is_recovering,
            state.lock.is_stalled,
            bool(state.lease.suspended),
            tuple(state.connected()),
            self._path.lock.holder == node.pnn,
            [self._path.paths.route(node.pnn, each.pnn) for each in self._path.nodes],
        )


def _spy_on(owner: object, name: str, callback: Callable[..., None]) -> None:
    """After each call of this object's method, call `callback` with the result and the arguments."""
    method = getattr(owner, name)

    def wrapper(*arguments: Any) -> Any:
        result = method(*arguments)
        callback(result, *arguments)
        return result

    setattr(owner, name, wrapper)
