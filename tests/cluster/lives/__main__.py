# SPDX-License-Identifier: GPL-3.0-or-later
"""Run lives of a cluster, as root. It goes on after one that fails."""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, as_completed

from ctdbpy.lab.stack import images
from tests.cluster.lives import steps
from tests.cluster.lives.life import SETUPS, Options, play


def main():
    parser = argparse.ArgumentParser("python -m tests.cluster.lives", description=__doc__)
    parser.add_argument("seeds", type=_seeds, nargs="+", help="such as 17 or 0-99")
    parser.add_argument("--jobs", type=int, default=1, help="lives side by side")
    parser.add_argument("--steps", type=int, default=Options.steps)
    parser.add_argument("--setup", choices=SETUPS, help="default: the seeds take turns")
    parser.add_argument("--only", type=_steps, default=(), help=f"these steps: {', '.join(steps.names())}")
    parser.add_argument("--release", help="test this commit, or the built tree in this directory")
    parser.add_argument("--samba", choices=images.RELEASES, help="run on a stack, which a domain needs")
    parser.add_argument("--fs", choices=["shared", "cephfs"], default=Options.fs, help="of the stack")
    parser.add_argument("--verbose", action="store_true", help="print each command and its answer")
    args = parser.parse_args()
    if args.samba and args.release:
        parser.error("a stack runs this tree's package, so leave out --release")
    if not args.samba and (args.setup == "domain" or args.fs != Options.fs):
        parser.error("a domain and a cluster file system need a stack: give --samba")

    options = Options(args.steps, args.setup, args.release, args.samba, args.fs, args.only)
    seeds = [seed for each in args.seeds for seed in each]
    counts = Counter()
    with ProcessPoolExecutor(args.jobs) as pool:
        for job in as_completed(
            [pool.submit(play, seed, options, is_verbose=args.verbose) for seed in seeds]
        ):
            outcome = job.result()
            counts += outcome.counts + Counter({"lives": 1, "failed": int(bool(outcome.failure))})
            print(outcome.report, flush=True)
    print(", ".join(f"{count:,} {name}" for name, count in sorted(counts.items())))
    return 1 if counts["failed"] else 0


def _seeds(text):
    first, _dash, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def _steps(text):
    names = tuple(text.split(","))
    if unknown := [name for name in names if name not in steps.names()]:
        raise argparse.ArgumentTypeError(f"there is no step '{unknown[0]}'")
    return names


if __name__ == "__main__":
    sys.exit(main())
