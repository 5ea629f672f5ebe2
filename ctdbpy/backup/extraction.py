# SPDX-License-Identifier: GPL-3.0-or-later
"""Read, verify and unpack a cluster backup. Each error is one line."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from ctdbpy.backup.archive import ArchiveReader, Readable, unpack
from ctdbpy.backup.collection import HostFile
from ctdbpy.backup.creation import NodePart, to_host_file
from ctdbpy.backup.encryption import decrypt
from ctdbpy.backup.manifest import DamagedBackup, DatabaseEntry, Manifest
from ctdbpy.client.backups import read_backup
from ctdbpy.errors import ClientError


@dataclass(frozen=True, slots=True)
class UnpackedBackup:
    """The contents of a backup. databases: each with its file in the format of `ctdb backupdb`."""

    manifest: Manifest
    parts: tuple[NodePart, ...]
    databases: tuple[tuple[DatabaseEntry, Path], ...]


def read_manifest(path: Path) -> Manifest:
    """Read only the manifest of a backup. Raises ClientError."""
    with _open_backup(path) as file:
        return ArchiveReader(file).manifest


def verify(path: Path, key: bytes) -> Manifest:
    """Read and check a whole backup, with a key also its secrets. Raises ClientError if it is damaged."""
    with _open_backup(path) as file:
        archive = ArchiveReader(file)
        _require_secrets(archive.manifest, key)
        for member, content in archive.members():
            if key and member == archive.manifest.sealed:
                _verify_secrets(content, key)
    return archive.manifest


def _require_secrets(manifest: Manifest, key: bytes) -> None:
    if key and manifest.sealed is None:
        raise DamagedBackup("it was made without secrets; leave --secrets out")


def _verify_secrets(sealed: Readable, key: bytes) -> None:
    with tempfile.TemporaryFile() as file:
        shutil.copyfileobj(sealed, file)
        file.seek(0)
        with decrypt(key, file) as plain:
            for _member, _content in ArchiveReader(plain).members():
                pass


def unpack_cluster(path: Path, scratch: Path, key: bytes) -> UnpackedBackup:
    """Unpack a backup into a directory that only root can read. With a key, unpack its secrets, too.

    Raises ClientError.
    """
    with _open_backup(path) as file:
        archive = ArchiveReader(file)
        manifest = archive.manifest
        _require_secrets(manifest, key)
        contents = _unpack(archive, scratch / "plain")
        files, stored = _load_contents(manifest, contents)
        if key and manifest.sealed is not None:
            with contents[manifest.sealed.name].open("rb") as sealed, decrypt(key, sealed) as plain:
                secrets = ArchiveReader(plain)
                contents = _unpack(secrets, scratch / "secrets")
            secret_files, secret_databases = _load_contents(secrets.manifest, contents)
            files, stored = files + secret_files, stored + secret_databases
    parts = tuple(
        NodePart(node, tuple(each for numbers, each in files if node.number in numbers))
        for node in manifest.nodes
    )
    return UnpackedBackup(manifest, parts, tuple(stored))


def _load_contents(
    manifest: Manifest, contents: dict[str, Path]
) -> tuple[list[tuple[tuple[int, ...], HostFile]], list[tuple[DatabaseEntry, Path]]]:
    """Files with the numbers of their nodes, and databases with their unpacked files."""
    files = [
        (each.nodes, to_host_file(each, contents[each.member.name].read_bytes() if each.member else b""))
        for each in manifest.files
    ]
    return files, [(each, contents[each.member.name]) for each in manifest.databases]


def _unpack(archive: ArchiveReader, directory: Path) -> dict[str, Path]:
    directory.mkdir(mode=0o700)
    return unpack(archive, directory)


@contextmanager
def _open_backup(path: Path) -> Iterator[IO[bytes]]:
    try:
        with path.open("rb") as file:
            yield file
    except DamagedBackup as error:
        raise ClientError(f"cannot use backup '{path}': {_single_database_hint(path) or error}") from error
    except OSError as error:
        raise ClientError(f"cannot use backup '{path}': {error.strerror or error}") from error


def _single_database_hint(path: Path) -> str:
    """A hint if the file is a backup of one database; empty if it is not."""
    try:
        name = read_backup(str(path)).name
    except (ClientError, OSError):
        return ""
    return f"it has database '{name}' alone; use `ctdbctl db restore`"
