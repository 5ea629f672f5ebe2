# SPDX-License-Identifier: GPL-3.0-or-later
"""Follows all branches of a bound, depth first.

Nodes hold coroutines and compiled objects, which Python cannot copy. So each branch runs in a forked process,
and what paths have in common runs once.
"""

from __future__ import annotations

import gc
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Protocol, TypeVar

from ctdbpy.sim.checkers.invariants import Violation
from ctdbpy.sim.search.bounds import Bound, MoveLevel
from ctdbpy.sim.search.choices import list_moves
from ctdbpy.sim.search.paths import Move, Path

_Result = TypeVar("_Result")


class Fork(Protocol):
    """Starts the work in a copy of this process. The returned function waits for its result."""

    def __call__(self, work: Callable[[], _Result], /) -> Callable[[], _Result]: ...


@dataclass(frozen=True, slots=True)
class PathFailure:
    """What went wrong on a path, and the command that repeats it."""

    text: str
    command: str


@dataclass(frozen=True, slots=True)
class SearchResult:
    """What a search has covered, and what it has found."""

    paths: int = 0
    #: States before the repair. Those that paths share count once.
    states: int = 0
    #: Steps of the longest path, until its repair.
    longest: int = 0
    failures: tuple[PathFailure, ...] = ()

    def __add__(self, other: SearchResult) -> SearchResult:
        return SearchResult(
            self.paths + other.paths,
            self.states + other.states,
            max(self.longest, other.longest),
            self.failures + other.failures,
        )


def search(bound: Bound, fork: Fork, *, jobs: int = 1, keep_going: bool = False) -> SearchResult:
    """Run every path of the bound.

    `jobs` processes share the first moves. Each stops at its first failure, unless it `keep_going`.
    """
    results = [fork(partial(_Search(fork, job, jobs, keep_going).run, bound)) for job in range(jobs)]
    return sum((result() for result in results), SearchResult())


def replay(path: Path, moves: Sequence[Move]) -> SearchResult:
    """Run a new path with these moves."""

    def run() -> None:
        path.begin()
        for move in moves:
            path.apply_move(move)
        path.finish()

    return _run_checked(path, run)


@dataclass(frozen=True, slots=True)
class _Search:
    """The share of one job."""

    fork: Fork
    job: int
    jobs: int
    keep_going: bool

    def run(self, bound: Bound) -> SearchResult:
        # Processes are short-lived, and a collection would make the kernel copy all their pages.
        gc.disable()
        path = Path(bound.setup, bound.start)
        outcome = _run_checked(path, path.begin)
        if outcome.failures:
            return outcome if self.job == 0 else SearchResult()
        return self._explore(path, bound.levels)

    def _explore(self, path: Path, levels: Sequence[MoveLevel]) -> SearchResult:
        """Run the path without further moves, then each branch. Uses the path up."""
        outcome, moves = (
            self.fork(partial(_run_and_list_moves, path, levels[0]))()
            if levels
            else _run_and_list_moves(path, None)
        )
        if not path.moves:
            outcome, moves = outcome if self.job == 0 else SearchResult(), moves[self.job :: self.jobs]
        for move in moves:
            if outcome.failures and not self.keep_going:
                break
            path.advance_to(move.step)
            outcome += self.fork(partial(self._branch, path, move, levels[1:]))()
        return outcome

    def _branch(self, path: Path, move: Move, levels: Sequence[MoveLevel]) -> SearchResult:
        path.apply_move(move)
        return self._explore(path, levels)


def _run_and_list_moves(path: Path, level: MoveLevel | None) -> tuple[SearchResult, list[Move]]:
    moves: list[Move] = []

    def run() -> None:
        if level is not None:
            moves.extend(list_moves(path, level.choice, level.faults))
        path.finish()

    return _run_checked(path, run), moves


def _run_checked(path: Path, run: Callable[[], None]) -> SearchResult:
    """Any exception counts as a failure, with its traceback: it may be a bug in the simulator."""
    before, failure = path.steps, ""
    try:
        run()
    except Violation as violation:
        failure = str(violation)
    except AssertionError:
        failure = f"Invariant: {traceback.format_exc(limit=-3)}"
    except Exception:
        failure = traceback.format_exc()
    return SearchResult(
        1, path.steps - before, path.steps, (PathFailure(failure, path.command),) if failure else ()
    )
