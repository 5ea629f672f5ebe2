# SPDX-License-Identifier: GPL-3.0-or-later
"""The previous cluster file during an unconfirmed change. It is on disk, so that it survives a reboot.

The copy is next to the cluster file, and its name contains the digest of the unconfirmed file. So a file that
was edited since is not replaced, and a rollback is a rename, which works on a full disk. The copy is empty if
the node used upstream's files. The daemon that created it holds a lock on it.

Nodes may share one cluster file, by links to the cluster file system. Then they also share the copy: the
first node that confirms or rolls back does so for all.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final

from ctdbpy.host.files.atomic import rename_durably, replace_file, sync

#: Suffix of a file that was rolled back. It may be the only copy of an administrator's edit.
REJECTED_SUFFIX: Final = ".rejected"
_COPY_INFIX: Final = ".before-"


class RollbackFile:
    """The content that a rollback restores. All methods raise OSError."""

    def __init__(self, cluster: Path, text: str) -> None:
        self._path = Path(os.path.realpath(cluster))
        self._content = text.encode()
        self._locked: list[BinaryIO] = []
        self._is_replaced = False

    def save(self, new_content: bytes, mode: int) -> None:
        """Write the copy. Call this before the cluster file is replaced with `new_content`."""
        copy = _copy_for(self._path, new_content)
        if read_if_exists(copy) != self._content:
            replace_file(copy, self._content, mode)
        self._locked.append(copy.open("rb"))
        fcntl.flock(self._locked[-1], fcntl.LOCK_SH | fcntl.LOCK_NB)
        self._is_replaced = new_content != self._content

    def restore(self) -> bool:
        """Roll back. Returns False if no file was stored, or if it has been changed since."""
        try:
            with suppress(FileNotFoundError):  # A node that shares the file has just renamed the copy.
                _restore(self._path)
            return self._is_replaced and read_if_exists(self._path) == (self._content or None)
        finally:
            self.discard()

    def discard(self) -> None:
        """Delete the copy, and keep the current cluster file."""
        locked, self._locked = self._locked, []
        for file in locked:
            with file:
                Path(file.name).unlink(missing_ok=True)
        if locked:
            sync(self._path.parent)


def restore_at_start(cluster: Path) -> list[str]:
    """Roll back a change that was unconfirmed when the daemon exited. Returns warnings for the log."""
    path = Path(os.path.realpath(cluster))
    copies = list(path.parent.glob(f"{path.name}{_COPY_INFIX}*"))
    try:
        if not copies or any(map(_is_locked, copies)):
            return []
        is_restored = _restore(path)
        for copy in copies:
            copy.unlink(missing_ok=True)
    except OSError as error:
        return [f"cannot roll back the last change of '{path}', which was not confirmed: {error}"]
    text = f"the last change of '{path}' was rolled back: the daemon ended before it was confirmed"
    return [text] if is_restored else []


def is_unconfirmed(cluster: Path) -> bool:
    """Whether the cluster file may still be rolled back. False if it cannot be read."""
    path = Path(os.path.realpath(cluster))
    try:
        return _copy_for(path, path.read_bytes()).exists()
    except OSError:
        return False


def read_if_exists(path: Path) -> bytes | None:
    """The content of a file, or None without one. Raises OSError."""
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None


def _restore(path: Path) -> bool:
    if not path.exists():
        return False
    data = path.read_bytes()
    copy = _copy_for(path, data)
    if not copy.exists() or copy.read_bytes() == data:
        return False
    with suppress(OSError):
        replace_file(path.with_name(path.name + REJECTED_SUFFIX), data, path.stat().st_mode & 0o7777)
    if copy.stat().st_size:
        rename_durably(copy, path)
    else:
        path.unlink()
    return True


def _copy_for(path: Path, data: bytes) -> Path:
    return path.with_name(f"{path.name}{_COPY_INFIX}{hashlib.sha256(data).hexdigest()[:12]}")


def _is_locked(copy: Path) -> bool:
    with copy.open("r+b") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False
