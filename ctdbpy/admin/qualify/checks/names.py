# SPDX-License-Identifier: GPL-3.0-or-later
"""Names that all nodes create and rename in one directory at the same time."""

from __future__ import annotations

import time
from collections import Counter
from typing import Final

from ctdbpy.admin.qualify.context import CheckFailed, Measurement, RunContext, Test

#: From one round of a race to the next.
_ROUND_INTERVAL_S: Final = 0.01
#: A race begins this long after the requests are sent, so that all of them are ready.
_START_DELAY_S: Final = 0.1


def check_create(context: RunContext) -> Measurement:
    """All nodes create the same name exclusively at the same moment. One of them may succeed."""
    won = _race(context, "race_to_create", "created exclusively")
    return Measurement(f"{len(won)} files, one creator each")


def check_rename(context: RunContext) -> Measurement:
    """All nodes rename the same file at the same moment; and a file that is replaced is never missing."""
    first = context.new_agents()[0]
    first.call("make_many", directory=context.directory, count=context.pace.rounds, timeout_s=60)
    won = _race(context, "race_to_rename", "renamed")
    remaining = first.call("names", path=context.directory)
    if len(remaining) != context.pace.rounds:
        raise CheckFailed(f"{context.pace.rounds} files were renamed, and now there are {len(remaining)}")
    writer, *readers = context.new_agents()
    file = context.create_file(writer, "replaced", text="00000000")
    seconds, pause_s = context.pace.seconds / 2, max(context.pace.pause_s, 0.001)
    calls = [writer.submit("replace", file=file, seconds=seconds, pause_s=pause_s)]
    calls += [each.submit("find_always", file=file, seconds=seconds, pause_s=pause_s) for each in readers]
    replaced, *observations = context.pool.wait(calls, seconds + 20)
    for reader, found in zip(readers, observations, strict=True):
        if found["missing"] or found["incomplete"]:
            raise CheckFailed(
                f"while one node replaced a file by rename, {reader.node} looked {found['looks']} times: "
                f"the file was missing {found['missing']} times, and incomplete {found['incomplete']} times"
            )
    return Measurement(f"{len(won)} files, renamed by one node each; {replaced} replacements")


def _race(context: RunContext, step: str, verb: str) -> Counter[int]:
    """By round, how many agents succeeded. Raises CheckFailed unless it is always one."""
    agents = context.new_agents()
    clocks = context.clocks(agents)
    begin_s = time.monotonic() + _START_DELAY_S
    calls = []
    for agent in agents:
        args: dict[str, object] = {"name": agent.name} if step == "race_to_rename" else {}
        args |= {"directory": context.directory, "begin_s": begin_s + clocks[agent.node.pnn].ahead_s}
        calls.append(agent.submit(step, step_s=_ROUND_INTERVAL_S, rounds=context.pace.rounds, **args))
    won = context.pool.wait(calls, 60 + context.pace.rounds * 0.2)
    winners, rounds = Counter(number for each in won for number in each), context.pace.rounds
    if duplicates := sum(count > 1 for count in winners.values()):
        raise CheckFailed(f"{duplicates} of {rounds} files were {verb} by several nodes at once")
    if len(winners) < rounds:
        raise CheckFailed(f"{rounds - len(winners)} of {rounds} files could be {verb} by no node")
    return winners


TESTS: Final = (
    Test(
        "names.create",
        "exclusive creation by all nodes",
        "two nodes believe that they made the same file, as with lock files and new messages",
        check_create,
        fixed_s=1.3,
    ),
    Test(
        "names.rename",
        "renaming by all nodes",
        "a file gets lost or doubled, or is missing for a moment while it is replaced",
        check_rename,
        loops=0.5,
        fixed_s=1.4,
    ),
)
