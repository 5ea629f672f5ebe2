# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the backups that a node can see, and remembers the directories that backups were made in."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ctdbpy.backup import nightly_backup
from ctdbpy.backup.extraction import read_manifest
from ctdbpy.backup.messages import BackupFile, Catalogue
from ctdbpy.errors import CtdbpyError
from ctdbpy.runtime import typed_json
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, StateFile

#: So many files of a directory are listed, the newest first.
FILES_MAX: Final = 200
_DIRECTORIES_MAX: Final = 16
#: The newest last.
_DIRECTORIES: Final = StateFile("backup-directories", list[str], Lifetime.LASTING)
_NIGHTLY_PREFIX: Final = "nightly-"
_OWN_PREFIXES: Final = (_NIGHTLY_PREFIX, "cluster-", "manual-")


def local_directory(node: Node) -> Path:
    """Where backups lie unless the administrator has chosen a directory. A purge of the package keeps it."""
    return node.default_paths.var / "backups"


def default_directory(node: Node) -> Path:
    """That of the nightly backups, or else the one on the node's own disk."""
    return Path(node.option("CTDB_BACKUP_DIR") or local_directory(node))


def has_key(node: Node) -> bool:
    """Whether this node has a passphrase for the secrets of backups."""
    return os.path.lexists(nightly_backup.key_path(node))


def remember(node: Node, *, directory: str) -> None:
    """Have `read` look into a directory from now on. A full disk is no reason to go without a backup."""
    others = [each for each in _DIRECTORIES.read(node) or () if each != directory]
    _DIRECTORIES.try_write(node, [*others, directory][-_DIRECTORIES_MAX:])


def read(node: Node) -> object:
    """The action: returns a `Catalogue`, for JSON."""
    catalogue = Catalogue(str(default_directory(node)), has_key(node))
    try:
        if node.option("CTDB_BACKUP_DIR"):
            options = nightly_backup.read_options(node)
            catalogue.nightly_time, catalogue.keep = f"{options.time:%H:%M}", options.keep
            catalogue.nightly_has_secrets = options.key_file is not None
    except CtdbpyError as error:
        catalogue.warnings.append(str(error))
    directories = [catalogue.directory, str(local_directory(node)), *(_DIRECTORIES.read(node) or ())]
    for directory in dict.fromkeys(map(os.path.realpath, directories)):
        try:
            catalogue.files.extend(_backups_in(Path(directory), catalogue.warnings))
        except FileNotFoundError:
            continue  # Another node has this directory on its own disk.
        except OSError as error:
            catalogue.warnings.append(f"cannot read '{directory}': {error.strerror}")
    return typed_json.encode(catalogue)


def _backups_in(directory: Path, warnings: list[str]) -> Iterator[BackupFile]:
    archives = _archives_in(directory)
    if len(archives) > FILES_MAX:
        warnings.append(f"only the newest {FILES_MAX} of {len(archives)} files in '{directory}' are listed")
    for path, status in archives[:FILES_MAX]:
        try:
            manifest = read_manifest(path)
        except CtdbpyError:
            # The error may quote the file's content.
            if path.name.startswith(_OWN_PREFIXES) and path.exists():
                warnings.append(f"'{path}' is damaged, or is a backup of a later release")
            continue
        yield BackupFile(
            path=str(path),
            made=manifest.made,
            size_bytes=status.st_size,
            has_secrets=manifest.sealed is not None,
            is_complete=not manifest.missing,
            is_nightly=path.name.startswith(_NIGHTLY_PREFIX),
        )


def _archives_in(directory: Path) -> list[tuple[Path, os.stat_result]]:
    """The plain files that may be backups, the newest first."""
    found = []
    for path in directory.iterdir():
        if not path.name.endswith((".tar.gz", ".tgz")):
            continue
        try:
            status = path.lstat()
        except FileNotFoundError:
            continue  # Another node has pruned it.
        if stat.S_ISREG(status.st_mode):
            found.append((path, status))
    return sorted(found, key=lambda each: -each[1].st_mtime)
