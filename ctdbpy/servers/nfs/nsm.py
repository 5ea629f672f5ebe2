# SPDX-License-Identifier: GPL-3.0-or-later
"""Tells NFS clients that a lock manager has lost their locks, so that they reclaim them.

A client accepts SM_NOTIFY only from the address that it has mounted, and only with the server name that it
has mounted. So the notification is sent from each public address, once with the address as the name, and once
with each name in CTDB_NFS_SERVER_NAMES.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.net.rpc.oncrpc import RpcService
from ctdbpy.wire.xdr import opaque, uint

_STATUS: Final = RpcService("the status monitor", oncrpc.STATUS, 1)
_SM_NOTIFY: Final = 6
_CONCURRENCY: Final = 64
_ATTEMPT_TIMEOUT_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class SmNotify:
    """Notifies a client that the server `name` has restarted. source: the address to send it from."""

    client: str
    source: str
    name: str


def build_notifications(
    clients: Iterable[str], sources: Iterable[str], names: Iterable[str]
) -> list[SmNotify]:
    """All notifications: to each client, from each address of its family, with the address and each name."""
    others = tuple(names)
    return [
        SmNotify(client, source, name)
        for client in clients
        for source in sources
        if (":" in client) == (":" in source)
        for name in (source, *others)
    ]


def state_number(epoch: int) -> int:
    """NSM's state number for an epoch: odd while the server is up, and different after each restart."""
    return (epoch * 2 + 1) & 0x7FFFFFFF


def send(notifications: list[SmNotify], epoch: int, *, timeout_s: float) -> list[SmNotify]:
    """Send all notifications and retry until they are answered. Returns those that time out.

    Many are sent at a time, each with a short timeout, so that clients that are gone do not delay the others.
    """
    deadline_s = time.monotonic() + timeout_s
    unanswered = notifications
    with ThreadPoolExecutor(_CONCURRENCY) as pool:
        while unanswered and time.monotonic() < deadline_s:
            answered = list(pool.map(lambda notification: _send(notification, epoch, deadline_s), unanswered))
            unanswered = [
                notification
                for notification, has_answered in zip(unanswered, answered, strict=True)
                if not has_answered
            ]
    return unanswered


def _send(notification: SmNotify, epoch: int, deadline_s: float) -> bool:
    """Send a notification. Returns whether the client has answered.

    An error answer counts, too: the client has no status monitor, and cannot be notified.
    """
    now_s = time.monotonic()
    until_s = min(deadline_s, now_s + _ATTEMPT_TIMEOUT_S)
    if until_s <= now_s:
        return False
    arguments = opaque(notification.name.encode()) + uint(state_number(epoch))
    try:
        oncrpc.call(
            notification.client,
            _STATUS,
            _SM_NOTIFY,
            arguments,
            transport="udp",
            timeout_s=until_s - now_s,
            source=notification.source,
        )
    except ServiceError:
        return time.monotonic() < until_s
    return True
