# SPDX-License-Identifier: GPL-3.0-or-later
"""`python -m ctdbpy.sim`: run seeds, replay one and print what happened, or play a scenario."""

from __future__ import annotations

import argparse
import gc
import sys
from collections.abc import Iterable, Iterator
from dataclasses import fields, replace
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import Any, Final

from ctdbpy.sim import runs, scenarios
from ctdbpy.sim.faults.bad_nodes import KINDS
from ctdbpy.sim.machine.services import STANDING_FAULTS

#: At most this many failures are printed in full.
SHOWN_MAX: Final = 10
#: At most this many seeds of failed runs are listed at the end.
FAILED_MAX: Final = 100
#: Progress is printed each time that this many runs are done.
PROGRESS_EVERY: Final = 100
#: Allocations between two garbage collections.
GC_THRESHOLD: Final = 50_000


def main() -> int:
    """Do what the command line says. Returns 1 if a run failed."""
    parser = argparse.ArgumentParser(prog="python -m ctdbpy.sim", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="first seed (default 1)")
    parser.add_argument("--runs", type=int, default=1, help="number of seeds (default 1)")
    parser.add_argument("--nodes", type=int, help="nodes of the cluster (default: by seed, 2 to 16)")
    parser.add_argument("--faults", type=int, default=runs.FAULTS, help="faults in each run (default 12)")
    parser.add_argument(
        "--only", default="", help="names of the only faults, separated by commas (default: all)"
    )
    parser.add_argument("--addresses", type=int, default=0, help="public addresses (default 0)")
    parser.add_argument(
        "--fencing",
        action=argparse.BooleanOptionalAction,
        help="lost nodes are fenced, or not (default: by seed)",
    )
    parser.add_argument("--watchdogs", action="store_true", help="each node has a watchdog")
    parser.add_argument("--disks", action="store_true", help="nodes have a disk heartbeat")
    parser.add_argument("--resizing", action="store_true", help="nodes are added and removed")
    parser.add_argument("--majority", action="store_true", help="the quorum is a majority, even of two nodes")
    parser.add_argument(
        "--odd-locks",
        action=argparse.BooleanOptionalAction,
        help="nodes have wrong cluster locks at times, or not (default: by seed)",
    )
    parser.add_argument(
        "--bad", default="", choices=KINDS, help="the only fault: one node is bad in this way"
    )
    parser.add_argument(
        "--standing",
        default="",
        choices=STANDING_FAULTS,
        help="a fault of all nodes, beside which one node has to fail over; needs --addresses",
    )
    parser.add_argument(
        "--remote", type=int, default=0, help="nodes at another site, the last ones (default 0)"
    )
    parser.add_argument(
        "--everyday", action="store_true", help="settings and versions change, cables flap, nodes join broken"
    )
    parser.add_argument("--nesting", action="store_true", help="programs hold one record and need others")
    parser.add_argument("--pushes", action="store_true", help="programs push records; also with --mixed")
    parser.add_argument("--files", action="store_true", help="programs open files; also with --mixed")
    parser.add_argument("--opens", action="store_true", help="programs close files, too; also with --mixed")
    parser.add_argument("--arbiter", action="store_true", help="two nodes have an arbiter; also with --mixed")
    parser.add_argument(
        "--second-path", action="store_true", help="nodes have two networks; also with --mixed"
    )
    parser.add_argument("--parts", action="store_true", help="nodes probe their parts; also with --mixed")
    parser.add_argument(
        "--locks", action="store_true", help="programs ask whether lock holders exist; needs --addresses"
    )
    parser.add_argument(
        "--pause-tolerance",
        type=int,
        dest="pause_tolerance_s",
        metavar="S",
        help="PauseTolerance (default 0; with --mixed: by seed)",
    )
    parser.add_argument(
        "--mixed", action="store_true", help="as --everyday, and the seed decides all options but --faults"
    )
    parser.add_argument("--survivors", action="store_true", help="faults hit the last of two nodes, too")
    parser.add_argument(
        "--pair", choices=runs.PAIRS, help="as --mixed --survivors, with two nodes in this set-up"
    )
    parser.add_argument(
        "--smb",
        action="store_true",
        help="SMB clients work while addresses move; without --addresses, the seed decides all options",
    )
    parser.add_argument("--jobs", type=int, default=1, help="processes (default 1)")
    parser.add_argument("--trace", action="store_true", help="print what happened")
    parser.add_argument(
        "--scenario",
        type=Path,
        nargs="+",
        help="play these scenario files instead, and compare their stories",
    )
    parser.add_argument("--update", action="store_true", help="write what happened into the scenario's file")
    options = parser.parse_args()
    # Collections need not search the modules again and again.
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)
    if options.scenario:
        return _play(options.scenario, update=options.update)
    is_general = _is_general(parser, options)
    options.only = tuple(name for name in options.only.split(",") if name)
    tolerance_s, options.pause_tolerance_s = options.pause_tolerance_s, options.pause_tolerance_s or 0
    chosen = {each.name: getattr(options, each.name) for each in fields(runs.RunSpec) if each.name != "seed"}
    specs = runs.make_specs(options.seed, options.runs, **chosen)
    if options.mixed:
        specs = [
            replace(
                runs.mixed_spec(each.seed, each.faults, arbiter=each.arbiter),
                pushes=each.pushes,
                files=each.files,
                opens=each.opens,
            )
            for each in specs
        ]
        forced: dict[str, Any] = {name: True for name in ("second_path", "parts") if chosen[name]}
        specs = [replace(each, **forced) for each in specs]
        if tolerance_s is not None:
            specs = [replace(each, pause_tolerance_s=tolerance_s) for each in specs]
    if options.pair:
        specs = [runs.pair_spec(each.seed, options.pair, each.faults) for each in specs]
    if options.smb and not options.addresses:
        specs = [replace(runs.smb_spec(each.seed, each.faults), only=each.only) for each in specs]
    elif is_general:
        specs = [runs.smb_spec(each.seed, each.faults) if runs.has_smb(each.seed) else each for each in specs]
    if options.trace:
        return _report(_print_results(map(partial(runs.run_spec, with_trace=True), specs), len(specs)))
    return _report(_print_results(_run_all(specs, options.jobs), len(specs)))


