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
from typing import Any, Final

from ctdbpy.admin.qualify import table
from ctdbpy.admin.qualify.context import CheckFailed, Measurement, NotTested, QualifyOptions, RunContext, Test
from ctdbpy.admin.qualify.pool import NodeLost, StepFailed, StepTimeout, WorkerNode, WorkerPool
from ctdbpy.admin.qualify.remedies import file_system_type, remedy
from ctdbpy.admin.qualify.report import CheckOutcome, CheckResult, Distribution, NodeInfo, Report
from ctdbpy.admin.qualify.saved_reports import file_name
from ctdbpy.errors import ClientError

#: The name of a run's directory has its time, so that a later run can remove what a lost cluster left behind.
PREFIX: Final = ".ctdbpy-qualify-"
_LEFTOVER: Final = re.compile(re.escape(PREFIX) + r"(\d+)-[0-9a-f]+")
#: No run takes this long.
_LEFTOVER_AGE_S: Final = 7200
_DISK_FULL_ERRNOS: Final = (errno.ENOSPC, errno.EDQUOT)


#: Gets the title of the test that begins, how many tests there are and have ended, and the seconds left.
Progress = Callable[[str, int, int, float], None]


def run(
    pool: WorkerPool, options: QualifyOptions, missing: Mapping[int, str], on_progress: Progress
) -> Report:
    """Run the tests on a started pool. After Ctrl-C there is a report of what was done.

    missing: by pnn, why a node does not take part. Raises ClientError if nothing can be tested.
    """
    if not pool.nodes:
        raise ClientError("cannot test: " + "; ".join(f"node {pnn}: {why}" for pnn, why in missing.items()))
    started_s, tested_at = time.monotonic(), time.time()
    tests = table.select(options.only)
    directory = f"{options.path.rstrip('/')}/{PREFIX}{int(tested_at)}-{secrets.token_hex(4)}"
    results = [
        CheckResult("nodes", "all nodes take part", CheckOutcome.NOT_TESTED, f"node {pnn} does not: {why}")
        for pnn, why in missing.items()
    ]
    facts: dict[int, Mapping[str, Any]] = {}
    try:
        facts |= _prepare(pool, options.path, directory)
        _run_all(RunContext(pool, directory, options, facts), tests, results, on_progress)
    except KeyboardInterrupt:
        ended = len(results) - len(missing)
        results += [_untested(test, "the run was interrupted") for test in tests[ended:]]
    finally:
        pool.kill_agents()
        pool.remove(directory)
    machines = [_node_info(node, options, facts.get(node.pnn, {})) for node in pool.nodes]
    duration_s = round(time.monotonic() - started_s, 1)
    is_whole = not options.only
    report = Report(
        options.path, tested_at, duration_s, options.pace.name, is_whole, tuple(machines), tuple(results)
    )
    _save_report(pool, report)
    return report


def _node_info(node: WorkerNode, options: QualifyOptions, facts: Mapping[str, Any]) -> NodeInfo:
    name = options.names.get(node.pnn, "")
    return NodeInfo(node.pnn, name, node.address, facts.get("versions", {}), facts.get("mount", {}))


def _save_report(pool: WorkerPool, report: Report) -> None:
    """Have each node store the report. A node whose disk is full is skipped."""
    text = json.dumps(report.as_data())
    agents = [pool.new_agent(node) for node in pool.alive()]
    with suppress(ClientError):
        pool.wait([each.submit("keep_report", text=text, name=file_name(report)) for each in agents], 20)


