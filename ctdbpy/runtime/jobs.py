# SPDX-License-Identifier: GPL-3.0-or-later
"""Background work: how a service asks the node's agent for a job.

Work belongs into a job if it may take longer than an event has, or must not be cancelled like `monitor`.
The agent runs each job in a process of its own, with the options of the script that has last asked for it.
Without a daemon, no job runs.
"""

from __future__ import annotations

import json
import os
import time
import zlib
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from typing import Final
from urllib.parse import quote

from ctdbpy.conditions import codes, encoding
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CheckError, ClientError
from ctdbpy.runtime import checks
from ctdbpy.runtime.agent_files import AgentFiles, ensure_agent, start_without_agent
from ctdbpy.runtime.declarations import Job
from ctdbpy.runtime.node import Node
from ctdbpy.waiting import attempts

#: An agent starts, or replaces a hung one, within seconds. The status mentions only a longer absence.
_AGENT_DOWN_AFTER_S: Final = 40
#: Essential jobs do not wait longer for an agent.
_ESSENTIAL_WAIT_S: Final = 10
_POLL_INTERVAL_S: Final = 0.05


@dataclass(frozen=True, slots=True)
class JobRequest:
    """A file in the agent's inbox.

    inputs: their digest, from `follow`. after_exit_of: from `trigger_at_exit`. With neither, it is a trigger.
    """

    name: str
    arguments: list[str]
    environ: dict[str, str]
    interval_s: float | None
    inputs: str = ""
    after_exit_of: str = ""

    @property
    def key(self) -> str:
        """A job with other arguments is another job to the agent."""
        return " ".join([self.name, *self.arguments])


def follow(node: Node, job: Job, *arguments: str) -> None:
    """Have a job run if it is due, and report the conditions of its last run. It never fails."""
    with checks.tolerate_check_errors(node):
        files = AgentFiles.of(node)
        if not files.has_daemon:
            return
        request = _request(node, job, arguments)
        node.conditions.extend(_last_conditions(files, request.key))
        try:
            digest = zlib.crc32(ascii(job.inputs(node)).encode())
        except ClientError:
            return  # The daemon is busy or recovers. The next health check asks again.
        _post(files, "offer", job, replace(request, inputs=str(digest)))


def check_agent(node: Node) -> None:
    """Add to `node.conditions` if no agent has answered for long. One script of a node calls this."""
    with checks.tolerate_check_errors(node):
        files = AgentFiles.of(node)
        if files.has_daemon and files.unanswered_s > _AGENT_DOWN_AFTER_S:
            node.conditions.append(codes.AGENT_DOWN())


def trigger(node: Node, job: Job, *arguments: str) -> None:
    """Have a job run now, or else after its present run. Raises CheckError."""
    _post(AgentFiles.of(node), "trigger", job, _request(node, job, arguments))


def run_and_wait(node: Node, job: Job, *, timeout_s: float) -> None:
    """Trigger a job, and wait for the end of a run that has begun since. Raises CheckError."""
    asked_s = time.monotonic()
    trigger(node, job)
    outcome_file = AgentFiles.of(node).outcome(job.name)
    # Poll, because the agent that will run it may not have started yet.
    for _ in attempts(_POLL_INTERVAL_S, timeout_s):
        with suppress(FileNotFoundError, ValueError):
            outcome = json.loads(outcome_file.read_bytes())
            if outcome["began_s"] >= asked_s:
                break
    else:
        raise CheckError(f"cannot wait for the job {job.name!r}: timed out after {timeout_s:g} s")
    for condition in map(encoding.decode, outcome["conditions"] or ()):
        if condition.code == codes.JOB_FAILED:
            raise CheckError(condition.text)


def trigger_at_exit(node: Node, job: Job, *arguments: str, process: str) -> None:
    """Have a job run when a process exits. process: from `service_control.identify`. Raises CheckError."""
    request = replace(_request(node, job, arguments), after_exit_of=process)
    _post(AgentFiles.of(node), "exit", job, request)


def _request(node: Node, job: Job, arguments: Sequence[str]) -> JobRequest:
    return JobRequest(job.name, list(arguments), dict(node.environ), job.interval_s)


def _post(files: AgentFiles, kind: str, job: Job, request: JobRequest) -> None:
    """A request replaces a waiting one of its kind, so the inbox stays small without an agent."""
    if not files.has_daemon:
        return
    temporary = files.directory / f"request.{os.getpid()}"
    will_be_read = False
    try:
        ensure_agent(files)
        temporary.write_text(json.dumps(asdict(request)), encoding="ascii")
        temporary.rename(files.inbox / quote(f"{kind}.{request.key}", safe=""))
        will_be_read = files.unanswered_s < _ESSENTIAL_WAIT_S
    except OSError as error:
        temporary.unlink(missing_ok=True)
        raise CheckError(f"cannot request {request.key!r} in '{files.inbox}': {error.strerror}") from None
    finally:
        if job.is_essential and not will_be_read:
            start_without_agent(files, job.name, request.arguments)


def _last_conditions(files: AgentFiles, key: str) -> list[Condition]:
    try:
        by_job = json.loads(files.conditions.read_bytes())
    except FileNotFoundError:
        return []
    return [encoding.decode(each) for each in by_job.get(key, ())]
