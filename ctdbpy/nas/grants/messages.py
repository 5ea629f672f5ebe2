# SPDX-License-Identifier: GPL-3.0-or-later
"""What commands and this package's node actions send each other, as `typed_json`."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from ctdbpy.nas.access.model.decisions import Decision, Right, Verdict
from ctdbpy.nas.access.model.effects import Effect, Goal, Miss, Paths
from ctdbpy.nas.access.tree_passes import Census, Tally
from ctdbpy.servers.storage.acls import Access, Account


@dataclass(frozen=True, slots=True)
class Grant:
    """A change of the permissions of a share's files.

    Attributes:
        access: An `acls.Access`, or None to revoke it.
        account, aliases, includes_closed, is_lowering: See `file_changes.TreeChange`.
        includes_others: A revoke also changes the files that a second share still grants to this name.
    """

    share: str
    name: str
    access: int | None
    account: Account
    aliases: tuple[Account, ...] = ()
    includes_closed: bool = False
    includes_others: bool = False
    is_lowering: bool = False

    @property
    def gives(self) -> bool:
        return self.access is not None and not self.is_lowering


def goals_of(name: str, access: int | None) -> list[Goal]:
    """What it means that a name has this `acls.Access` to a share, or none."""
    if access == Access.MODIFY:
        return [Goal(name, Right.READ, Verdict.YES), Goal(name, Right.WRITE, Verdict.YES)]
    return [
        Goal(name, Right.READ, Verdict.YES if access else Verdict.NO),
        Goal(name, Right.WRITE, Verdict.NO),
        Goal(name, Right.DELETE, Verdict.NO),
    ]


@dataclass(frozen=True, slots=True)
class Proposal:
    """A change whose effects are asked for.

    Attributes:
        changes, steps: As for its commit.
        goals: What it promises about its shares.
        is_deep: All files are compared, not only the top of each share. For a grant they also are if it may
            change the access of others.
        revoked: The users who leave the share's lists. None of them may become a writer by that.
    """

    changes: dict[str, Any]
    steps: dict[str, Any]
    grant: Grant | None = None
    goals: tuple[Goal, ...] = ()
    is_deep: bool = True
    revoked: tuple[str, ...] = ()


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
        linked: The files with several names that a revoke would change.
        obstacles: Why a grant cannot have its effect.
        why_unreachable: Why the directory cannot be opened, or "".
        twins: The other shares of a grant's directory.
        is_lowering: See `Grant`.
        is_shut_out: After a revoke, the share's lists do not admit the user.
        advice: What a revoke leaves, and how to end that.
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
    linked: Paths = field(default_factory=Paths)
    why_unreachable: str = ""
    twins: list[str] = field(default_factory=list)
    is_lowering: bool = False
    is_shut_out: bool = False
    advice: str = ""


class Stage(StrEnum):
    """See `tree_passes`."""

    CHECKING = "checking"
    CHANGING = "changing"
    ENDED = "ended"


@dataclass(slots=True)
class Walk:
    """A grant on its way through the files of a share. It is stored, so add fields, and never rename one.

    Attributes:
        directory: See `Share.directory`.
        revision: Of the change of the share's lists.
        losers: They are disconnected at the end.
        node, claim, confirmed_s: The node that runs it, a token of that run, and its last sign of life.
            Before the first claim, that is its commit.
        takeovers: How often a node has taken it from one that was only silent.
        visited: The files of this stage so far.
        error: Why it has failed, or why it waits.
        is_superseded: A later command concerns the same account and directory.
    """

    id: str
    grant: Grant
    directory: str
    goals: tuple[Goal, ...] = ()
    losers: list[Loser] = field(default_factory=list)
    revision: int = 0
    stage: Stage = Stage.CHECKING
    node: int | None = None
    claim: str = ""
    confirmed_s: float = 0.0
    takeovers: int = 0
    visited: int = 0
    census: Census = field(default_factory=Census)
    tally: Tally = field(default_factory=Tally)
    side_effects: list[tuple[Effect, Paths]] = field(default_factory=list)
    misses: list[tuple[Miss, Paths]] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    error: str = ""
    is_superseded: bool = False

    @property
    def has_failed(self) -> bool:
        return self.stage is Stage.ENDED and bool(self.error) and not self.is_superseded

    @property
    def fraction_done(self) -> float:
        """How much of the second stage is done, from 0 to 1."""
        return 0.0 if self.stage is Stage.CHECKING else min(1.0, self.visited / max(1, self.census.files))

    @property
    def progress(self) -> str:
        if self.stage is Stage.CHECKING:
            return f"{self.visited:,} files are checked"
        if self.visited > self.census.files:
            return "looking for files that were moved meanwhile"
        return f"{self.visited:,} of {self.census.files:,} files are done"


@dataclass(frozen=True, slots=True)
class WalkState:
    """A walk, and the one of its directory whose turn it is."""

    own: Walk
    first: Walk


@dataclass(frozen=True, slots=True)
class Row:
    """The effective access of one user to one file, by one route."""

    user: str
    path: str
    protocol: str
    client: str
    read: Decision
    write: Decision
    delete: Decision


@dataclass(slots=True)
class Rows:
    share: str
    rows: list[Row] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
