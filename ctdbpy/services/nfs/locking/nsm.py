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
from ctdbpy.net.rpc.oncrpc import Service, opaque, uint

_STATUS: Final = Service("the status monitor", oncrpc.STATUS, 1)
_SM_NOTIFY: Final = 6
_AT_ONCE: Final = 64
_TRY_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Notice:
    """Notifies a client that the server `name` has restarted. source: the address to send it from."""

    client: str
    source: str
    name: str


def notices(clients: Iterable[str], sources: Iterable[str], names: Iterable[str]) -> list[Notice]:
    """All notifications: to each client, from each address of its family, with the address and each name."""
    others = tuple(names)
    return [
        Notice(client, source, name)
        for client in clients
        for source in sources
        if (":" in client) == (":" in source)
        for name in (source, *others)
    ]


def state_of(epoch: int) -> int:
    """NSM's state number for an epoch: odd while the server is up, and different after each restart."""
    return (epoch * 2 + 1) & 0x7FFFFFFF


def send(wanted: list[Notice], epoch: int, *, limit_s: float) -> list[Notice]:
    """Send all notifications and retry until they are answered. Returns those that time out.

    Many are sent at a time, each with a short timeout, so that clients that are gone do not delay the others.
    """
    deadline_s = time.monotonic() + limit_s
    silent = wanted
    with ThreadPoolExecutor(_AT_ONCE) as pool:
        while silent and time.monotonic() < deadline_s:
            answered = list(pool.map(lambda notice: _send(notice, epoch, deadline_s), silent))
            silent = [
                notice for notice, has_answered in zip(silent, answered, strict=True) if not has_answered
            ]
    return silent


def _send(notice: Notice, epoch: int, deadline_s: float) -> bool:
    """Send a notification. Returns whether the client has answered.

    An error answer counts, too: the client has no status monitor, and cannot be notified.
    """
    now_s = time.monotonic()
    until_s = min(deadline_s, now_s + _TRY_S)
    if until_s <= now_s:
        return False
    told = opaque(notice.name.encode()) + uint(state_of(epoch))
    try:
        oncrpc.call(
            notice.client,
            _STATUS,
            _SM_NOTIFY,
            told,
            transport="udp",
            timeout_s=until_s - now_s,
            source=notice.source,
        )
    except ServiceError:
        return time.monotonic() < until_s
    return True
