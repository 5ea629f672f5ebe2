# SPDX-License-Identifier: GPL-3.0-or-later
"""The URLs of the receivers. Functions raise CtdbpyError.

The desired state has only their names. The URLs have passwords and tokens, so they lie in a database that
backups treat as secret. Each node keeps a copy on its own disk, because it has to send without a quorum, too.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Collection

from ctdbpy.alerts import delivery, node_files
from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import attach, read_locked
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import ServiceError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.nas.audit import trail
from ctdbpy.nas.audit.model import CHANGED, HIDDEN, Change, Difference
from ctdbpy.runtime import configured, jobs
from ctdbpy.runtime.actions import action
from ctdbpy.runtime.event import ScriptEvent
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.records import RecordHeader


@action("alerts.check", script="00.ctdb")
def check(_event: ScriptEvent, *, url: str) -> None:
    """Fail unless this node's Apprise knows the URL."""
    delivery.send(url, None)


@action("alerts.store", script="00.ctdb")
def store(event: ScriptEvent, *, urls: dict[str, str], is_dry_run: bool = False) -> list[str]:
    """Store URLs by name; "" deletes one. Returns the names that had another one."""
    changed = [name for name, url in _fetch(event, urls).items() if url != urls[name]]
    if changed and not is_dry_run:
        known = node_files.urls(event)
        with (
            _connect(event) as connection,
            Transaction(
                connection, attach(connection, node_files.DATABASE, DbFlag.PERSISTENT)
            ) as transaction,
        ):
            for name in changed:
                transaction.store(_key(name), urls[name].encode())
        for name in changed:
            # A receiver that comes or goes gets its record with its entry.
            if urls[name] and name in known:
                trail.record(event, Change(f"receiver/{name}", CHANGED, (Difference("url", None, HIDDEN),)))
    return changed


@action("alerts.list", script="00.ctdb", needs_trust=False)
def list_(event: ScriptEvent) -> dict[str, tuple[str, bool]]:
    """By name: the scheme of the URL, and whether the last delivery has failed."""
    failing = node_files.failing(event)
    return {name: (url.partition("://")[0], name in failing) for name, url in node_files.urls(event).items()}


@action("alerts.test", script="00.ctdb")
def test(event: ScriptEvent, *, name: str) -> None:
    """Send a test message from this node."""
    if not (url := node_files.urls(event).get(name)):
        raise ServiceError("this node has no URL for it")
    host = socket.gethostname()
    body = f"An administrator has asked {host} to test the receiver '{name}'."
    delivery.send(url, {"title": f"[{host}] Test of alerts", "body": body, "notify_type": "info"})


def follow(event: ScriptEvent, names: Collection[str]) -> None:
    """Bring this node's copy up to date, and start its watcher. Raises OSError, too."""
    if not names:
        node_files.URLS.delete(event)
        node_files.DELIVERIES.delete(event)
        return
    if (urls := _fetch(event, names)) != node_files.urls(event):
        replace_file(node_files.URLS.path(event), json.dumps(urls).encode(), 0o600)
    jobs.follow(event, node_files.JOB)


def _fetch(event: ScriptEvent, names: Collection[str]) -> dict[str, str]:
    with (
        _connect(event) as connection,
        read_locked(connection, attach(connection, node_files.DATABASE, DbFlag.PERSISTENT)) as tdb,
    ):
        return {name: bytes(tdb.fetch(_key(name)) or b"")[RecordHeader.SIZE :].decode() for name in names}


def _key(name: str) -> bytes:
    return f"url/{name}".encode()


def _connect(event: ScriptEvent) -> Connection:
    return Connection(configured.daemon_socket(event))
