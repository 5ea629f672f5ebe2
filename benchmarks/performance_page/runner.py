# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs what has no result yet, one benchmark after the other."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from benchmarks import figures
from benchmarks.figures import Sample
from benchmarks.performance_page.errors import PageError
from benchmarks.performance_page.origin import Origin
from benchmarks.performance_page.runs import FIRST_SETUP_S, Run
from benchmarks.performance_page.store import Result, Store


@dataclass(frozen=True, slots=True)
class Runner:
    """`runs` are all those of the page, and `programs` is the directory of their benchmarks."""

    runs: Sequence[Run]
    programs: Path
    store: Store
    find_origin: Callable[[], Origin]
    wait_idle: Callable[[], None]

    def measure(self, chosen: Sequence[Run], *, again: bool = False) -> list[Run]:
        """Run those of the chosen that have no result, or with `again` all. Returns those that have failed.

        Raises `PageError` if the machine stays busy, or if a result would not fit the others.
        """
        origin = self.find_origin()
        kept = [run for run in self.runs if not (again and run in chosen)]
        self._check_origins(kept, origin)
        pending = [run for run in chosen if again or not self.store.load(run)]
        if again and pending:
            # First, so that a busy machine costs no result. All at once, so that a repeat can resume.
            self.wait_idle()
            for run in pending:
                self.store.discard(run)
        failed = []
        for number, run in enumerate(pending):
            self.wait_idle()
            left_min = sum(each.estimate_s for each in pending[number:]) / 60
            print(f"{time.strftime('%T')} {run.name}; minutes left: about {left_min:.0f}", flush=True)
            if not self._measure_one(run, origin):
                failed.append(run)
        return failed

    def results(self) -> dict[str, Result]:
        """Return the results by the names of their runs. Raises `PageError` if any is of another origin."""
        self._check_origins(self.runs, self.find_origin())
        return {run.name: result for run in self.runs if (result := self.store.load(run))}

    def _check_origins(self, runs: Sequence[Run], origin: Origin) -> None:
        for run in runs:
            result = self.store.load(run)
            if result and (difference := origin.difference(result.origin)):
                raise PageError(
                    f"cannot use the result of '{run.name}': it is from {difference}; "
                    "--again without a name repeats all runs"
                )

    def _measure_one(self, run: Run, origin: Origin) -> bool:
        self._check_unchanged(origin)
        began_s = time.monotonic()
        try:
            samples = self._execute(run)
        except PageError as error:
            print(f"{run.name} has failed: {error}; see {self.store.log(run)}", file=sys.stderr, flush=True)
            return False
        self._check_unchanged(origin)
        self.store.save(run, Result(run.arguments, origin, time.monotonic() - began_s, samples))
        return True

    def _check_unchanged(self, origin: Origin) -> None:
        if origin.difference(self.find_origin()):
            raise PageError("cannot go on: the product's code or the machine has changed during the runs")

    def _execute(self, run: Run) -> list[Sample]:
        program, *arguments = run.argv
        # The benchmark ends with this process, and a lab goes down with its benchmark.
        argv = ["setpriv", "--pdeathsig", "KILL", sys.executable, str(self.programs / program), *arguments]
        timeout_s = 3 * run.estimate_s + 2 * FIRST_SETUP_S
        with tempfile.NamedTemporaryFile() as recorded, self.store.log(run).open("wb") as log:
            try:
                status = subprocess.run(
                    argv,
                    env={**os.environ, figures.VARIABLE: recorded.name},
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    timeout=timeout_s,
                    check=False,
                ).returncode
            except subprocess.TimeoutExpired:
                raise PageError(f"it has not ended within {timeout_s} s") from None
            if status:
                raise PageError(f"its exit code is {status}")
            if not (samples := figures.read(Path(recorded.name))):
                raise PageError("it has recorded no figures")
        return samples
