# SPDX-License-Identifier: GPL-3.0-or-later
"""The process that runs a job once, and the file in which it leaves its outcome.

A file, because the agent that reads it need not be the one that has started the job.
"""

from __future__ import annotations

import json
import logging
import os
import time
from collections.abc import Callable
from pathlib import Path

from ctdbpy.agent import children
from ctdbpy.agent.core.scheduler import Crashed, Finished
from ctdbpy.conditions import codes, encoding
from ctdbpy.errors import CtdbpyError
from ctdbpy.services.runtime import log as node_log
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.jobs import JobRequest, Outcome

log = logging.getLogger(__name__)

#: The event has the job's name and arguments. None means that all is well.
JobFunction = Callable[[ScriptEvent], Outcome | None]


def run(function: JobFunction, request: JobRequest, outcome_file: Path, gate: int) -> None:
    """Be the job's process. gate: a pipe that gets a byte when the agent has recorded this process."""
    children.set_name("ctdbpy-job")
    children.set_title(f"ctdbpy job {request.key}")
    if not os.read(gate, 1):
        return  # The next agent would not know of this run, and start a second one.
    os.close(gate)
    children.set_environment(request.environ)
    node_log.start(request.key)

    began_s = time.monotonic()
    event = ScriptEvent.from_environment(request.name, request.arguments, os.environ)
    try:
        outcome = function(event) or Outcome()
    except (CtdbpyError, OSError) as error:
        outcome = Outcome([codes.JOB_FAILED(job=request.key, error=error)], needs_retry=True)
    except Exception as error:
        log.exception("this job has a bug")
        outcome = Outcome([codes.JOB_FAILED(job=request.key, error=repr(error))], needs_retry=True)
    for line in event.warnings:
        log.warning("%s", line.removeprefix("WARNING: "))

    conditions = [encoding.encode(each) for each in dict.fromkeys(outcome.conditions)]
    data = {"began_s": began_s, "conditions": conditions, "needs_retry": outcome.needs_retry}
    outcome_file.write_text(json.dumps(data), encoding="ascii")


def read_outcome(key: str, outcome_file: Path) -> Finished | Crashed:
    """How the run of a process that is gone has ended."""
    try:
        data = json.loads(outcome_file.read_bytes())
    except (OSError, ValueError):
        return Crashed(key, "its process has ended without a result")
    return Finished(key, tuple(map(encoding.decode, data["conditions"])), data["needs_retry"])
