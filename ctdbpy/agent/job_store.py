# SPDX-License-Identifier: GPL-3.0-or-later
"""What an agent leaves for the next one, and for the health checks. It counts as long as the daemon runs."""

from __future__ import annotations

import json
import logging
from collections.abc import Container
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from ctdbpy.agent.core.scheduler import JobState, Phase, Schedule, Scheduler
from ctdbpy.conditions import encoding
from ctdbpy.errors import ProtocolError
from ctdbpy.runtime.agent_files import AgentFiles
from ctdbpy.runtime.jobs import JobRequest

log = logging.getLogger(__name__)


@dataclass(slots=True)
class Jobs:
    """All that the agent knows, by the keys of the jobs. Processes are named as by `identify`.

    daemon: the process that this is for. requests: the latest one for each job.
    running: the process of each job that runs. awaited: the process whose exit triggers a job.
    """

    daemon: str
    scheduler: Scheduler = field(default_factory=Scheduler)
    requests: dict[str, JobRequest] = field(default_factory=dict)
    running: dict[str, str] = field(default_factory=dict)
    awaited: dict[str, str] = field(default_factory=dict)


def load(files: AgentFiles, known: Container[str]) -> Jobs:
    """The jobs as the last agent has left them. If that cannot be read, each job runs at its next offer.

    known: the names of this release's jobs. Those of another release are left out.
    """
    try:
        data = json.loads(files.jobs.read_bytes())
        jobs = Jobs(data["daemon"])
        for key, fields in data["requests"].items():
            if fields["name"] not in known:
                continue
            jobs.requests[key] = JobRequest(**fields)
            if key in data["states"]:
                jobs.scheduler.jobs[key] = _decode_state(data["states"][key])
            if key in data["running"]:
                jobs.running[key] = data["running"][key]
            if key in data["awaited"]:
                jobs.awaited[key] = data["awaited"][key]
    except FileNotFoundError:
        return Jobs(daemon="")
    except (OSError, ValueError, KeyError, TypeError, AttributeError, ProtocolError) as error:
        log.warning("cannot read '%s', so all jobs run again: %r", files.jobs, error)
        return Jobs(daemon="")
    return jobs


def save(files: AgentFiles, jobs: Jobs) -> None:
    """Write both files. If that fails, the jobs have to run all the same."""
    states = {key: _encode_state(each) for key, each in jobs.scheduler.jobs.items()}
    data = {
        "daemon": jobs.daemon,
        "states": states,
        "requests": {key: asdict(each) for key, each in jobs.requests.items()},
        "running": jobs.running,
        "awaited": jobs.awaited,
    }
    try:
        _replace(files.conditions, {key: each["conditions"] for key, each in states.items()})
        _replace(files.jobs, data)
    except OSError as error:
        log.warning("cannot write to '%s': %s", files.directory, error.strerror)


def _encode_state(state: JobState) -> dict[str, Any]:
    fields = asdict(replace(state, conditions=()))
    fields["conditions"] = [encoding.encode(each) for each in state.conditions]
    return fields


def _decode_state(fields: dict[str, Any]) -> JobState:
    fields["schedule"] = Schedule(**fields["schedule"])
    fields["phase"] = Phase(fields["phase"])
    fields["conditions"] = tuple(map(encoding.decode, fields["conditions"]))
    return JobState(**fields)


def _replace(path: Path, value: object) -> None:
    temporary = path.with_suffix(".new")
    temporary.write_text(json.dumps(value), encoding="ascii")
    temporary.rename(path)
