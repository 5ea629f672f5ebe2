# SPDX-License-Identifier: GPL-3.0-or-later
"""This node's copy of the muted risks: a file beside its socket.

So the status needs neither a database nor privileges for them. `diagnosis.risks` copies them from ctdb.tdb.
"""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path
from typing import Any, TypedDict

from ctdbpy.client.connection import Connection
from ctdbpy.host.files.atomic import replace_file


class Mute(TypedDict):
    """An administrator has accepted the risk with this code and subject."""

    code: str
    subject: str
    reason: str


def read_mutes(connection: Connection) -> list[Mute]:
    return read_list(connection, "mutes")


def store_mutes(connection: Connection, mutes: list[Mute]) -> None:
    """Raises OSError."""
    store_list(connection, "mutes", mutes)


def read_list(connection: Connection, name: str) -> list[Any]:
    """A file of that directory. One that is missing or damaged counts as empty."""
    with suppress(OSError, ValueError):
        return list(json.loads((_directory(connection) / name).read_bytes()))
    return []


def store_list(connection: Connection, name: str, items: list[Any]) -> None:
    """Write a file of that directory, for all users to read. Raises OSError."""
    if items != read_list(connection, name):
        directory = _directory(connection)
        directory.mkdir(exist_ok=True)
        directory.chmod(0o755)
        replace_file(directory / name, json.dumps(items).encode(), 0o644)


def _directory(connection: Connection) -> Path:
    return Path(connection.path).with_name("risks")
