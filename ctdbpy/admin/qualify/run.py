# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs the tests one after the other, and cleans up whatever happens."""

from __future__ import annotations

import errno
import json
import re
import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from ctdbpy.admin.qualify import table
from ctdbpy.admin.qualify.context import FULL, GENTLE, QUICK, Failed, Found, NotTested, Pace, Stage, Test
from ctdbpy.admin.qualify.pool import Crew, Hung, Node, NodeLost, Refused
from ctdbpy.admin.qualify.remedies import kind_of, remedy
from ctdbpy.admin.qualify.report import Distribution, Machine, Outcome, Report, Result
from ctdbpy.admin.qualify.saved_reports import file_name
from ctdbpy.errors import ClientError

PACES: Final[Mapping[str, Pace]] = {each.name: each for each in (QUICK, FULL, GENTLE)}
#: The name of a run's directory has its time, so that a later run can remove what a lost cluster left behind.
PREFIX: Final = ".ctdbpy-qualify-"
_LEFTOVER: Final = re.compile(re.escape(PREFIX) + r"(\d+)-[0-9a-f]+")
#: No run takes this long.
_OLD_S: Final = 7200
_FULL: Final = (errno.ENOSPC, errno.EDQUOT)


@dataclass(frozen=True, slots=True)
class Options:
    """What the user asks for.

    only: names of tests, or their first parts; empty for all. cut_off: the node that may be cut off from the
    network, and cut_off_s for how long. spare_address: an unused address that may move between the nodes.
    names: of nodes, by pnn. nfs_export: `path` as NFSv3 clients mount it, or "".
    """

    path: str
    pace: Pace = QUICK
    only: tuple[str, ...] = ()
    cut_off: int | None = None
    cut_off_s: float = 60.0
    spare: str = ""
    names: Mapping[int, str] = field(default_factory=dict)
    nfs_export: str = ""


#: Gets the title of the test that begins, how many tests there are and have ended, and the seconds left.
Progress = Callable[[str, int, int, float], None]


def run(crew: Crew, options: Options, missing: Mapping[int, str], on_progress: Progress) -> Report:
    """Run the tests on a started pool. After Ctrl-C there is a report of what was done.

    missing: by pnn, why a node does not take part. Raises ClientError if nothing can be tested.
    """
    if not crew.nodes:
        raise ClientError("cannot test: " + "; ".join(f"node {pnn}: {why}" for pnn, why in missing.items()))
    begun_s, tested_at = time.monotonic(), time.time()
    tests = table.select(options.only)
    directory = f"{options.path.rstrip('/')}/{PREFIX}{int(tested_at)}-{secrets.token_hex(4)}"
    results = [
        Result("nodes", "all nodes take part", Outcome.NOT_TESTED, f"node {pnn} does not: {why}")
        for pnn, why in missing.items()
    ]
    facts: dict[int, Mapping[str, Any]] = {}
    try:
        facts |= _prepare(crew, options.path, directory)
        _run_all(_stage(crew, options, directory, facts), tests, results, on_progress)
    except KeyboardInterrupt:
        ended = len(results) - len(missing)
        results += [_untested(test, "the run was interrupted") for test in tests[ended:]]
    finally:
        crew.dismiss()
        crew.remove(directory)
    machines = [_machine(node, options, facts.get(node.pnn, {})) for node in crew.nodes]
    took_s = round(time.monotonic() - begun_s, 1)
    is_whole = not options.only
    report = Report(
        options.path, tested_at, took_s, options.pace.name, is_whole, tuple(machines), tuple(results)
    )
    _keep(crew, report)
    return report


def _stage(crew: Crew, options: Options, directory: str, facts: Mapping[int, Mapping[str, Any]]) -> Stage:
    return Stage(
        crew,
        directory,
        options.pace,
        facts,
        cut_off=options.cut_off,
        cut_off_s=options.cut_off_s,
        port=facts[crew.nodes[0].pnn]["port"],
        spare=options.spare,
        nfs_export=options.nfs_export,
    )


def _machine(node: Node, options: Options, facts: Mapping[str, Any]) -> Machine:
    name = options.names.get(node.pnn, "")
    return Machine(node.pnn, name, node.address, facts.get("versions", {}), facts.get("mount", {}))


def _keep(crew: Crew, report: Report) -> None:
    """Have each node store the report. A node whose disk is full is skipped."""
    text = json.dumps(report.as_data())
    hands = [crew.hand(node) for node in crew.alive()]
    with suppress(ClientError):
        crew.wait([each.begin("keep_report", text=text, name=file_name(report)) for each in hands], 20)


