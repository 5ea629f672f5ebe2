# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs the actions of the web UI as jobs, which the browsers at all nodes see.

A job continues when its browser disconnects. Each node tells the others of its jobs, so a browser whose
address has moved still gets the result. The browser gives each request an id, which makes retries idempotent.
"""

from __future__ import annotations

import asyncio
import json
import logging
import re
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, fields, replace
from typing import Any, Final

from ctdbpy.admin.commands.answers import Answer, format_timestamp
from ctdbpy.admin.commands.definition import Role, loggable
from ctdbpy.api.command_runner import CommandRunner
from ctdbpy.api.web.actions import Action, InvalidRequest, find_action, parse_arguments
from ctdbpy.api.web.wording import reword
from ctdbpy.client.aio import Connection
from ctdbpy.client.tasks import spawn, until_one_ends
from ctdbpy.errors import ClientError, CtdbpyError
from ctdbpy.maintenance.departure import DrainEnded
from ctdbpy.wire.constants import BROADCAST_CONNECTED
from ctdbpy.wire.packets import ReqMessage
from ctdbpy.wire.srvids import SRVID_JOBS
from ctdbpy.wire.text import printable

audit = logging.getLogger("ctdbpy.api.audit")

#: Above this many jobs, the oldest finished ones are dropped.
JOBS_MAX: Final = 50
#: The limit of concurrent jobs of one node.
RUNNING_MAX: Final = 20
#: A node repeats a job at this interval while it runs, and until it is `_REPEAT_FOR_S` old. Messages between
#: nodes can be lost.
_REPEAT_S: Final = 3.0
_REPEAT_FOR_S: Final = 120.0
#: Another node's running job is unknown after this long without news.
SILENCE_S: Final = 12.0
_SEND_PAUSE_S: Final = 0.25
_RECONNECT_S: Final = 1.0
_ID: Final = re.compile(r"[0-9a-f]{16,64}")
_UNKNOWN: Final = "the node that ran this no longer answers; check the result before you retry"


class NotAllowed(Exception):
    """The role does not allow this action."""


@dataclass(frozen=True, slots=True)
class Job(Answer):
    """One run of an action. Nodes of different releases read it: add fields, and never rename one.

    Attributes:
        at: When it began, or when it ended.
        state: `running`, `done`, `failed`, `cancelled` or `unknown`.
        progress: Its current step, or its result.
    """

    id: str
    at: str
    text: str
    by: str
    state: str = "running"
    progress: str = ""
    warning: str = ""


class JobBoard:
    """The jobs of all nodes. No I/O. `on_change` gets them, the newest first, whenever one changes."""

    def __init__(self, on_change: Callable[[tuple[Job, ...]], None]) -> None:
        self._on_change = on_change
        #: By id, the oldest first.
        self._jobs: dict[str, Job] = {}
        self._updated_s: dict[str, float] = {}
        self._own: set[str] = set()

    def find(self, job_id: str) -> Job | None:
        return self._jobs.get(job_id)

    def count_own_running(self) -> int:
        return sum(self._jobs[each].state == "running" for each in self._own)

    def to_repeat(self, now_s: float) -> list[Job]:
        """The jobs of this node that the other nodes have to hear of."""
        return [
            job
            for job in self._jobs.values()
            if job.id in self._own
            and (job.state == "running" or now_s - self._updated_s[job.id] < _REPEAT_FOR_S)
        ]

    def update_own(self, job: Job, now_s: float) -> None:
        self._own.add(job.id)
        self._store(job, now_s)

    def update_other(self, job: Job, now_s: float) -> None:
        """A node also hears its own messages, which may be outdated by then."""
        if job.id not in self._own:
            self._store(job, now_s)

    def expire(self, now_s: float) -> None:
        for job in tuple(self._jobs.values()):
            is_silent = job.id not in self._own and now_s - self._updated_s.get(job.id, now_s) > SILENCE_S
            if job.state == "running" and is_silent:
                self._store(replace(job, state="unknown", progress=_UNKNOWN, at=_timestamp()), now_s)

    def _store(self, job: Job, now_s: float) -> None:
        self._updated_s[job.id] = now_s
        if self._jobs.get(job.id) == job:
            return
        self._jobs[job.id] = job
        finished = [each.id for each in self._jobs.values() if each.state != "running"]
        for old in finished[: max(0, len(self._jobs) - JOBS_MAX)]:
            del self._jobs[old], self._updated_s[old]
            self._own.discard(old)
        self._on_change(tuple(reversed(self._jobs.values())))


class JobRunner:
    """Starts jobs. `run` exchanges them with the other nodes."""

    def __init__(self, runner: CommandRunner, on_change: Callable[[tuple[Job, ...]], None]) -> None:
        self._runner = runner
        self.board = JobBoard(on_change)
        self._has_news = asyncio.Event()

    def start(self, request: Mapping[str, Any], role: Role, by: str) -> Job:
        """Start a job, or return the existing one with this id. Raises InvalidRequest, NotAllowed."""
        job_id = request.get("id")
        if not isinstance(job_id, str) or _ID.fullmatch(job_id) is None:
            raise InvalidRequest("a request needs an id of 16 to 64 hexadecimal digits")
        if known := self.board.find(job_id):
            return known
        action = find_action(request)
        if action.role > role:
            audit.info("%s (%s) on the web page: %s: refused", by, role.name.lower(), action.title)
            raise NotAllowed(f"role '{role.name.lower()}' may not do this")
        arguments = parse_arguments(request["action"], action.command, request, action.required)
        if self.board.count_own_running() >= RUNNING_MAX:
            raise InvalidRequest(f"{RUNNING_MAX} jobs are running; wait for one to finish")
        target = action.target.format_map(arguments)
        job = Job(
            job_id, _timestamp(), printable(f"{action.title}: {target}" if target else action.title), by
        )
        self._update(job)
        spawn(job.text, self._execute(job, action, arguments))
        return job

    async def run(self) -> None:
        """Tell the other nodes of this node's jobs, and hear of theirs, until cancelled."""
        while True:
            with suppress(ClientError):  # The verdict reports a daemon that does not answer.
                async with (
                    await Connection.open(self._runner.socket) as daemon,
                    daemon.messages(SRVID_JOBS) as messages,
                ):
                    await until_one_ends(self._send(daemon), self._receive(messages))
            self.board.expire(time.monotonic())
            await asyncio.sleep(_RECONNECT_S)

    async def _execute(self, job: Job, action: Action, arguments: Mapping[str, Any]) -> None:
        def say(text: str | None) -> str:
            return reword(text or "", action, arguments.values())

        def report(what: str) -> None:
            self._update(replace(job, progress=f"waiting until {what}"))

        audit_prefix = f"{job.by} on the web page: {job.text}"
        audit.info("%s: begins, with %r", audit_prefix, loggable(action.command, arguments))
        result = replace(job, state="failed", progress="it has ended unexpectedly; see the log of the API")
        try:
            answer = await self._runner.run_uncached(action.command, on_progress=report, **arguments)
            warning = say(getattr(answer, "warning", None))
            result = replace(job, state="done", progress=say(answer.done), warning=warning)
        except DrainEnded as error:
            result = replace(result, state="cancelled", progress=say(str(error)))
        except CtdbpyError as error:
            result = replace(result, progress=say(str(error)))
        finally:
            audit.info("%s: %s", audit_prefix, printable(result.progress))
            self._update(replace(result, at=_timestamp()))

    def _update(self, job: Job) -> None:
        self.board.update_own(job, time.monotonic())
        self._has_news.set()

    async def _send(self, daemon: Connection) -> None:
        while True:
            self._has_news.clear()
            self.board.expire(time.monotonic())
            if jobs := self.board.to_repeat(time.monotonic()):
                data = json.dumps([asdict(each) for each in jobs]).encode()
                await daemon.message(BROADCAST_CONNECTED, SRVID_JOBS, data)
                await asyncio.sleep(_SEND_PAUSE_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(_REPEAT_S):
                    await self._has_news.wait()

    async def _receive(self, messages: AsyncIterator[ReqMessage]) -> None:
        async for message in messages:
            with suppress(ValueError, KeyError, TypeError):
                for each in json.loads(message.data)[-JOBS_MAX:]:
                    job = Job(*(str(each[field.name]) for field in fields(Job)))
                    self.board.update_other(job, time.monotonic())


def _timestamp() -> str:
    return format_timestamp(time.time_ns() // 1000)
