# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs the benchmarks of docs/reference/performance.md one after the other, and writes that page.

Each run waits for an idle machine. Its result is kept in .dev/page, so a repeat of the command runs only what
is missing. The page is written when all runs have a result from this machine and this code of the product.
"""

from __future__ import annotations

import argparse
import fcntl
import os
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from benchmarks.performance_page import idleness, origin, rendering, runs
from benchmarks.performance_page.errors import PageError
from benchmarks.performance_page.runner import Runner
from benchmarks.performance_page.runs import Run
from benchmarks.performance_page.store import Store

_TREE: Final = Path(__file__).resolve().parents[2]


def main() -> int:
    """Do what the command line asks for."""
    parser = _parser()
    given = parser.parse_args()
    if not given.list and os.geteuid() != 0:
        parser.error("a lab needs root")
    store = Store(_TREE / ".dev/page")
    runner = Runner(runs.RUNS, _TREE / "benchmarks", store, lambda: origin.current(_TREE), idleness.wait_idle)
    try:
        chosen = runs.choose(runs.RUNS, given.runs)
        if given.list:
            print(*listing(runner, chosen), sep="\n")
        else:
            update(runner, chosen, given.output, again=given.again)
    except (PageError, OSError) as error:
        print(f"page: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    return 0


def update(runner: Runner, chosen: Sequence[Run], page: Path, *, again: bool = False) -> None:
    """Measure the chosen runs, and write the page if no other run is missing. Raises `PageError`."""
    with _locked(runner.store.directory):
        if failed := runner.measure(chosen, again=again):
            names = " ".join(run.name for run in failed)
            raise PageError(f"cannot write the page: these runs have failed: {names}")
        results = runner.results()
        if missing := len(runner.runs) - len(results):
            print(f"the page is not written yet; runs without a result: {missing}")
            return
        page.write_text(rendering.render(results), encoding="utf-8")
        print(f"wrote {page}")


def listing(runner: Runner, chosen: Sequence[Run]) -> Iterator[str]:
    """Yield a line for each run, and one with the time that is left."""
    here, left_s = runner.find_origin(), 0
    for run in chosen:
        result = runner.store.load(run)
        if result and not here.difference(result.origin):
            state = f"done in {result.took_s:.0f} s"
        else:
            state = "outdated" if result else "to do"
            left_s += run.estimate_s
        yield f"{run.name:<22}{run.estimate_s:>4} s  {state:<16}{run.command}"
    yield (
        f"About {left_s / 60:.0f} minutes are left on two cores. "
        f"Building the stacks and the kernel adds about {runs.FIRST_SETUP_S / 60:.0f}, once."
    )


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    directory.mkdir(parents=True, exist_ok=True)
    with (directory / "lock").open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise PageError("cannot measure: another './dev bench page' is running") from None
        yield


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="./dev bench page", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("runs", nargs="*", metavar="RUN", help="names, or patterns such as 'power-*' (default: all)")
    add("--list", action="store_true", help="only show the runs: their estimates, states and commands")
    add("--again", action="store_true", help="discard the results of these runs first")
    add(
        "--output",
        type=Path,
        default=_TREE / "docs/reference/performance.md",
        metavar="FILE",
        help="write the page there instead",
    )
    return parser
