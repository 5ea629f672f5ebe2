# SPDX-License-Identifier: GPL-3.0-or-later
"""The URLs of the receivers of alerts. Functions raise CtdbpyError.

The desired state has only their names. The URLs have passwords and tokens, so they lie in a database that
backups treat as secret. Each node keeps a copy on its own disk, because it has to send without a quorum, too.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from ctdbpy.client.databases import attach, read_locked
from ctdbpy.errors import ClientError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.runtime import supervisor
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, StateFile
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.records import RecordHeader

DATABASE: Final = "ctdbpy_alerts.tdb"
#: URLs contain passwords, so `follow` writes this file for root alone.
URLS: Final = StateFile("alert-urls.json", dict[str, str], Lifetime.LASTING)


def urls(node: Node) -> dict[str, str]:
    """By name, the URL of each receiver; "" if the cluster has none."""
    return URLS.read(node) or {}


def follow(node: Node, names: Collection[str]) -> None:
    """Bring this node's copy up to date. Raises OSError, too."""
    wanted = fetch(node, names) if names else {}
    if wanted == urls(node):
        return
    if wanted:
        replace_file(URLS.path(node), json.dumps(wanted).encode(), 0o600)
    else:
        URLS.delete(node)
    # A health check starts the watcher that sends the alerts.
    with suppress(ClientError):
        supervisor.request_check(node)


def fetch(node: Node, names: Collection[str]) -> dict[str, str]:
    """By name, the URL in the cluster's database; "" if it has none."""
    with (
        node.connect() as connection,
        read_locked(connection, attach(connection, DATABASE, DbFlag.PERSISTENT)) as tdb,
    ):
        return {name: bytes(tdb.fetch(key(name)) or b"")[RecordHeader.SIZE :].decode() for name in names}


def key(name: str) -> bytes:
    """The key of a receiver's record."""
    return f"url/{name}".encode()