def _is_general(parser: argparse.ArgumentParser, options: argparse.Namespace) -> bool:
    """True for a default or mixed campaign: no option asks for a certain set-up."""
    neutral = ("seed", "runs", "faults", "jobs", "trace", "mixed")
    chosen = {name: value for name, value in vars(options).items() if name not in neutral}
    return all(value == parser.get_default(name) for name, value in chosen.items())


def _print_results(incoming: Iterable[runs.RunResult], total: int) -> list[runs.RunResult]:
    """Print traces and failures as the results come, and now and then the progress."""
    results: list[runs.RunResult] = []
    failed = 0
    for result in incoming:
        results.append(result)
        if result.trace:
            print("\n".join((*result.trace, f"seed {result.spec.seed}: digest {result.digest}")))
        if result.failure:
            failed += 1
            if failed <= SHOWN_MAX:
                print(
                    f"seed {result.spec.seed}: {result.failure}\nreplay: {result.spec.command}",
                    flush=True,
                )
        if len(results) % PROGRESS_EVERY == 0 and total > PROGRESS_EVERY:
            print(f"{len(results)} of {total} runs, {failed} failed", file=sys.stderr, flush=True)
    return results


def _run_all(specs: list[runs.RunSpec], jobs: int) -> Iterator[runs.RunResult]:
    """Do all runs, in several processes if `jobs` is greater than 1. Yields results as they come."""
    if jobs <= 1:
        yield from map(runs.run_spec, specs)
        return
    with get_context("fork").Pool(jobs) as pool:
        yield from pool.imap_unordered(runs.run_spec, specs, chunksize=4)


def _report(results: list[runs.RunResult]) -> int:
    failed = [each.spec.seed for each in results if each.failure]
    if len(failed) > SHOWN_MAX:
        print(f"failed seeds: {', '.join(str(seed) for seed in sorted(failed)[:FAILED_MAX])}")
    changes = sum(result.changes for result in results)
    print(f"{len(results)} runs, {len(failed)} failed, {changes} changes")
    return 1 if failed else 0


def _play(files: list[Path], *, update: bool) -> int:
    status = 0
    for file in files:
        text = file.read_text()
        result = scenarios.play(text)
        if update:
            file.write_text(scenarios.with_story(text, result.story))
        elif result.story != scenarios.story_of(text):
            print(f"{file}: the story differs from the one in the file:")
            print("\n".join(result.story))
            status = 1
        for failure in result.failures:
            print(f"{file}: {failure}")
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
