# SPDX-License-Identifier: GPL-3.0-or-later
"""Remembers the changes by hand that this node has undone in its accounts, so that the status names them."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypedDict

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.services.runtime import state
from ctdbpy.services.runtime.event import ScriptEvent

LIFETIME_S: Final = 3600
_NOTICES_MAX: Final = 5


class Notice(TypedDict):
    """key, revision: of the account's entry. at_s: monotonic, because no boot keeps the file."""

    key: str
    revision: int | None
    at_s: float
    account: str
    how: str
    command: str


def conditions(event: ScriptEvent) -> list[Condition]:
    """What the health check reports."""
    return [
        codes.ACCOUNT_CHANGE_UNDONE(account=each["account"], how=each["how"], command=each["command"])
        for each in _read(event)
    ]


def update(event: ScriptEvent, new: list[Notice], revision_of: Callable[[str], int | None]) -> None:
    """Add notices, and end those of accounts that a command has changed. Raises CheckError."""
    old = _read(event)
    by_command = {
        each["command"]: each for each in (*old, *new) if each["revision"] == revision_of(each["key"])
    }
    notices = list(by_command.values())[-_NOTICES_MAX:]
    if notices != old:
        state.write(_file(event), notices)


def _read(event: ScriptEvent) -> list[Notice]:
    stored: list[Notice] = state.read(_file(event)) or []
    return [each for each in stored if time.monotonic() - each["at_s"] < LIFETIME_S]


def _file(event: ScriptEvent) -> Path:
    return event.state_dir("nas") / "undone"
