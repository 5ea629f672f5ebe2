# SPDX-License-Identifier: GPL-3.0-or-later
"""The manifest of a cluster backup: what the backup contains, with sizes and checksums.

A backup is a tar archive, compressed with gzip. `manifest.json` comes first, then exactly the members that it
names, in that order. Files of nodes are plain members. Databases have the format of `ctdb backupdb`. All
secrets are in one encrypted member, which is an archive of the same format.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final, Self

from ctdbpy.errors import ClientError
from ctdbpy.wire.names import why_not_file

NAME: Final = "manifest.json"
FORMAT: Final = "ctdbpy cluster backup"
VERSION: Final = 1
#: A valid manifest is smaller: each file takes about 400 bytes.
MANIFEST_BYTES_MAX: Final = 64 << 20
#: Maximum size of one file. Larger files are data, not configuration.
FILE_BYTES_MAX: Final = 64 << 20

#: Maximum size of all files: when a host is restored, they are all in memory.
FILES_BYTES_MAX: Final = 1 << 30

#: Paths that belong to packages or the kernel. Backups neither read nor write them.
_FOREIGN: Final = re.compile(
    r"/(?:usr(?!/local/)|bin|sbin|lib\w*|boot|dev|proc|sys|run|tmp|var/(?:run|tmp|log|cache|lib/ctdb))(?:/|$)"
)
_SHA256: Final = re.compile("[0-9a-f]{64}")
#: Only permission bits: a backup must not be able to set the set-user-ID bit.
_MODE_MAX: Final = 0o777


class Damaged(ClientError):
    """The file is not a cluster backup, is incomplete, or has changed since it was written."""


@dataclass(frozen=True, slots=True)
class Member:
    """One file in the archive."""

    name: str
    size: int
    sha256: str


@dataclass(frozen=True, slots=True)
class BackedNode:
    """A node. persistent: directory of its persistent databases. nodes: path of the file that lists nodes."""

    number: int
    address: str
    name: str
    persistent: str
    nodes: str


@dataclass(frozen=True, slots=True)
class BackedDatabase:
    """A database. `flags` are the protocol's `DbFlag`."""

    name: str
    flags: int
    records: int
    member: Member


@dataclass(frozen=True, slots=True)
class BackedFile:
    """A file, or a link to `target`, of the nodes with these numbers.

    mount: Mount point of its file system if that may be shared with other hosts, else "".
    """

    path: str
    nodes: tuple[int, ...]
    mode: int
    owner: str
    group: str
    member: Member | None
    target: str = ""
    mount: str = ""
    is_secret: bool = False


@dataclass(frozen=True, slots=True)
class Manifest:
    """The content of `manifest.json`. missing: what could not be backed up, with the reasons."""

    made: str
    program: str
    nodes: tuple[BackedNode, ...]
    databases: tuple[BackedDatabase, ...] = ()
    files: tuple[BackedFile, ...] = ()
    missing: tuple[str, ...] = ()
    sealed: Member | None = None

    def members(self) -> Iterator[Member]:
        """The members that follow the manifest, in order."""
        yield from (each.member for each in self.databases)
        yield from (each.member for each in self.files if each.member is not None)
        if self.sealed is not None:
            yield self.sealed

    def encode(self) -> bytes:
        """The manifest as JSON."""
        head = {"format": FORMAT, "version": VERSION}
        return json.dumps({**head, **asdict(self)}, indent=1).encode() + b"\n"

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Parse the JSON text. Raises DamagedBackup, even if a later release made the backup."""
        try:
            found = _Row(json.loads(data))
            is_ours = found.text("format") == FORMAT
            version = found.number("version")
        except (ValueError, RecursionError, Damaged):
            is_ours, version = False, 0
        if not is_ours:
            raise Damaged("it is not a backup of a cluster")
        if version != VERSION:
            raise Damaged(
                f"its format is version {version}, this release reads {VERSION}; use the release that made it"
            )
        manifest = cls(
            made=found.text("made"),
            program=found.text("program"),
            nodes=tuple(_node(row) for row in found.rows("nodes")),
            databases=tuple(_database(row) for row in found.rows("databases")),
            files=tuple(_file(row) for row in found.rows("files")),
            missing=tuple(map(str, found.values("missing"))),
            sealed=_member(found.row("sealed")),
        )
        numbers = [node.number for node in manifest.nodes]
        if not numbers or len(set(numbers)) != len(numbers):
            raise Damaged("its manifest is damaged: it has no nodes, or one of them twice")
        names = [each.name for each in manifest.members()]
        if len(set(names)) != len(names):
            raise Damaged("two of its members have the same name")
        if sum(each.member.size for each in manifest.files if each.member) > FILES_BYTES_MAX:
            raise Damaged(f"its files have more than {FILES_BYTES_MAX >> 20} MiB")
        return manifest


def is_foreign(path: str) -> bool:
    """True if a path belongs to packages, the kernel or the daemon's own state."""
    return _FOREIGN.match(path) is not None


