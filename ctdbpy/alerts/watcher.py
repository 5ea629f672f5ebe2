# SPDX-License-Identifier: GPL-3.0-or-later
"""The process that sends a node's alerts. It runs as long as the daemon does, and there are receivers.

It is a job of the agent. It uses no database and no event, because neither works without a quorum.
"""

from __future__ import annotations

import socket
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Final

from ctdbpy.alerts import delivery, node_files
from ctdbpy.alerts.machine import INTERVAL_S, Alerter, Send
from ctdbpy.alerts.view import View, view_of
from ctdbpy.client.connection import Connection, NoDaemon
from ctdbpy.client.names import node_names
from ctdbpy.diagnosis.checks.findings import Level
from ctdbpy.diagnosis.health import snapshot
from ctdbpy.errors import CheckError, ClientError, ServiceError
from ctdbpy.nas import receiver_urls
from ctdbpy.nas.entries import Receiver
from ctdbpy.runtime import checks
from ctdbpy.runtime.node import Node
from ctdbpy.wire.constants import BROADCAST_CONNECTED
from ctdbpy.wire.srvids import SRVID_ALERTS
from ctdbpy.wire.text import printable

_PEER_TIMEOUT_S: Final = 1.0
#: While a message is under way. The sooner the others know of its delivery, the rarer is a repeat.
_RESULT_INTERVAL_S: Final = 0.2
_TITLE_MAX: Final = 150


def format_message(send: Send, host: str, names: dict[int, str]) -> delivery.Message:
    """names: those of the nodes."""
    found = send.finding
    word = found.level.name if found else "RESOLVED"
    lines = [f"{word}: {found.text if found else send.record.text}"]
    if found:
        lines += [f"Repair: {found.repair}"] * bool(found.repair)
        lines.append(f"More: ctdbctl explain {found.condition.code.name}")
    if names:
        lines.append(f"Nodes: {', '.join(f'{pnn} is {name}' for pnn, name in sorted(names.items()))}")
    return {
        "title": printable(f"[{host}] {lines[0]}")[:_TITLE_MAX],
        "body": "\n".join(map(printable, lines)),
        "notify_type": "success" if not found else "failure" if found.level is Level.ERROR else "warning",
    }


class _Watcher:
    def __init__(self, node: Node, connection: Connection, pool: ThreadPoolExecutor) -> None:
        self._node, self._connection, self._pool = node, connection, pool
        self._journal = node_files.read_journal(node)
        self._alerter = Alerter(connection.pnn, self._journal)
        self._deliveries: dict[Future[None], Send] = {}
        self._names: dict[int, str] = {}
        self._saved: object = None

    def run(self) -> None:
        """Raises NoDaemon."""
        self._connection.listen(SRVID_ALERTS)
        while urls := receiver_urls.urls(self._node):
            view, receivers = self._collect(), [name for name, url in urls.items() if url]
            node_files.merge_attempts(self._node, self._journal)
            for send in self._alerter.step(time.monotonic(), int(time.time()), view, receivers):
                message = format_message(send, socket.gethostname(), self._names)
                self._deliveries[self._pool.submit(delivery.send, urls[send.receiver], message)] = send
            self._publish()
            self._wait(time.monotonic() + INTERVAL_S)

    def _collect(self) -> View:
        try:
            # A connection of its own, because `collect` subscribes to messages.
            with Connection(self._connection.path, timeout_s=INTERVAL_S) as connection:
                self._names = node_names(connection)
                return view_of(snapshot.collect(connection, patience_s=_PEER_TIMEOUT_S, settle_s=0))
        except ClientError:
            return View(is_complete=False, is_in_service=False)

    def _wait(self, until_s: float) -> None:
        while (left_s := until_s - time.monotonic()) > 0:
            timeout_s = _RESULT_INTERVAL_S if self._deliveries else left_s
            if message := self._connection.message_to(SRVID_ALERTS, timeout_s=timeout_s):
                self._alerter.on_heartbeat(time.monotonic(), bytes(message.data))
            for done in [each for each in self._deliveries if each.done()]:
                send = self._deliveries.pop(done)
                node_files.merge_attempts(self._node, self._journal)
                self._alerter.on_result(time.monotonic(), send, problem=_problem_of(done.exception()))
                self._publish()

    def _publish(self) -> None:
        self._connection.message(BROADCAST_CONNECTED, SRVID_ALERTS, self._alerter.heartbeat())
        content = node_files.Deliveries(self._journal.rows(), self._alerter.failing)
        if content != self._saved:
            with suppress(CheckError):  # The disk may be full.
                node_files.DELIVERIES.write(self._node, content)
                self._saved = content


def _problem_of(error: BaseException | None) -> str:
    """Each role may read this. Only a ServiceError is known to have no part of the URL."""
    if error is None:
        return ""
    return str(error) if isinstance(error, ServiceError) else f"cannot send: {type(error).__name__}"


def watch(node: Node) -> None:
    """Send alerts, unless a watcher from before an upgrade still does."""
    with (
        ThreadPoolExecutor(Receiver.LIMIT) as pool,
        suppress(BlockingIOError, NoDaemon),
        checks.locked(node_files.lock_file(node), blocking=False),
        node.connect() as connection,
    ):
        _Watcher(node, connection, pool).run()
