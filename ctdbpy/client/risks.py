# SPDX-License-Identifier: GPL-3.0-or-later
"""The standing risks of all nodes, and those that are muted, as files beside this node's socket.

So the status shows them without a database, privileges or another node. `diagnosis.risks` writes them.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypedDict

from ctdbpy.client.connection import Connection
from ctdbpy.conditions import encoding
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import ProtocolError
from ctdbpy.host.files.atomic import replace_file


class Mute(TypedDict):
    """An administrator has accepted the risk with this code and subject."""

    code: str
    subject: str
    reason: str


class RiskFiles:
    """A file that is missing or damaged counts as empty. Writing raises OSError."""

    def __init__(self, connection: Connection) -> None:
        self._directory = Path(connection.path).with_name("risks")

    def risks(self, pnn: int) -> list[Condition]:
        with suppress(ProtocolError):
            return list(map(encoding.decode, self._read(f"node.{pnn:d}")))
        return []

    def mutes(self) -> list[Mute]:
        return self._read("mutes")

    def store_risks(self, pnn: int, risks: Iterable[Condition]) -> None:
        self._write(f"node.{pnn:d}", list(map(encoding.encode, risks)))

    def store_mutes(self, mutes: list[Mute]) -> None:
        self._write("mutes", mutes)

    def _read(self, name: str) -> list[Any]:
        with suppress(OSError, ValueError):
            return list(json.loads((self._directory / name).read_bytes()))
        return []

    def _write(self, name: str, items: list[Any]) -> None:
        if items != self._read(name):
            self._directory.mkdir(exist_ok=True)
            self._directory.chmod(0o755)
            replace_file(self._directory / name, json.dumps(items).encode(), 0o644)