# -- checked reading --------------------------------------------------------------------------------


class _Row:
    """A JSON object. Its methods raise DamagedBackup if a value does not have the expected type."""

    def __init__(self, value: object) -> None:
        if not isinstance(value, dict):
            raise Damaged("its manifest is damaged")
        self._value: Mapping[str, Any] = value

    def text(self, name: str) -> str:
        return str(self._get(name, str))

    def number(self, name: str) -> int:
        found: int = self._get(name, int)
        if found < 0 or isinstance(found, bool):
            raise Damaged(f"its manifest is damaged: '{name}' is {found}")
        return found

    def truth(self, name: str) -> bool:
        return bool(self._get(name, bool))

    def values(self, name: str) -> Sequence[Any]:
        found: Sequence[Any] = self._get(name, list)
        return found

    def rows(self, name: str) -> Iterator[_Row]:
        return map(_Row, self.values(name))

    def row(self, name: str) -> _Row | None:
        value = self._value.get(name)
        return None if value is None else _Row(value)

    def _get(self, name: str, kind: type) -> Any:
        value = self._value.get(name)
        if not isinstance(value, kind):
            raise Damaged(f"its manifest is damaged: '{name}' is missing or has the wrong type")
        return value


def _member(row: _Row | None) -> Member | None:
    if row is None:
        return None
    member = Member(row.text("name"), row.number("size"), row.text("sha256"))
    if _SHA256.fullmatch(member.sha256) is None or not member.name or member.name == NAME:
        raise Damaged(f"its manifest is damaged: '{member.name}' cannot be a member")
    return member


def _node(row: _Row) -> BackedNode:
    return BackedNode(
        row.number("number"),
        row.text("address"),
        row.text("name"),
        _path(row.text("persistent")),
        row.text("nodes"),
    )


def _database(row: _Row) -> BackedDatabase:
    name, member = row.text("name"), _member(row.row("member"))
    if member is None or not name.endswith(".tdb") or why_not_file(name):
        raise Damaged(f"its manifest is damaged: '{name}' cannot be a database")
    return BackedDatabase(name, row.number("flags"), row.number("records"), member)


def _file(row: _Row) -> BackedFile:
    path, member, target = _path(row.text("path")), _member(row.row("member")), row.text("target")
    if is_foreign(path):
        raise Damaged(f"it would write '{path}', which does not belong to a cluster's configuration")
    if (member is None) != bool(target) or "\0" in target:
        raise Damaged(f"its manifest is damaged: '{path}' is neither a file nor a link")
    if member is not None and member.size > FILE_BYTES_MAX:
        raise Damaged(f"its manifest is damaged: '{path}' has {member.size} bytes")
    numbers = tuple(each for each in row.values("nodes") if isinstance(each, int))
    return BackedFile(
        path,
        numbers,
        row.number("mode") & _MODE_MAX,
        row.text("owner"),
        row.text("group"),
        member,
        target,
        row.text("mount"),
        row.truth("is_secret"),
    )


def _path(path: str) -> str:
    """Check that a path is absolute and has no `..`. Raises DamagedBackup."""
    if not path.startswith("/") or path.startswith("//") or os.path.normpath(path) != path or "\0" in path:
        raise Damaged(f"it would write '{path}', which is not an absolute path without '..'")
    return path
