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
_SYSTEM_PATH: Final = re.compile(
    r"/(?:usr(?!/local/)|bin|sbin|lib\w*|boot|dev|proc|sys|run|tmp|var/(?:run|tmp|log|cache|lib/ctdb))(?:/|$)"
)
_SHA256: Final = re.compile("[0-9a-f]{64}")
#: Only permission bits: a backup must not be able to set the set-user-ID bit.
_MODE_MAX: Final = 0o777


class DamagedBackup(ClientError):
    """The file is not a cluster backup, is incomplete, or has changed since it was written."""


@dataclass(frozen=True, slots=True)
class ArchiveMember:
    """One file in the archive."""

    name: str
    size: int
    sha256: str


@dataclass(frozen=True, slots=True)
class NodeEntry:
    """A node. persistent: directory of its persistent databases. nodes: path of the file that lists nodes."""

    number: int
    address: str
    name: str
    persistent: str
    nodes: str


@dataclass(frozen=True, slots=True)
class DatabaseEntry:
    """A database. `flags` are the protocol's `DbFlag`."""

    name: str
    flags: int
    records: int
    member: ArchiveMember


@dataclass(frozen=True, slots=True)
class FileEntry:
    """A file, or a link to `target`, of the nodes with these numbers.

    mount: Mount point of its file system if that may be shared with other hosts, else "".
    """

    path: str
    nodes: tuple[int, ...]
    mode: int
    owner: str
    group: str
    member: ArchiveMember | None
    target: str = ""
    mount: str = ""
    is_secret: bool = False


@dataclass(frozen=True, slots=True)
class Manifest:
    """The content of `manifest.json`. missing: what could not be backed up, with the reasons."""

    made: str
    program: str
    nodes: tuple[NodeEntry, ...]
    databases: tuple[DatabaseEntry, ...] = ()
    files: tuple[FileEntry, ...] = ()
    missing: tuple[str, ...] = ()
    sealed: ArchiveMember | None = None

    @property
    def summary(self) -> str:
        """What the backup has, for a sentence."""
        files = len({each.path for each in self.files})
        secrets = "with" if self.sealed is not None else "without"
        return (
            f"{len(self.databases)} databases and {files} files of {len(self.nodes)} nodes, {secrets} secrets"
        )

    def members(self) -> Iterator[ArchiveMember]:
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
            found = _JsonObject(json.loads(data))
            is_ours = found.text("format") == FORMAT
            version = found.number("version")
        except (ValueError, RecursionError, DamagedBackup):
            is_ours, version = False, 0
        if not is_ours:
            raise DamagedBackup("it is not a backup of a cluster")
        if version != VERSION:
            raise DamagedBackup(
                f"its format is version {version}, this release reads {VERSION}; use the release that made it"
            )
        manifest = cls(
            made=found.text("made"),
            program=found.text("program"),
            nodes=tuple(_parse_node(entry) for entry in found.children("nodes")),
            databases=tuple(_parse_database(entry) for entry in found.children("databases")),
            files=tuple(_parse_file(entry) for entry in found.children("files")),
            missing=tuple(map(str, found.values("missing"))),
            sealed=_parse_member(found.child("sealed")),
        )
        numbers = [node.number for node in manifest.nodes]
        if not numbers or len(set(numbers)) != len(numbers):
            raise DamagedBackup("its manifest is damaged: it has no nodes, or one of them twice")
        names = [each.name for each in manifest.members()]
        if len(set(names)) != len(names):
            raise DamagedBackup("two of its members have the same name")
        if sum(each.member.size for each in manifest.files if each.member) > FILES_BYTES_MAX:
            raise DamagedBackup(f"its files have more than {FILES_BYTES_MAX >> 20} MiB")
        return manifest


def is_system_path(path: str) -> bool:
    """True if a path belongs to packages, the kernel or the daemon's own state."""
    return _SYSTEM_PATH.match(path) is not None


# -- checked reading --------------------------------------------------------------------------------


class _JsonObject:
    """A JSON object. Its methods raise DamagedBackup if a value does not have the expected type."""

    def __init__(self, value: object) -> None:
        if not isinstance(value, dict):
            raise DamagedBackup("its manifest is damaged")
        self._value: Mapping[str, Any] = value

    def text(self, name: str) -> str:
        return str(self._get(name, str))

    def number(self, name: str) -> int:
        found: int = self._get(name, int)
        if found < 0 or isinstance(found, bool):
            raise DamagedBackup(f"its manifest is damaged: '{name}' is {found}")
        return found

    def boolean(self, name: str) -> bool:
        return bool(self._get(name, bool))

    def values(self, name: str) -> Sequence[Any]:
        found: Sequence[Any] = self._get(name, list)
        return found

    def children(self, name: str) -> Iterator[_JsonObject]:
        return map(_JsonObject, self.values(name))

    def child(self, name: str) -> _JsonObject | None:
        value = self._value.get(name)
        return None if value is None else _JsonObject(value)

    def _get(self, name: str, kind: type) -> Any:
        value = self._value.get(name)
        if not isinstance(value, kind):
            raise DamagedBackup(f"its manifest is damaged: '{name}' is missing or has the wrong type")
        return value


def _parse_member(entry: _JsonObject | None) -> ArchiveMember | None:
    if entry is None:
        return None
    member = ArchiveMember(entry.text("name"), entry.number("size"), entry.text("sha256"))
    if _SHA256.fullmatch(member.sha256) is None or not member.name or member.name == NAME:
        raise DamagedBackup(f"its manifest is damaged: '{member.name}' cannot be a member")
    return member


def _parse_node(entry: _JsonObject) -> NodeEntry:
    return NodeEntry(
        entry.number("number"),
        entry.text("address"),
        entry.text("name"),
        _check_path(entry.text("persistent")),
        entry.text("nodes"),
    )


def _parse_database(entry: _JsonObject) -> DatabaseEntry:
    name, member = entry.text("name"), _parse_member(entry.child("member"))
    if member is None or not name.endswith(".tdb") or why_not_file(name):
        raise DamagedBackup(f"its manifest is damaged: '{name}' cannot be a database")
    return DatabaseEntry(name, entry.number("flags"), entry.number("records"), member)


def _parse_file(entry: _JsonObject) -> FileEntry:
    path, member, target = (
        _check_path(entry.text("path")),
        _parse_member(entry.child("member")),
        entry.text("target"),
    )
    if is_system_path(path):
        raise DamagedBackup(f"it would write '{path}', which does not belong to a cluster's configuration")
    if (member is None) != bool(target) or "\0" in target:
        raise DamagedBackup(f"its manifest is damaged: '{path}' is neither a file nor a link")
    if member is not None and member.size > FILE_BYTES_MAX:
        raise DamagedBackup(f"its manifest is damaged: '{path}' has {member.size} bytes")
    numbers = tuple(each for each in entry.values("nodes") if isinstance(each, int))
    return FileEntry(
        path,
        numbers,
        entry.number("mode") & _MODE_MAX,
        entry.text("owner"),
        entry.text("group"),
        member,
        target,
        entry.text("mount"),
        entry.boolean("is_secret"),
    )


def _check_path(path: str) -> str:
    """Check that a path is absolute and has no `..`. Raises DamagedBackup."""
    if not path.startswith("/") or path.startswith("//") or os.path.normpath(path) != path or "\0" in path:
        raise DamagedBackup(f"it would write '{path}', which is not an absolute path without '..'")
    return path
