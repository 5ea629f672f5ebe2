# SPDX-License-Identifier: GPL-3.0-or-later
"""The mutants that the exhaustive search must find. `./dev mutants` tries them after the others.

To add one, give it a row in `FINDS`. `python -m tests.simulation.searched_mutants --try NAME BOUND` shows
whether a bound finds it.
"""

from __future__ import annotations

import contextlib
import io
import sys
from dataclasses import dataclass

import pytest

from ctdbpy.sim.search.__main__ import main as search
from tests.simulation.mutants import TABLE
from tests.simulation.reverted_fixes import FIXES


@dataclass(frozen=True, slots=True)
class Find:
    """A mistake or a reverted fix, and how the search finds it."""

    name: str
    #: A part of one of the full bounds. A small part makes the find quick.
    bound: str
    #: The beginning of the failure, which is the name of a checker.
    checker: str


FINDS = (
    Find("the end of a lease is ignored", "3-majority rest first=isolate", "MinorityStands"),
    Find("a minority may lead", "3-majority rest first=isolate", "MinorityStands"),
    Find("everybody leads", "3-majority cold", "ComesToRest"),
    Find("a generation is used again", "3-majority rest first=crash", "OneLeader"),
    Find("the cluster lock is not taken", "2-lock cold", "LeaderHoldsLock"),
    Find("any disk has the lock", "2-lock rest first=cut first=unmount", "LeaderHoldsLock"),
    Find("a suspended node stays so", "3-majority rest first=isolate", "ComesToRest"),
    Find("stale copies count", "3-majority rest first=pause", "NoLostWrites"),
    Find("a recovery never ends", "2-lock cold", "ComesToRest"),
)


def searched(name: str, bound: str) -> str:
    """Search with this mutant in place. Returns what the search prints."""
    for fix in FIXES:
        if fix.name == name:
            return fix.run("ctdbpy.sim.search", *bound.split()).stdout
    (mutant,) = (each for each in TABLE if each.name == name)
    with pytest.MonkeyPatch.context() as patch, contextlib.redirect_stdout(io.StringIO()) as printed:
        mutant.patch(patch)
        search(bound.split())
    return printed.getvalue()


def main(words: list[str]) -> int:
    """Try the rows whose name has one of these words, or all. Returns 1 if the search misses one."""
    if words[:1] == ["--try"]:
        print(searched(words[1], " ".join(words[2:])), end="")
        return 0
    finds = [find for find in FINDS if not words or any(word in find.name for word in words)]
    missed = 0
    for find in finds:
        printed = searched(find.name, find.bound)
        if f"\nFAILED: {find.checker}" in printed:
            replay = printed.partition(" --replay ")[2].partition("\n")[0]
            print(f"found     {find.name}: by {find.checker}, on the path {replay}", flush=True)
        else:
            missed += 1
            print(f"MISSED    {find.name}: {find.checker} should notice\n{printed}", flush=True)
    print(f"the search has to find {len(finds)} of these mutants, and misses {missed}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
