# SPDX-License-Identifier: GPL-3.0-or-later
"""What the nodes tell the commands about backups. The API imports this, but not the code that makes them."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class BackupFile:
    """What a viewer may know of a backup. made: as in its manifest."""

    path: str
    made: str
    size_bytes: int
    has_secrets: bool
    is_complete: bool
    is_nightly: bool


@dataclass(slots=True)
class Catalogue:
    """A node's backups and its options. nightly_time: "" without nightly backups."""

    directory: str
    has_key: bool
    nightly_time: str = ""
    keep: int = 0
    files: list[BackupFile] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    nightly_has_secrets: bool = True


@dataclass(frozen=True, slots=True)
class Attempt:
    """The last backup that was asked of this node. It has ended when it has a path or an error.

    asked_s: by the monotonic clock. process: that of the job, from `identify`. step: what it waits for.
    is_local: the directory is on the same file system as the node's databases.
    """

    id: str
    directory: str
    has_secrets: bool
    is_local: bool
    asked_s: float
    process: str = ""
    step: str = "the node has begun the backup"
    path: str = ""
    summary: str = ""
    missing: tuple[str, ...] = ()
    error: str = ""

    @property
    def has_ended(self) -> bool:
        return bool(self.path or self.error)
