# SPDX-License-Identifier: GPL-3.0-or-later
"""What a command aims at, and what the model says that it would do."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from ctdbpy.nas.access.model.decisions import Right, Verdict

PATHS_MAX: Final = 20


@dataclass(frozen=True, slots=True)
class Goal:
    """What a command promises. subject: a user, a @group, or "" for everybody."""

    subject: str
    right: Right
    wanted: Verdict


@dataclass(frozen=True, slots=True)
class Effect:
    """A right that changes.

    Attributes:
        creator: Empty for files that exist. Otherwise the change is about files that this user makes later.
        is_side_effect: The command names another user or group.
    """

    share: str
    user: str
    protocol: str
    client: str
    right: Right
    before: Verdict
    after: Verdict
    creator: str = ""
    is_side_effect: bool = field(default=False, compare=False)

    @property
    def is_gain(self) -> bool:
        return self.after is Verdict.YES or self.before is Verdict.NO

    @property
    def is_certain(self) -> bool:
        return Verdict.UNKNOWN not in (self.before, self.after)


@dataclass(frozen=True, slots=True)
class Miss:
    """A right that is not as a goal wants it. cause: for the first file where that is so."""

    share: str
    user: str
    protocol: str
    right: Right
    verdict: Verdict
    cause: str = field(compare=False)


@dataclass(slots=True)
class Paths:
    """The number of files and folders, and the first ones."""

    count: int = 0
    first: list[str] = field(default_factory=list)

    def extend(self, count: int, paths: list[str]) -> None:
        self.count += count
        self.first += paths[: PATHS_MAX - len(self.first)]


@dataclass(slots=True)
class Report:
    """The effects and misses of a change, each with its files."""

    effects: dict[Effect, Paths] = field(default_factory=dict)
    misses: dict[Miss, Paths] = field(default_factory=dict)

    def add(self, finding: Effect | Miss, path: str) -> None:
        self.paths_of(finding).extend(1, [path])

    def paths_of(self, finding: Effect | Miss) -> Paths:
        if isinstance(finding, Effect):
            return self.effects.setdefault(finding, Paths())
        return self.misses.setdefault(finding, Paths())
