# SPDX-License-Identifier: GPL-3.0-or-later
"""Run seeds of the tests of grants, as root. It goes on after a seed that fails."""

from __future__ import annotations

import argparse
import sys
from collections import Counter

from tests.cluster.grant_seeds.runs import office_trees, random_trees, report


def main():
    parser = argparse.ArgumentParser("python -m tests.cluster.grant_seeds", description=__doc__)
    parser.add_argument("test", choices=["office", "random"])
    parser.add_argument("first", type=int)
    parser.add_argument("last", type=int)
    parser.add_argument(
        "--samba", help="the version of a stack; default: this machine's packages, without NFS"
    )
    parser.add_argument("--domain", action="store_true")
    options = parser.parse_args()

    seeds = range(options.first, options.last + 1)
    trees = random_trees(seeds)
    if options.test == "office":
        trees = office_trees(seeds, options.samba, domain=options.domain)
    counts = Counter()
    for tree in trees:
        counts += tree.counts + Counter({"trees": 1, "failed": bool(tree.complaints)})
        print(report(tree) if tree.complaints else f"{tree.log[0]} passed", flush=True)
    print(", ".join(f"{count:,} {name}" for name, count in sorted(counts.items())))
    return 1 if counts["failed"] else 0


if __name__ == "__main__":
    sys.exit(main())
