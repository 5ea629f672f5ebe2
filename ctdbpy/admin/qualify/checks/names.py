# SPDX-License-Identifier: GPL-3.0-or-later
"""Names that all nodes create and rename in one directory at the same time."""

from __future__ import annotations

import time
from collections import Counter
from typing import Final

from ctdbpy.admin.qualify.context import Failed, Found, Stage, Test

#: From one round of a race to the next.
_STEP_S: Final = 0.01
#: A race begins this long after the requests are sent, so that all of them are ready.
_READY_S: Final = 0.1


def create(stage: Stage) -> Found:
    """All nodes create the same name exclusively at the same moment. One of them may succeed."""
    won = _race(stage, "race_to_create")
    twice = sum(count > 1 for count in won.values())
    if twice:
        raise Failed(
            f"{twice} of {stage.pace.rounds} files were created exclusively by several nodes at once"
        )
    if len(won) < stage.pace.rounds:
        raise Failed(
            f"{stage.pace.rounds - len(won)} of {stage.pace.rounds} files could be created by no node"
        )
    return Found(f"{len(won)} files, one creator each")


def rename(stage: Stage) -> Found:
    """All nodes rename the same file at the same moment; and a file that is replaced is never missing."""
    first = stage.hands()[0]
    first.ask("make_many", directory=stage.directory, count=stage.pace.rounds, within_s=60)
    won = _race(stage, "race_to_rename")
    twice = sum(count > 1 for count in won.values())
    if twice:
        raise Failed(f"{twice} of {stage.pace.rounds} files were renamed by several nodes at once")
    if len(won) < stage.pace.rounds:
        raise Failed(
            f"{stage.pace.rounds - len(won)} of {stage.pace.rounds} files could be renamed by no node"
        )
    left = first.ask("names", path=stage.directory)
    if len(left) != stage.pace.rounds:
        raise Failed(f"{stage.pace.rounds} files were renamed, and now there are {len(left)}")
    writer, *readers = stage.hands()
    file = stage.make(writer, "replaced", text="00000000")
    seconds, pause_s = stage.pace.seconds / 2, max(stage.pace.pause_s, 0.001)
    asked = [writer.begin("replace", file=file, seconds=seconds, pause_s=pause_s)]
    asked += [each.begin("find_always", file=file, seconds=seconds, pause_s=pause_s) for each in readers]
    replaced, *looks = stage.crew.wait(asked, seconds + 20)
    for reader, found in zip(readers, looks, strict=True):
        if found["missing"] or found["incomplete"]:
            raise Failed(
                f"while one node replaced a file by rename, {reader.node} looked {found['looks']} times: "
                f"the file was missing {found['missing']} times, and incomplete {found['incomplete']} times"
            )
    return Found(f"{len(won)} files, renamed by one node each; {replaced} replacements")


def _race(stage: Stage, do: str) -> Counter[int]:
    """By round, how many agents were successful."""
    hands = stage.hands()
    clocks = stage.clocks(hands)
    begin_s = time.monotonic() + _READY_S
    asked = []
    for hand in hands:
        given: dict[str, object] = {"name": hand.name} if do == "race_to_rename" else {}
        given |= {"directory": stage.directory, "begin_s": begin_s + clocks[hand.node.pnn].ahead_s}
        asked.append(hand.begin(do, step_s=_STEP_S, rounds=stage.pace.rounds, **given))
    won = stage.crew.wait(asked, 60 + stage.pace.rounds * 0.2)
    return Counter(number for each in won for number in each)


TESTS: Final = (
    Test(
        "names.create",
        "exclusive creation by all nodes",
        "two nodes believe that they made the same file, as with lock files and new messages",
        create,
        rest_s=1.3,
    ),
    Test(
        "names.rename",
        "renaming by all nodes",
        "a file gets lost or doubled, or is missing for a moment while it is replaced",
        rename,
        loops=0.5,
        rest_s=1.4,
    ),
)
