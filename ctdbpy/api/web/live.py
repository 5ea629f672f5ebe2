# SPDX-License-Identifier: GPL-3.0-or-later
"""Pushes live updates to all open web UIs. The cluster is polled only while a browser is connected.

Each message has a kind and JSON data, in the form of server-sent events:

    status    the answer of `cluster.status`, when it has changed
    alive     the time of the last answer, or why there is none
    events    what has happened on the nodes; the first message has all that is known
    changes   the newest changes of the audit trail, as events
    timeline  the verdict over time
    shares, exports, clients
              the lists of these commands with their time, or an `error`
    figures   samples for the graphs, and the hottest records
    scripts   the results of each node's event scripts
    fences    the answer of `fences.status`
    databases the answer of `databases.list_`
    tasks     running and recent commands
"""

from __future__ import annotations

import asyncio
import json
import time
from collections import deque
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from ctdbpy.admin.commands import cluster, databases, fences, reasons
from ctdbpy.admin.commands.answers import format_timestamp, to_json_data
from ctdbpy.admin.commands.definition import Command
from ctdbpy.admin.commands.reasons import Event
from ctdbpy.api.command_runner import CommandRunner
from ctdbpy.api.event_stream import EventsLost
from ctdbpy.api.web import graphs, scripts, timeline
from ctdbpy.api.web.queries import SlowQueries
from ctdbpy.api.web.tasks import Task
from ctdbpy.client.tasks import until_one_ends
from ctdbpy.errors import CtdbpyError

#: Polling intervals. An event may trigger an earlier poll.
_STATUS_S: Final = 1.0
_LOAD_S: Final = 1.0
_SCRIPTS_S: Final = 5.0
_STORAGE_S: Final = 10.0
_TIMELINE_MIN_S: Final = 2.0
#: These lists start processes on the nodes. A change triggers an earlier poll, but not before their minimum.
_LISTS_S: Final = 60.0
_LISTS_MIN_S: Final = dict.fromkeys(("shares", "exports", "luns", "users", "local-groups", "alerts"), 3.0)
#: The clients' traffic changes all the time.
_CLIENTS_S: Final = 10.0
#: A browser with this many unread messages is disconnected. It then reconnects and gets the full state.
UNREAD_MAX: Final = 200
#: Browsers get this many of the newest events and samples when they connect.
EVENTS_MAX: Final = 3000
SAMPLES_MAX: Final = 300
CHANGES_MAX: Final = 200


def encode_event(kind: str, data: object) -> bytes:
    """A server-sent event."""
    return f"event: {kind}\ndata: {json.dumps(data, separators=(',', ':'))}\n\n".encode()


def _severities(status: cluster.ClusterStatus) -> list[tuple[str, str]]:
    return [(each.level, each.cause) for each in status.verdict.findings]


