# SPDX-License-Identifier: GPL-3.0-or-later
"""Feeds the ledger from the daemon, and gives each cache its stream. Without a cache it does nothing."""

from __future__ import annotations

import asyncio
import posixpath
import time
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import suppress
from pathlib import PurePosixPath
from typing import Final

from ctdbpy.admin.remote.messages import new_message
from ctdbpy.api.changes.ledger import Ledger, Members, Subscriber
from ctdbpy.api.command_runner import Overloaded, exit_on_failure
from ctdbpy.client.aio import Connection
from ctdbpy.client.nodes import active
from ctdbpy.client.tasks import spawn, until_one_ends
from ctdbpy.errors import ClientError, ProtocolError
from ctdbpy.wire.changes import ChangeReport
from ctdbpy.wire.constants import RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import SUSPENDED
from ctdbpy.wire.packets import ReqMessage
from ctdbpy.wire.srvids import SRVID_CHANGES

#: A stream without changes gets a heartbeat at this interval.
HEARTBEAT_S: Final = 0.5
STREAMS_MAX: Final = 200
#: Interval for asking the daemon about the nodes. Each watcher also reports within this time.
_POLL_S: Final = 0.3
_TIMEOUT_S: Final = 5.0
_PATH_MAX: Final = 1024


class ChangeStreams:
    """All change streams of this API server."""

    def __init__(self, socket: str) -> None:
        self._socket = socket
        self._ledger = Ledger()
        self._collector: asyncio.Task[None] | None = None

    async def follow(self, path: str) -> AsyncGenerator[bytes, None]:
        """Yield serialized notices about a directory forever. Raises ValueError, Overloaded."""
        if not path.startswith("/") or len(path) > _PATH_MAX:
            raise ValueError(f"cannot follow {path[:100]!r}; give the directory's whole path on the nodes")
        if len(self._ledger.subscribers) >= STREAMS_MAX:
            raise Overloaded(
                f"cannot follow changes: this node serves {STREAMS_MAX} streams; ask another one"
            )
        changed, began_s = asyncio.Event(), time.monotonic()
        subscriber = Subscriber(PurePosixPath(posixpath.normpath("/" + path.lstrip("/"))), changed.set)
        if self._collector is None:
            self._collector = spawn("changes of files", _collect(self._socket, self._ledger), exit_on_failure)
        self._ledger.subscribers.add(subscriber)
        try:
            while True:
                changed.clear()
                yield self._message(subscriber, began_s)
                with suppress(TimeoutError):
                    async with asyncio.timeout(HEARTBEAT_S):
                        await changed.wait()
        finally:
            self._ledger.subscribers.remove(subscriber)
            if not self._ledger.subscribers:
                self._collector.cancel()
                self._ledger, self._collector = Ledger(), None

    def _message(self, subscriber: Subscriber, began_s: float) -> bytes:
        now_s = time.monotonic()
        notice = self._ledger.next_notice(now_s, subscriber)
        packed: bytes = new_message(
            "Notice",
            inodes=notice.inodes,
            has_gap=notice.has_gap,
            is_complete=notice.is_complete,
            age_s=now_s - notice.as_of_s if notice.is_complete else 0.0,
            sent_s=now_s - began_s,
            reason=notice.reason,
            ask_elsewhere=bool(self._ledger.local_problem(now_s)),
            root=notice.root,
        ).SerializeToString()
        return packed


async def _collect(socket: str, ledger: Ledger) -> None:
    while ledger.subscribers:
        try:
            async with (
                await Connection.open(socket, timeout_s=_TIMEOUT_S) as daemon,
                daemon.messages(SRVID_CHANGES) as reports,
            ):
                await until_one_ends(_receive_reports(reports, ledger), _poll_members(daemon, ledger))
        except (ClientError, ProtocolError) as error:
            ledger.update_members(time.monotonic(), Members(problem=f"the API {error}"))
        await asyncio.sleep(_POLL_S)


async def _receive_reports(reports: AsyncIterator[ReqMessage], ledger: Ledger) -> None:
    async for message in reports:
        ledger.add_report(time.monotonic(), message.srcnode, ChangeReport.unpack(message.data))


async def _poll_members(daemon: Connection, ledger: Ledger) -> None:
    while True:
        # Wait first, or a new stream would blame watchers that have had no time to report.
        await asyncio.sleep(_POLL_S)
        asked_s = time.monotonic()
        ledger.update_members(asked_s, await _members(daemon))


async def _members(daemon: Connection) -> Members:
    nodes = active((await daemon.ask(Control.GET_NODEMAP)).nodes)
    generation = (await daemon.ask(Control.GETVNNMAP)).generation
    reasons = (await daemon.ask(Control.GET_REASONS, daemon.pnn)).standing.entries
    names = {each.pnn: each.get("name") for each in (await daemon.ask(Control.GET_NODE_NAMES)).entries}
    labels = {pnn: f"node {pnn} ({names[pnn]})" if names.get(pnn) else f"node {pnn}" for pnn in nodes}
    # A node that is cut off sees no other node, but the others keep changing files.
    if daemon.pnn not in nodes or any((each.pnn, each.kind) == (daemon.pnn, SUSPENDED) for each in reasons):
        return Members(problem=f"the asked node, node {daemon.pnn}, is out of service")
    if (await daemon.control(Control.GET_RECMODE)).status != RecoveryMode.NORMAL:
        return Members(problem="the cluster is in a recovery")
    return Members(labels, generation)
