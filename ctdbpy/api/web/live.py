# SPDX-License-Identifier: GPL-3.0-or-later
"""Pushes to all open web UIs what each view needs. The cluster is polled only while a browser is connected.

Each message has a kind and JSON data, in the form of server-sent events:

    status    the answer of `cluster.status`, when it has changed
    alive     the time of the last answer, or why there is none
    timeline  the verdict over time, and the incidents
    jobs      running and recent jobs
    changed   somebody has changed something, so the lists of a view may be outdated

A view asks for its own lists (`web.queries`).
"""

from __future__ import annotations

import asyncio
import json
import time
from collections import deque
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace
from typing import Final

from ctdbpy.admin.commands import cluster
from ctdbpy.admin.commands.answers import format_timestamp, to_json_data
from ctdbpy.admin.commands.reasons import Event
from ctdbpy.api.command_runner import CommandRunner
from ctdbpy.api.event_stream import EventsLost
from ctdbpy.api.web import timeline
from ctdbpy.api.web.jobs import Job
from ctdbpy.api.web.queries import Queries
from ctdbpy.api.web.wording import reword_repairs
from ctdbpy.client.tasks import until_one_ends
from ctdbpy.errors import CtdbpyError

#: The polling interval. An event triggers an earlier poll.
_STATUS_S: Final = 2.0
#: A browser that connects is told that the status is current only if it is at most this old.
_ALIVE_S: Final = 3.0
_TIMELINE_MIN_S: Final = 2.0
_CHANGED_MIN_S: Final = 1.0
#: A browser with this many unread messages is disconnected. It then reconnects and gets the full state.
UNREAD_MAX: Final = 200
#: The timeline is made of this many of the newest events.
EVENTS_MAX: Final = 3000


def encode_event(kind: str, data: object) -> bytes:
    """A server-sent event."""
    return f"event: {kind}\ndata: {json.dumps(data, separators=(',', ':'))}\n\n".encode()


def _outline(status: cluster.ClusterStatus) -> object:
    """If this changes, the lists of shares, clients and addresses probably have, too."""
    findings = [(each.level, each.code, each.subject) for each in status.verdict.findings]
    return findings, [(each.state, each.addresses) for each in status.nodes]


