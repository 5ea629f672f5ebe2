# SPDX-License-Identifier: GPL-3.0-or-later
"""Remembers the changes by hand that this node has undone in its accounts, so that the status names them."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, TypedDict

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.nas.core.ports import Drift
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile

LIFETIME_S: Final = 3600
_NOTICES_MAX: Final = 5


class Notice(TypedDict):
    """A `Drift` that the status names.

    key, revision: of the account's entry. at_s: monotonic, because no boot keeps the file.
    """

    key: str
    revision: int | None
    at_s: float
    account: str
    how: str
    command: str


_NOTICES: Final = StateFile("nas/undone", list[Notice])


def of_drift(drift: Drift, revision: int | None) -> Notice:
    """The notice for a change that was undone just now."""
    return Notice(
        key=drift.key,
        revision=revision,
        at_s=time.monotonic(),
        account=drift.account,
        how=drift.how,
        command=drift.command,
    )


def conditions(node: Node) -> list[Condition]:
    """What the health check reports."""
    return [
        codes.ACCOUNT_CHANGE_UNDONE(account=each["account"], how=each["how"], command=each["command"])
        for each in _read(node)
    ]


def update(node: Node, new: list[Notice], revision_of: Callable[[str], int | None]) -> None:
    """Add notices, and end those of accounts that a command has changed. Raises CheckError."""
    old = _read(node)
    by_command = {
        each["command"]: each for each in (*old, *new) if each["revision"] == revision_of(each["key"])
    }
    notices = list(by_command.values())[-_NOTICES_MAX:]
    if notices != old:
        _NOTICES.write(node, notices)


def _read(node: Node) -> list[Notice]:
    stored = _NOTICES.read(node) or []
    return [each for each in stored if time.monotonic() - each["at_s"] < LIFETIME_S]
