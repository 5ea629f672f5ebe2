# SPDX-License-Identifier: GPL-3.0-or-later
"""Run seeds of the test of effective access, as root. It goes on after a seed that fails."""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from itertools import chain

from tests.cluster.access_seeds.drawing import draw
from tests.cluster.access_seeds.run import Run, check_counts
from tests.cluster.access_seeds.stage import new_stage


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.cluster.access_seeds", description=__doc__)
    parser.add_argument("seeds", nargs="+", type=_parse_range, help="a seed, or a range such as 0-149")
    parser.add_argument("--samba", help="the version of a stack; default: this machine's packages")
    parser.add_argument("--verbose", action="store_true", help="also print the cases that pass")
    options = parser.parse_args()

    counts: Counter[str] = Counter()
    failed = []
    with new_stage(options.samba) as stage:
        for seed in chain(*options.seeds):
            began_s = time.monotonic()
            run = Run(stage, draw(seed))
            run.play()
            counts += run.counts
            if run.complaints:
                failed.append(seed)
            if run.complaints or options.verbose:
                print(run.report())
            result = "FAILED" if run.complaints else "passed"
            print(f"seed {seed} {result} in {time.monotonic() - began_s:.1f} s", flush=True)
    print(", ".join(f"{count:,} {name}" for name, count in sorted(counts.items())))
    complaints = check_counts(counts)
    if failed:
        complaints.append(f"failed seeds: {' '.join(map(str, failed))}")
    print("\n".join(complaints) or "all seeds have passed")
    return 1 if complaints else 0


def _parse_range(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


if __name__ == "__main__":
    sys.exit(main())