class LiveFeed:
    """Polls the cluster and broadcasts the results. `run` must be running while browsers are connected."""

    def __init__(self, runner: CommandRunner) -> None:
        self._runner = runner
        self._viewers: set[asyncio.Queue[bytes | None]] = set()
        self._has_viewers = asyncio.Event()
        self._has_no_viewers = asyncio.Event()
        #: Set by an event: the status, or script results, may have changed.
        self._status_stale = asyncio.Event()
        self._scripts_stale = asyncio.Event()
        self._timeline_stale = asyncio.Event()
        self._lists_stale = {kind: asyncio.Event() for kind in _LISTS_MIN_S}
        self._running_tasks: set[str] = set()
        self.queries = SlowQueries(runner)
        #: The last message of each kind that is a full snapshot.
        self._last: dict[str, bytes] = {}
        self._events: deque[dict[str, Any]] = deque(maxlen=EVENTS_MAX)
        self._changes_stale = asyncio.Event()
        self._unsent: list[dict[str, Any]] = []
        self._samples: deque[dict[str, Any]] = deque(maxlen=SAMPLES_MAX)
        self._status: cluster.ClusterStatus | None = None

    # -- for the server ---------------------------------------------------------------------------------

    async def subscribe(self) -> AsyncIterator[bytes]:
        """Yield the current state, then updates, for one browser. Stops if the browser falls behind."""
        queue: asyncio.Queue[bytes | None] = asyncio.Queue(UNREAD_MAX + 1)
        for known in (*self._last.values(), self._all_events(), self._all_samples()):
            queue.put_nowait(known)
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

    def publish_tasks(self, tasks: tuple[Task, ...]) -> None:
        """Send the tasks. One that has ended may have changed the lists."""
        self.publish("tasks", {"tasks": to_json_data(tasks)})
        running = {task.id for task in tasks if task.state == "running"}
        if self._running_tasks - running:
            self._refresh_lists()
        self._running_tasks = running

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
                self._watch_changes(),
                self._watch_load(),
                self._watch_scripts(),
                self._watch_storage(),
                self._watch_timeline(),
                self._watch_clients(),
                *map(self._watch_list, _LISTS_MIN_S),
            )
            # A browser that connects later must not get stale data.
            for kind in self._last.keys() - {"tasks"}:
                del self._last[kind]
            self._status = None
            self._samples.clear()
            self._events.clear()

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

    def _all_events(self) -> bytes:
        return encode_event("events", {"events": list(self._events)})

    def _all_samples(self) -> bytes:
        return encode_event("figures", {"samples": list(self._samples)})

    async def _watch_status(self) -> None:
        """Ask for the status at every event, and at least every second."""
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
        now = {"at": format_timestamp(time.time_ns() // 1000)}
        try:
            status = await self._runner.run_uncached(cluster.status)
        except CtdbpyError as error:
            self._status = None
            self._last.pop("status", None)
            self.publish("alive", {**now, "problem": str(error)})
            return
        comparable = replace(status, nodes=tuple(replace(node, seconds=None) for node in status.nodes))
        if self._status is None or self._status.verdict != status.verdict:
            self._timeline_stale.set()
        if self._status is not None and _severities(self._status) != _severities(status):
            self._refresh_lists()
        if comparable != self._status:
            self._status = comparable
            self.publish("status", to_json_data(comparable))
        self.publish("alive", now)

    async def _watch_events(self) -> None:
        while True:
            try:
                async for event in self._runner.history.events():
                    if event.change:
                        self._changes_stale.set()
                    else:
                        self._add_event(event)
            except EventsLost:
                self._events.clear()

    async def _watch_changes(self) -> None:
        """Read the audit trail itself: other events may have pushed old changes out of the stream."""
        while True:
            self._changes_stale.clear()
            found = await self._try_query(reasons.events, last=CHANGES_MAX, only_changes=True)
            if found is None:
                await asyncio.sleep(_STATUS_S)
                continue
            self.publish("changes", to_json_data(found))
            await self._changes_stale.wait()

    def _add_event(self, event: Event) -> None:
        """Queue an event. Events of the same loop iteration are sent in one message."""
        self._status_stale.set()
        self._scripts_stale.set()
        self._timeline_stale.set()
        if not self._unsent:
            asyncio.get_running_loop().call_soon(self._send_events)
        self._unsent.append(to_json_data(event))

    def _send_events(self) -> None:
        found, self._unsent = self._unsent[-EVENTS_MAX:], []
        self._events += found
        self._broadcast(encode_event("events", {"events": found}))

    async def _watch_timeline(self) -> None:
        while True:
            await self._timeline_stale.wait()
            self._timeline_stale.clear()
            found = await self._try_query(timeline.read, events=self._runner.history.newest(EVENTS_MAX))
            if found is None:
                self._timeline_stale.set()
            else:
                self.publish("timeline", to_json_data(found))
            await asyncio.sleep(_TIMELINE_MIN_S)

    def _refresh_lists(self) -> None:
        for stale in self._lists_stale.values():
            stale.set()

    async def _watch_list(self, kind: str) -> None:
        stale = self._lists_stale[kind]
        while True:
            stale.clear()
            await self._publish_list(kind)
            await asyncio.sleep(_LISTS_MIN_S[kind])
            with suppress(TimeoutError):
                async with asyncio.timeout(_LISTS_S - _LISTS_MIN_S[kind]):
                    await stale.wait()

    async def _watch_clients(self) -> None:
        while True:
            await self._publish_list("clients", busiest=True)
            await asyncio.sleep(_CLIENTS_S)

    async def _publish_list(self, kind: str, **arguments: object) -> None:
        found = await self.queries.ask(kind, arguments)
        self.publish(kind, {**found, "at": format_timestamp(time.time_ns() // 1000)})

    async def _watch_load(self) -> None:
        history = await self._try_query(graphs.read_history)
        if history is not None:
            self._samples += to_json_data(history)["samples"]
            self._broadcast(self._all_samples())
        before = None
        while True:
            now = await self._try_query(graphs.read, before=before)
            if now is not None and before is not None:
                sample = to_json_data(graphs.sample(before, now))
                self._samples.append(sample)
                hot = [graphs.describe_hot_record(each) for each in graphs.moving_records(before, now)]
                self._broadcast(encode_event("figures", {"samples": [sample], "hot_records": hot}))
            before = now
            await asyncio.sleep(_LOAD_S)

    async def _watch_scripts(self) -> None:
        while True:
            self._scripts_stale.clear()
            found = await self._try_query(scripts.monitor_results)
            if found is not None:
                self.publish("scripts", to_json_data(found))
            with suppress(TimeoutError):
                async with asyncio.timeout(_SCRIPTS_S):
                    await self._scripts_stale.wait()

    async def _watch_storage(self) -> None:
        while True:
            for kind, command in (("databases", databases.list_), ("fences", fences.status)):
                if (found := await self._try_query(command)) is not None:
                    self.publish(kind, to_json_data(found))
            await asyncio.sleep(_STORAGE_S)

    async def _try_query(self, query: Command, **arguments: Any) -> Any:
        """Run a query, and return None if it fails. `_watch_status` reports the error."""
        try:
            return await self._runner.run_uncached(query, **arguments)
        except CtdbpyError:
            return None
