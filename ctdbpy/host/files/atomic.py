# SPDX-License-Identifier: GPL-3.0-or-later
"""Replaces files so that they are never incomplete, even after a power failure.

A rename alone does not ensure that: some file systems store the new name before the data, and then the file
is empty. So the data goes to disk first, then the name.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from pathlib import Path


def replace_file(path: Path, data: bytes, mode: int) -> None:
    """Replace a file. Even after a power failure it has its old or its new content. Raises OSError."""
    descriptor, name = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
            os.fchmod(file.fileno(), mode)
        rename_durably(Path(name), path)
    finally:
        Path(name).unlink(missing_ok=True)


def rewrite_file(path: Path, data: bytes) -> None:
    """Like `replace_file`, for an administrator's file: it keeps its owner, mode and ACL."""
    status = path.stat()
    descriptor, name = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        with os.fdopen(descriptor, "wb") as file:
            os.chown(name, status.st_uid, status.st_gid)
            shutil.copystat(path, name)
            file.write(data)
        rename_durably(Path(name), path)
    finally:
        Path(name).unlink(missing_ok=True)


def rename_durably(temporary: Path, path: Path) -> None:
    """Sync a file and rename it within its file system. Raises OSError."""
    sync(temporary)
    temporary.replace(path)
    sync(path.parent)


def sync(path: Path) -> None:
    """Write a file, or the names in a directory, to disk. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
