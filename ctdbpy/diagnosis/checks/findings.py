# SPDX-License-Identifier: GPL-3.0-or-later
"""The result of every check: a finding."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any

from ctdbpy.client.names import format_pnns
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Cause as Cause
from ctdbpy.conditions.condition import Condition
from ctdbpy.conditions.condition import Level as Level
from ctdbpy.config.parsing.notes import Ignored, Risky


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem that an administrator should know, how to repair it, and the node or address concerned.

    `finding` makes one. Programs read `condition`; `text` and `repair` are its words for people.
    """

    level: Level
    cause: Cause
    text: str
    repair: str = ""
    node: int | None = None
    address: str | None = None
    #: When it began, in microseconds since 1970, if that is known.
    since_us: int | None = None
    #: All nodes that report it.
    reporters: tuple[int, ...] = ()
    #: The cluster still serves, but not for all clients or all their work.
    is_partial: bool = False
    condition: Condition = field(default_factory=lambda: codes.NOTE(text=""))
    #: The reason with which an administrator has muted this risk.
    muted: str = ""

    def __str__(self) -> str:
        return f"{self.text}; {self.repair}" if self.repair else self.text

    def as_data(self) -> dict[str, str]:
        """The finding as `config check` shows it."""
        return {"level": self.level.name.lower(), "text": str(self), "code": self.condition.code.name}


def finding(condition: Condition, *, text: str = "", **fields: Any) -> Finding:
    """A finding for a condition. text: Its words with more context. fields: Further fields of `Finding`."""
    # Only an error counts for the group of its cause: a full share is `storage`, a nearly full one `trouble`.
    causes = (
        each.code.cause for each in condition.chain() if each is condition or condition.level is Level.ERROR
    )
    cause = next((each for each in causes if each is not Cause.TROUBLE), Cause.TROUBLE)
    return Finding(
        condition.level, cause, text or condition.text, condition.repair, condition=condition, **fields
    )


def invalid(problem: str) -> Finding:
    """An error that the configuration's readers or validators have found."""
    return finding(codes.SETTING_INVALID(problem=problem))


def doubtful(problem: str) -> Finding:
    """One of their warnings. A line that the daemon ignores is an error for a check."""
    if isinstance(problem, Risky):
        return finding(problem.condition)
    code = codes.SETTING_IGNORED if isinstance(problem, Ignored) else codes.SETTING_DOUBTFUL
    return finding(code(problem=problem))


def note(text: str) -> Finding:
    return finding(codes.NOTE(text=text))


def format_nodes(pnns: Collection[int]) -> str:
    return f"{'node' if len(pnns) == 1 else 'nodes'} {format_pnns(pnns)}"
