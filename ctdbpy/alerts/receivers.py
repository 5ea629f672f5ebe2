# SPDX-License-Identifier: GPL-3.0-or-later
"""The node actions for the receivers of alerts. They raise CtdbpyError."""

from __future__ import annotations

import socket
import time
from contextlib import suppress
from typing import TypedDict

from ctdbpy.alerts import delivery, node_files
from ctdbpy.alerts.journal import FAILING
from ctdbpy.client.databases import attach
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import CheckError, ClientError, ServiceError
from ctdbpy.nas import receiver_urls
from ctdbpy.nas.audit import trail
from ctdbpy.nas.audit.model import CHANGED, HIDDEN, Change, Difference
from ctdbpy.runtime import supervisor
from ctdbpy.runtime.node import Node
from ctdbpy.wire.constants import DbFlag


class ListedReceiver(TypedDict):
    """The scheme of a receiver's URL, and the last attempt to send to it. checked_s: 0 if there was none."""

    kind: str
    is_failing: bool
    checked_s: int
    problem: str
    #: That of its record in the journal.
    count: int


def check(_node: Node, *, url: str) -> None:
    """Fail unless this node's Apprise knows the URL."""
    delivery.send(url, None)


def store(node: Node, *, urls: dict[str, str], is_dry_run: bool = False) -> list[str]:
    """Store URLs by name; "" deletes one. Returns the names that had another one."""
    changed = [name for name, url in receiver_urls.fetch(node, urls).items() if url != urls[name]]
    if changed and not is_dry_run:
        known = receiver_urls.urls(node)
        with (
            node.connect() as connection,
            Transaction(
                connection, attach(connection, receiver_urls.DATABASE, DbFlag.PERSISTENT)
            ) as transaction,
        ):
            for name in changed:
                transaction.store(receiver_urls.key(name), urls[name].encode())
        # What was known of the old URL says nothing about the new one.
        with suppress(CheckError):  # The disk may be full.
            node_files.note_attempts(node, changed, 0, "")
        for name in changed:
            # A receiver that comes or goes gets its record with its entry.
            if urls[name] and name in known:
                trail.record(node, [Change(f"receiver/{name}", CHANGED, (Difference("url", None, HIDDEN),))])
    return changed


def list_(node: Node) -> dict[str, tuple[str, bool]]:
    """By name: the scheme of the URL, and whether it is failing. Older releases accept no further field."""
    return {name: (each["kind"], each["is_failing"]) for name, each in describe(node).items()}


def describe(node: Node) -> dict[str, ListedReceiver]:
    """The receivers by name."""
    journal = node_files.read_journal(node)
    found = {}
    for name, url in receiver_urls.urls(node).items():
        last = journal.get(name, FAILING)
        found[name] = ListedReceiver(
            kind=url.partition("://")[0],
            is_failing=last.is_open,
            checked_s=last.wall_s,
            problem=last.text,
            count=last.messages,
        )
    return found


def note_test(node: Node, *, name: str, problem: str, after: int) -> None:
    """Store the result of a test from all nodes. See `Journal.note_attempt`."""
    node_files.note_attempts(node, [name], int(time.time()), problem, after)
    # The check adds or removes the warning.
    with suppress(ClientError):
        supervisor.request_check(node)


def test(node: Node, *, name: str) -> None:
    """Send a test message from this node."""
    if not (url := receiver_urls.urls(node).get(name)):
        raise ServiceError("this node has no URL for it")
    host = socket.gethostname()
    body = f"An administrator has asked {host} to test the receiver '{name}'."
    delivery.send(url, {"title": f"[{host}] Test of alerts", "body": body, "notify_type": "info"})
