# SPDX-License-Identifier: GPL-3.0-or-later
"""The process that runs a job once, and the file in which it leaves its outcome.

A file, because the agent that reads it need not be the one that has started the job.
"""

from __future__ import annotations

import json
import logging
import os
import signal
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ctdbpy.agent import children
from ctdbpy.agent.core.scheduler import Crashed, Finished
from ctdbpy.conditions import codes, encoding
from ctdbpy.errors import CtdbpyError
from ctdbpy.runtime import checks
from ctdbpy.runtime import log as node_log
from ctdbpy.runtime.agent_files import AgentFiles
from ctdbpy.runtime.declarations import Job, Outcome
from ctdbpy.runtime.jobs import JobRequest
from ctdbpy.runtime.node import Node

log = logging.getLogger(__name__)


#: So long after its timeout, a job ends by itself. There may be no agent that kills it.
_OWN_TIMEOUT_MARGIN_S: Final = 60


def run_forked(job: Job, request: JobRequest, gate: int) -> None:
    """Be the job's process. gate: a pipe that gets a byte when the agent has recorded this process."""
    if not os.read(gate, 1):
        return  # The next agent would not know of this run.
    os.close(gate)
    children.set_environment(request.environ)
    node = Node.from_environment(request.environ)
    began_s = time.monotonic()
    outcome = run(job, node, request.arguments)

    conditions = None
    if outcome.conditions is not None:
        conditions = [encoding.encode(each) for each in dict.fromkeys(outcome.conditions)]
    data = {"began_s": began_s, "conditions": conditions, "needs_retry": outcome.needs_retry}
    AgentFiles.of(node).outcome(request.key).write_text(json.dumps(data), encoding="ascii")


def run(job: Job, node: Node, arguments: Sequence[str], *, may_wait: bool = True) -> Outcome:
    """Run a job in this process. Raises BlockingIOError if another one runs it, unless `may_wait`."""
    key = " ".join([job.name, *arguments])
    children.set_name("ctdbpy-job")
    children.set_title(f"ctdbpy job {key}")
    node_log.start(key)
    if job.timeout_s is not None:
        signal.alarm(int(job.timeout_s) + _OWN_TIMEOUT_MARGIN_S)
    with checks.locked(AgentFiles.of(node).lock(key), blocking=may_wait):
        try:
            outcome = job.function()(node, *arguments) or Outcome()
        except (CtdbpyError, OSError) as error:
            outcome = Outcome([codes.JOB_FAILED(job=key, error=error)], needs_retry=True)
        except Exception as error:
            log.exception("this job has a bug")
            outcome = Outcome([codes.JOB_FAILED(job=key, error=repr(error))], needs_retry=True)
    for line in node.warnings:
        log.warning("%s", line.removeprefix("WARNING: "))
    return outcome


def read_outcome(key: str, outcome_file: Path) -> Finished | Crashed:
    """How the run of a process that is gone has ended."""
    try:
        data = json.loads(outcome_file.read_bytes())
    except (OSError, ValueError):
        return Crashed(key, "its process has ended without a result")
    if data["conditions"] is None:
        return Finished(key, None, data["needs_retry"])
    return Finished(key, tuple(map(encoding.decode, data["conditions"])), data["needs_retry"])
