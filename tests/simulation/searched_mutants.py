# SPDX-License-Identifier: GPL-3.0-or-later
"""The mutants that the exhaustive search must find. `./dev mutants` tries them after the others.

To add one, give it a row in `FINDS`. `python -m tests.simulation.searched_mutants --try NAME BOUND` shows
whether a bound finds it.
"""

from __future__ import annotations

import contextlib
import io
import re
import sys

import pytest

from ctdbpy.sim.search.__main__ import main as search
from tests.simulation.mutants import TABLE
from tests.simulation.reverted_fixes import FIXES, STALE_NAME

#: By the name of a mistake or a reverted fix: a part of a full bound that finds it. A small part is quick.
FINDS = {
    "the end of a lease is ignored": "3-majority rest first=isolate",
    "a minority may lead": "3-majority rest first=isolate",
    "a generation is used again": "3-majority rest first=crash",
    "any disk has the lock": "2-lock rest first=cut first=unmount",
    "a suspended node stays so": "3-majority rest first=isolate",
    "stale copies count": "3-majority rest first=pause",
    "a recovery never ends": "2-lock cold",
    "everybody leads": "3-majority rest",
    "the cluster lock is not taken": "2-lock rest",
    "a local lock need not be shown": "2-lock cold first=boot_unmounted",
    "a stalled lock is trusted": "2-lock rest first=cut first=lock_evicts",
    "stalled-lock-is-kept-beside-an-absent-rival": "2-lock rest first=cut first=lock_evicts",
    "majority-waits-for-the-lock": "3-majority-lock rest first=lock_hangs first=power",
    "majority-waits-for-a-slow-lock": "3-majority-lock rest first=lock_hangs first=power",
    "mtu-wrong-mtu-leads": "3-lock rest first=small_packets",
    "a copy that loses is not kept": "2-arbiter rest first=cut ends=power ends=arbiter_old_disk",
    "kept copies are not reported": "2-lock rest first=foreign_disk",
    "the highest number wins": "2-lock rest first=foreign_disk",
    "wiped-copy-counts-as-empty": "2-lock rest first=stop ends=wipe",
    "a booted node does not wait": "2-lock rest first=power ends=blackout",
    "an ancestor is kept": "2-lock rest first=stop",
    "the first path is left too late": "2-paths rest first=cut_first_one_way",
    "scanned records are only in memory": "3-opens rest first=crash steps=power",
    "a deleted node has to agree": "3-shrinking rest first=remove_absent",
    "the lock waits for absent nodes": "3-shrinking rest first=scale_down",
    "a leaving node forgets the new quorum": "3-shrinking rest first=scale_down ends=return_apart",
    "the arbiter's survivor changes to its new peer in one step": "2-arbiter-shrinking rest first=replace",
    "a retiring node keeps its vote": "2-shrinking rest first=retire",
    "a forced quorum counts deleted nodes": "3-shrinking rest first=force",
    "a removed node ignores the notice": "3-shrinking rest first=force ends=return",
    "a removed node forgets the notice": "3-shrinking rest first=force ends=return ends=return_apart",
}
#: A checker or an invariant has to notice. Any other exception may only show that the mutant is outdated.
_FOUND = re.compile(r"^FAILED: (\w+): .*?--replay ([^\n]*)", re.MULTILINE | re.DOTALL)


def searched(name: str, bound: str) -> str:
    """Search with this mutant in place. Returns what the search prints."""
    for fix in FIXES:
        if fix.name == name:
            return fix.run("ctdbpy.sim.search", *bound.split()).stdout
    (mutant,) = (each for each in TABLE if each.name == name)
    with pytest.MonkeyPatch.context() as patch, contextlib.redirect_stdout(io.StringIO()) as printed:
        mutant.apply(patch)
        search(bound.split())
    return printed.getvalue()


def main(words: list[str]) -> int:
    """Try the rows whose name has one of these words, or all. Returns 1 if the search misses one."""
    if words[:1] == ["--try"]:
        print(searched(words[1], " ".join(words[2:])), end="")
        return 0
    names = [name for name in FINDS if not words or any(word in name for word in words)]
    missed = 0
    for name in names:
        printed = searched(name, FINDS[name])
        if (found := _FOUND.search(printed)) and not STALE_NAME.search(printed):
            print(f"found     {name}: by {found[1]}, on the path {found[2]}", flush=True)
        else:
            missed += 1
            print(f"MISSED    {name}\n{printed}", flush=True)
    print(f"the search has to find {len(names)} of these mutants, and misses {missed}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