def _prepare(crew: Crew, path: str, directory: str) -> dict[int, Mapping[str, Any]]:
    """Make the run's directory, remove what aborted runs have left, and ask all nodes for their facts."""
    first = crew.hand(crew.nodes[0])
    try:
        names = first.ask("names", path=path)
        crew.note_leftover(directory)
        first.ask("make_directory", path=directory)
    except Refused as error:
        raise ClientError(f"cannot test '{path}': {error}") from None
    for name in names:
        found = _LEFTOVER.fullmatch(name)
        if found and int(found[1]) < time.time() - _OLD_S:
            with suppress(Refused):
                first.ask("remove", path=f"{path}/{name}", within_s=60)
    hands = [crew.hand(node) for node in crew.nodes]
    asked = [hand.begin("facts", path=path) for hand in hands]
    return {hand.node.pnn: found for hand, found in zip(hands, crew.wait(asked, 30), strict=True)}


def _run_all(stage: Stage, tests: Sequence[Test], results: list[Result], on_progress: Progress) -> None:
    top = stage.directory
    planned = [test.seconds(stage.pace) for test in tests]
    begun_s = time.monotonic()
    stop = ""
    for number, test in enumerate(tests):
        if stop and (stop != _APART or test.name.partition(".")[0] not in table.APART):
            results.append(_untested(test, stop))
            continue
        # Scale the estimate by the speed so far: some file systems are slower.
        done_s = sum(planned[:number])
        speed = max(0.5, (time.monotonic() - begun_s) / done_s) if done_s > 2 else 1.0
        on_progress(test.title, number, len(tests), speed * sum(planned[number:]))
        stage.directory = f"{top}/{test.name}"
        result = _run_one(stage, test)
        results.append(result)
        if hanging := stage.crew.dismiss():
            stop = f"a process on {', '.join(hanging)} hangs in the file system since '{test.title}'"
        elif lost := [node for node in stage.crew.nodes if node.lost]:
            stop = f"{lost[0]} was lost during '{test.title}': {lost[0].lost}"
        elif test.name == table.FIRST and result.outcome is Outcome.FAILED:
            stop = _APART


_APART: Final = "the nodes see different file systems"


@dataclass(frozen=True, slots=True)
class _Ending:
    """How a test has ended."""

    outcome: Outcome
    text: str
    found: Found = field(default_factory=Found)
    repair: str = ""
    counts: bool = True


def _run_one(stage: Stage, test: Test) -> Result:
    begun_s = time.monotonic()
    ending = _attempt(stage, test)
    outcome, repair, found = ending.outcome, ending.repair, ending.found
    if outcome is Outcome.FAILED:
        outcome = Outcome.FAILED if test.is_needed else Outcome.LIMITED
        kinds = {kind_of(facts.get("mount", {})) for facts in stage.facts.values()}
        repair = repair or remedy(kinds, test.name)
    return Result(
        test.name,
        test.title,
        outcome,
        ending.text,
        repair,
        counts=test.is_needed and ending.counts,
        seconds=round(time.monotonic() - begun_s, 2),
        figures=found.figures,
        distributions={name: Distribution.of(times) for name, times in found.samples.items() if times},
        pairs=found.pairs,
        advice=found.advice,
    )


def _attempt(stage: Stage, test: Test) -> _Ending:
    try:
        alive = stage.crew.alive()
        if len(alive) < test.nodes:
            raise NotTested(f"it needs {test.nodes} nodes")
        stage.crew.hand(alive[0]).ask("make_directory", path=stage.directory)
        found = test.run(stage)
    except NotTested as error:
        return _Ending(Outcome.NOT_TESTED, str(error), counts=error.counts)
    except NodeLost as error:
        return _Ending(Outcome.NOT_TESTED, str(error))
    except Refused as error:
        return _Ending(Outcome.NOT_TESTED if error.errno in _FULL else Outcome.FAILED, str(error))
    except Hung as error:
        return _Ending(Outcome.FAILED, str(error))
    except Failed as error:
        return _Ending(Outcome.FAILED, str(error), error.found, error.repair)
    return _Ending(Outcome.PASSED, found.text, found)


def _untested(test: Test, why: str) -> Result:
    return Result(test.name, test.title, Outcome.NOT_TESTED, why, counts=test.is_needed)