def _prepare(pool: WorkerPool, path: str, directory: str) -> dict[int, Mapping[str, Any]]:
    """Make the run's directory, remove what aborted runs have left, and ask all nodes for their facts."""
    first = pool.new_agent(pool.nodes[0])
    try:
        names = first.call("names", path=path)
        pool.register_cleanup(directory)
        first.call("make_directory", path=directory)
    except StepFailed as error:
        raise ClientError(f"cannot test '{path}': {error}") from None
    for name in names:
        found = _LEFTOVER.fullmatch(name)
        if found and int(found[1]) < time.time() - _LEFTOVER_AGE_S:
            with suppress(StepFailed):
                first.call("remove", path=f"{path}/{name}", timeout_s=60)
    agents = [pool.new_agent(node) for node in pool.nodes]
    calls = [agent.submit("facts", path=path) for agent in agents]
    return {agent.node.pnn: found for agent, found in zip(agents, pool.wait(calls, 30), strict=True)}


def _run_all(
    context: RunContext, tests: Sequence[Test], results: list[CheckResult], on_progress: Progress
) -> None:
    run_directory = context.directory
    planned = [test.estimate_s(context.pace) for test in tests]
    started_s = time.monotonic()
    stop_reason = ""
    for number, test in enumerate(tests):
        if stop_reason and (
            stop_reason != _NOT_SHARED or test.name.partition(".")[0] not in table.INDEPENDENT_GROUPS
        ):
            results.append(_untested(test, stop_reason))
            continue
        # Scale the estimate by the speed so far: some file systems are slower.
        done_s = sum(planned[:number])
        slowdown = max(0.5, (time.monotonic() - started_s) / done_s) if done_s > 2 else 1.0
        on_progress(test.title, number, len(tests), slowdown * sum(planned[number:]))
        context.directory = f"{run_directory}/{test.name}"
        result = _run_one(context, test)
        results.append(result)
        if hanging := context.pool.kill_agents():
            stop_reason = f"a process on {', '.join(hanging)} hangs in the file system since '{test.title}'"
        elif lost := [node for node in context.pool.nodes if node.lost_reason]:
            stop_reason = f"{lost[0]} was lost during '{test.title}': {lost[0].lost_reason}"
        elif test.name == table.PREREQUISITE and result.outcome is CheckOutcome.FAILED:
            stop_reason = _NOT_SHARED


_NOT_SHARED: Final = "the nodes see different file systems"


def _run_one(context: RunContext, test: Test) -> CheckResult:
    started_s = time.monotonic()
    outcome, measurement, repair, counts = CheckOutcome.FAILED, Measurement(), "", test.is_required
    rules_out: tuple[str, ...] = ()
    try:
        alive = context.pool.alive()
        if len(alive) < test.nodes_min:
            raise NotTested(f"it needs {test.nodes_min} nodes")
        context.pool.new_agent(alive[0]).call("make_directory", path=context.directory)
        measurement = test.run(context)
        outcome, text = CheckOutcome.PASSED, measurement.text
    except NotTested as error:
        outcome, text, counts = CheckOutcome.NOT_TESTED, str(error), counts and error.counts
    except NodeLost as error:
        outcome, text = CheckOutcome.NOT_TESTED, str(error)
    except StepFailed as error:
        outcome, text = CheckOutcome.NOT_TESTED if error.errno in _DISK_FULL_ERRNOS else outcome, str(error)
    except StepTimeout as error:
        text = str(error)
    except CheckFailed as error:
        text, measurement, repair, rules_out = str(error), error.measurement, error.repair, error.rules_out
    if outcome is CheckOutcome.FAILED:
        outcome = CheckOutcome.FAILED if test.is_required else CheckOutcome.LIMITED
        kinds = {file_system_type(facts.get("mount", {})) for facts in context.facts.values()}
        repair = repair or remedy(kinds, test.name)
    return CheckResult(
        test.name,
        test.title,
        outcome,
        text,
        repair,
        counts=counts,
        seconds=round(time.monotonic() - started_s, 2),
        figures=measurement.figures,
        distributions={name: Distribution.of(times) for name, times in measurement.samples.items() if times},
        pairs=measurement.pairs,
        advice=measurement.advice,
        rules_out=rules_out,
    )


def _untested(test: Test, why: str) -> CheckResult:
    return CheckResult(test.name, test.title, CheckOutcome.NOT_TESTED, why, counts=test.is_required)