class LiveFeed:
    """Polls the cluster and broadcasts the results. `run` must be running while browsers are connected."""

    def __init__(self, runner: CommandRunner) -> None:
        self._runner = runner
        self._viewers: set[asyncio.Queue[bytes | None]] = set()
        self._has_viewers = asyncio.Event()
        self._has_no_viewers = asyncio.Event()
        self._status_stale = asyncio.Event()
        self._timeline_stale = asyncio.Event()
        self._lists_stale = asyncio.Event()
        self._finished_jobs: set[str] = set()
        self.queries = Queries(runner)
        #: The last message of each kind that is a whole state.
        self._last: dict[str, bytes] = {}
        self._events: deque[Event] = deque(maxlen=EVENTS_MAX)
        #: Apart from the events, which one large `apply` would push out.
        self._changes: deque[Event] = deque(maxlen=EVENTS_MAX)
        self._status: cluster.ClusterStatus | None = None
        self._answered_s = 0.0

    # -- for the server ---------------------------------------------------------------------------------

    async def subscribe(self) -> AsyncIterator[bytes]:
        """Yield the current state, then updates, for one browser. Stops if the browser falls behind."""
        queue: asyncio.Queue[bytes | None] = asyncio.Queue(UNREAD_MAX + 1)
        for known in self._last.values():
            queue.put_nowait(known)
        # A daemon that hangs sends no problem. Its last answer must not pass for a new one.
        if self._status is not None and time.monotonic() - self._answered_s <= _ALIVE_S:
            queue.put_nowait(encode_event("alive", {"at": _timestamp()}))
        self._viewers.add(queue)
        self._has_viewers.set()
        self._has_no_viewers.clear()
        try:
            while (payload := await queue.get()) is not None:
                yield payload
        finally:
            self._viewers.discard(queue)
            if not self._viewers:
                self._has_viewers.clear()
                self._has_no_viewers.set()

    def publish(self, kind: str, data: object) -> None:
        """Send a message to all browsers, including those that connect later."""
        payload = self._last[kind] = encode_event(kind, data)
        self._broadcast(payload)

    def publish_jobs(self, jobs: tuple[Job, ...]) -> None:
        """Send the jobs. One that has ended may have changed the lists."""
        self.publish("jobs", {"jobs": to_json_data(jobs)})
        finished = {job.id for job in jobs if job.state != "running"}
        if finished - self._finished_jobs:
            self._status_stale.set()
            self._outdate_lists()
        self._finished_jobs = finished

    def events_between(self, first_at: str, last_at: str) -> list[Event]:
        """The events and changes of all nodes between two timestamps, and at them."""
        found = [each for each in (*self._events, *self._changes) if first_at <= each.at <= last_at]
        return sorted(found, key=lambda each: each.at)

    def close(self) -> None:
        """End all streams."""
        for queue in self._viewers:
            queue.put_nowait(None)

    async def run(self) -> None:
        """Poll whenever a browser is connected, until cancelled."""
        while True:
            await self._has_viewers.wait()
            await until_one_ends(
                self._has_no_viewers.wait(),
                self._watch_status(),
                self._watch_events(),
                self._watch_timeline(),
                self._announce_changes(),
            )
            # A browser that connects later must not get stale data.
            for kind in self._last.keys() - {"jobs"}:
                del self._last[kind]
            self._status = None
            self._forget_events()

    # -- private ------------------------------------------------------------------------------------------

    def _broadcast(self, payload: bytes) -> None:
        for queue in tuple(self._viewers):
            if queue.qsize() >= UNREAD_MAX:
                self._viewers.discard(queue)
                while not queue.empty():
                    queue.get_nowait()
                queue.put_nowait(None)
            else:
                queue.put_nowait(payload)

    async def _watch_status(self) -> None:
        while True:
            self._status_stale.clear()
            # A query that started before an event may be stale, so abandon it.
            await until_one_ends(self._poll_status(), self._status_stale.wait())
            if self._status_stale.is_set():
                self._status_stale.clear()
                await self._poll_status()
            with suppress(TimeoutError):
                async with asyncio.timeout(_STATUS_S):
                    await self._status_stale.wait()

    async def _poll_status(self) -> None:
        """Publish the status if it changed. Always publish `alive`, with the error if the query failed."""
        try:
            status = await self._runner.run_uncached(cluster.status)
        except CtdbpyError as error:
            self._status = None
            self._last.pop("status", None)
            self._broadcast(encode_event("alive", {"at": _timestamp(), "problem": str(error)}))
            return
        nodes = tuple(replace(node, seconds=None) for node in status.nodes)
        status = replace(status, nodes=nodes, verdict=reword_repairs(status.verdict))
        if self._status is None or self._status.verdict != status.verdict:
            self._timeline_stale.set()
        if self._status is not None and _outline(self._status) != _outline(status):
            self._outdate_lists()
        if status != self._status:
            self._status = status
            self.publish("status", to_json_data(status))
        self._answered_s = time.monotonic()
        self._broadcast(encode_event("alive", {"at": _timestamp()}))

    async def _watch_events(self) -> None:
        # The stream begins with the past, whose changes are no news.
        known = self._runner.history.position
        while True:
            try:
                async for event in self._runner.history.events():
                    self._timeline_stale.set()
                    if not event.change:
                        self._events.append(event)
                        self._status_stale.set()
                        continue
                    self._changes.append(event)
                    if self._runner.history.position != known:
                        self._outdate_lists()
            except EventsLost:
                self._forget_events()

    def _forget_events(self) -> None:
        self._events.clear()
        self._changes.clear()

    async def _watch_timeline(self) -> None:
        while True:
            await self._timeline_stale.wait()
            self._timeline_stale.clear()
            events = self._runner.history.newest(EVENTS_MAX)
            try:
                self.publish(
                    "timeline", to_json_data(await self._runner.run_uncached(timeline.read, events=events))
                )
            except CtdbpyError:  # `_watch_status` reports it.
                self._timeline_stale.set()
            await asyncio.sleep(_TIMELINE_MIN_S)

    def _outdate_lists(self) -> None:
        self.queries.outdate()
        self._lists_stale.set()

    async def _announce_changes(self) -> None:
        self._lists_stale.clear()
        while True:
            await self._lists_stale.wait()
            self._lists_stale.clear()
            self._broadcast(encode_event("changed", {}))
            await asyncio.sleep(_CHANGED_MIN_S)


def _timestamp() -> str:
    return format_timestamp(time.time_ns() // 1000)
