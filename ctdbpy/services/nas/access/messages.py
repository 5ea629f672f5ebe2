# SPDX-License-Identifier: GPL-3.0-or-later
"""What commands and this package's node actions send each other, as `typed_json`."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from ctdbpy.services.access.model.decisions import Decision, Right
from ctdbpy.services.access.model.effects import Effect, Goal, Miss, Paths


@dataclass(frozen=True, slots=True)
class Grant:
    """A change of the permissions of a share's files. access: an `acls.Access`, or None to revoke it."""

    share: str
    name: str
    access: int | None
    includes_closed: bool = False


@dataclass(frozen=True, slots=True)
class Proposal:
    """A change whose effects are asked for.

    Attributes:
        changes, steps: As for its commit.
        goals: What it promises about its shares.
        is_deep: All files are compared, not only the top of each share.
    """

    changes: dict[str, Any]
    steps: dict[str, Any]
    grant: Grant | None = None
    goals: tuple[Goal, ...] = ()
    is_deep: bool = True


@dataclass(frozen=True, slots=True)
class Cursor:
    """Where a preview goes on: in which of its directories, and after which file."""

    index: int = 0
    after: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True)
class Loser:
    """A user, or a @group whose members were not compared one by one."""

    share: str
    name: str
    right: Right


@dataclass(slots=True)
class PreviewBatch:
    """The effects of a proposal on some files.

    Attributes:
        kept: By reason, the files that a grant leaves alone.
        obstacles: Why a grant cannot have its effect.
        doubts: Why some files were not compared.
        losers: Those who lose a right on a file by SMB, although the settings still give it; and those
            whose connection would keep what a change of accounts takes.
        unknown: Why some access is unknown both before and after, or "".
        audience: A sentence that says who can reach the share of a grant afterwards.
        cursor: None at the end.
    """

    files: int = 0
    effects: list[tuple[Effect, Paths]] = field(default_factory=list)
    misses: list[tuple[Miss, Paths]] = field(default_factory=list)
    kept: dict[str, Paths] = field(default_factory=dict)
    obstacles: list[str] = field(default_factory=list)
    doubts: list[str] = field(default_factory=list)
    losers: list[Loser] = field(default_factory=list)
    unknown: str = ""
    audience: str = ""
    cursor: Cursor | None = None


@dataclass(frozen=True, slots=True)
class Row:
    """The effective access of one user to one file, by one route."""

    user: str
    path: str
    protocol: str
    client: str
    read: Decision
    write: Decision


@dataclass(slots=True)
class Rows:
    share: str
    rows: list[Row] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
