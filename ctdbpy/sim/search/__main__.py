# SPDX-License-Identifier: GPL-3.0-or-later
"""`python -m ctdbpy.sim.search`: run every path within bounds, or replay one and print what happened."""

from __future__ import annotations

import argparse
import os
import pickle
import sys
import traceback
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from ctdbpy.sim.search.bounds import FULL, SMALL, Bound
from ctdbpy.sim.search.faults import GROUPS
from ctdbpy.sim.search.paths import HOLD_S, Move, Path
from ctdbpy.sim.search.tree import SearchResult, replay, search

_Result = TypeVar("_Result")


def main(arguments: Sequence[str] | None = None) -> int:
    """Do what the command line says. Returns 1 if a path failed."""
    parser = argparse.ArgumentParser(prog="python -m ctdbpy.sim.search", description=__doc__)
    parser.add_argument(
        "words",
        nargs="*",
        help="one bound, such as: 2-lock rest first steps=crash,cut (default: the full table)",
    )
    parser.add_argument(
        "--small", action="store_true", help="the bounds of --release instead of the full table"
    )
    parser.add_argument("--replay", action="store_true", help="the words are a cluster, a start, and moves")
    parser.add_argument("--jobs", type=int, default=1, help="processes (default 1)")
    parser.add_argument("--keep-going", action="store_true", help="do not end a bound at its first failure")
    options = parser.parse_args(arguments)
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    words = options.words[:2] if options.replay else options.words
    try:
        bounds = (Bound.parse(" ".join(words)),) if words or options.replay else None
        moves = [Move.parse(word) for word in options.words[len(words) :]]
    except ValueError as error:
        parser.error(f"cannot understand {' '.join(options.words)!r}: {error}")
    if bounds and options.replay:
        return _replay(Path(bounds[0].setup, bounds[0].start), moves)
    return _search_all(
        bounds or (SMALL if options.small else FULL), options.jobs, keep_going=options.keep_going
    )


def _replay(path: Path, moves: Sequence[Move]) -> int:
    outcome = replay(path, moves)
    print("\n".join((*path.world.trace, outcome.failures[0].text if outcome.failures else "passed")))
    return 1 if outcome.failures else 0


def _search_all(bounds: Iterable[Bound], jobs: int, *, keep_going: bool) -> int:
    for name, group in GROUPS.items():
        print(f"{name}: {', '.join(group)}")
    print(f"a path is repaired {HOLD_S} s and its tolerance after its last move, and must come to rest")
    print(f"{'paths':>6} {'states':>9} {'steps':>6} {'CPU s':>6}  bound", flush=True)
    total = SearchResult()
    for bound in bounds:
        before_s = _cpu_s()
        outcome = search(bound, _fork, jobs=jobs, keep_going=keep_going)
        _print_row(outcome, _cpu_s() - before_s, str(bound))
        for failure in outcome.failures:
            print(f"FAILED: {failure.text}\nreplay: {failure.command}", flush=True)
        total += outcome
    _print_row(total, _cpu_s(), f"in all, {len(total.failures)} failed")
    return 1 if total.failures else 0


def _print_row(outcome: SearchResult, cpu_s: float, text: str) -> None:
    print(f"{outcome.paths:6} {outcome.states:9} {outcome.longest:6} {cpu_s:6.1f}  {text}", flush=True)


def _cpu_s() -> float:
    times = os.times()
    return times.children_user + times.children_system


def _fork(work: Callable[[], _Result]) -> Callable[[], _Result]:
    """A `tree.Fork`. This process must have no threads."""
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            os.close(reader)
            with open(writer, "wb") as pipe:
                pickle.dump(work(), pipe)
        except Exception:
            traceback.print_exc()
            os._exit(1)
        finally:
            os._exit(0)
    os.close(writer)

    def wait() -> _Result:
        with open(reader, "rb") as pipe:
            data = pipe.read()
        status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        if status or not data:
            raise ChildProcessError(f"cannot search: process {pid} ended with status {status} and no result")
        result: _Result = pickle.loads(data)
        return result

    return wait


if __name__ == "__main__":
    sys.exit(main())
