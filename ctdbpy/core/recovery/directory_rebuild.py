# SPDX-License-Identifier: GPL-3.0-or-later
"""The leader's part in a directory rebuild: it begins each step when all nodes have ended the one before.

Keys and records go from node to node, and not through the leader (`records.directories`).

Source: docs/decisions/040.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.messaging.requests import ControlReply, refuse
from ctdbpy.core.messaging.routing import TIMED_OUT, ControlRouter
from ctdbpy.core.procedures import Promise
from ctdbpy.core.progress import with_work_timeout
from ctdbpy.core.recovery.control_round import ControlRound
from ctdbpy.core.recovery.inactive_copies import report_lost_copy
from ctdbpy.wire.controls import Control
from ctdbpy.wire.directory import DirectoryPlan, DirectoryRequest, DirectoryStep
from ctdbpy.wire.structures import TransDb

#: A step fails after so long without progress on any node. That is short, because it only costs the full
#: rebuild, and blames no node: the one that does not answer may be waiting for another.
STEP_TIMEOUT_S: Final = 3.0


async def prepare_directory(
    controls: ControlRound, routing: ControlRouter, plan: DirectoryPlan, suspects: Collection[int]
) -> tuple[tuple[int, ...], str]:
    """Have all members write the directory of a frozen database in a transaction, which stays open.

    suspects: sources that were banned, or stopped without a drain. They may hang, and are left out then.

    Returns the sources that took part, and "" or why a step has failed. After a failure, all steps are
    undone. Raises RecoveryError.
    """
    transaction = TransDb(plan.db_id, plan.generation).pack()
    await controls.call_all(plan.members, Control.DB_TRANSACTION_START, transaction)
    scanning = _start_step(controls, routing, DirectoryStep.SCAN, plan, {*plan.members, *plan.sources})
    for pnn in suspects:
        controls.limit(scanning[pnn], pnn, refuse(TIMED_OUT))
    for pnn in suspects:
        if (await scanning[pnn]).error == TIMED_OUT:
            report_lost_copy(controls.state, pnn, plan.db_id, "it is too slow")
            del scanning[pnn]
            plan = replace(plan, sources=tuple(each for each in plan.sources if each != pnn))
    failure = (
        await _first_failure(scanning)
        or await _first_failure(_start_step(controls, routing, DirectoryStep.REPORT, plan, plan.sources))
        or await _first_failure(_start_step(controls, routing, DirectoryStep.PREPARE, plan, plan.members))
    )
    if failure:
        # At once, because the rest of the recovery may fail, too.
        name = controls.state.databases[plan.db_id].name
        controls.state.log(LogLevel.WARNING, f"{name!r} needs a full rebuild: {failure}")
        abort = DirectoryRequest(DirectoryStep.ABORT, plan).pack()
        await controls.call_all(plan.members, Control.REBUILD_DIRECTORY, abort)
    return plan.sources, failure


def _start_step(
    controls: ControlRound,
    routing: ControlRouter,
    step: DirectoryStep,
    plan: DirectoryPlan,
    nodes: Collection[int],
) -> dict[int, Promise[ControlReply]]:
    request, answers = DirectoryRequest(step, plan).pack(), {}
    for pnn in sorted(nodes):
        answer = routing.call(pnn, Control.REBUILD_DIRECTORY, request, is_work=True)
        answers[pnn] = with_work_timeout(
            controls.state, controls.runner, answer, STEP_TIMEOUT_S, refuse(TIMED_OUT)
        )
    return answers


async def _first_failure(answers: Mapping[int, Promise[ControlReply]]) -> str:
    for pnn, answer in answers.items():
        reply = await answer
        if not reply.is_good:
            return f"the directory rebuild has failed on node {pnn}: {reply.error}"
    return ""
