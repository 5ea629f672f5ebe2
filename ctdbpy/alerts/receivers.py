# SPDX-License-Identifier: GPL-3.0-or-later
"""The node actions for the receivers of alerts. They raise CtdbpyError."""

from __future__ import annotations

import socket

from ctdbpy.alerts import delivery, node_files
from ctdbpy.client.databases import attach
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import ServiceError
from ctdbpy.nas import receiver_urls
from ctdbpy.nas.audit import trail
from ctdbpy.nas.audit.model import CHANGED, HIDDEN, Change, Difference
from ctdbpy.runtime.node import Node
from ctdbpy.wire.constants import DbFlag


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
        for name in changed:
            # A receiver that comes or goes gets its record with its entry.
            if urls[name] and name in known:
                trail.record(node, [Change(f"receiver/{name}", CHANGED, (Difference("url", None, HIDDEN),))])
    return changed


def list_(node: Node) -> dict[str, tuple[str, bool]]:
    """By name: the scheme of the URL, and whether the last delivery has failed."""
    failing = node_files.failing(node)
    return {
        name: (url.partition("://")[0], name in failing) for name, url in receiver_urls.urls(node).items()
    }


def test(node: Node, *, name: str) -> None:
    """Send a test message from this node."""
    if not (url := receiver_urls.urls(node).get(name)):
        raise ServiceError("this node has no URL for it")
    host = socket.gethostname()
    body = f"An administrator has asked {host} to test the receiver '{name}'."
    delivery.send(url, {"title": f"[{host}] Test of alerts", "body": body, "notify_type": "info"})
