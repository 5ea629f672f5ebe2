# SPDX-License-Identifier: GPL-3.0-or-later
"""Copies a directory or a file with rsync, and brings the copy up to date. Functions raise ClientError.

rsync skips a file whose size and modification time are those of its copy. But SMB clients set that time, and
two writes can get the same one. No client can set the time of the last status change (ctime). So before each
run of rsync, the copies of all files with a new ctime are deleted.
"""

from __future__ import annotations

import os
import shutil
import stat
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from ctdbpy.errors import ClientError
from ctdbpy.servers.storage.shared_directory import MountedDirectory

#: Some file systems store times in whole seconds, and the kernel's clock for them lags by a tick.
CLOCK_MARGIN_S: Final = 1.1

#: Windows ACLs and streams are extended attributes. Without --fsync, a file that a power failure has cut
#: short could keep its size and its time.
_RSYNC: Final = ("rsync", "--archive", "--acls", "--xattrs", "--numeric-ids", "--fsync", "--info=progress2")
_WHOLE_TREE: Final = ("--hard-links", "--sparse", "--delete")
#: rsync's exit status if files were deleted while it ran.
_VANISHED: Final = 24


@dataclass(frozen=True, slots=True)
class Baseline:
    """What a tree's copy is known to have: each file that has not changed since this time.

    directories: their inode numbers by path. A renamed directory does not change the ctime of its files.
    """

    since_ns: int = 0
    directories: dict[str, int] = field(default_factory=dict)


def discard_outdated(tree: str, copy: str, old: Baseline) -> Baseline:
    """Delete from the copy what has changed in the tree. Returns the baseline for the next `update`."""
    new = Baseline(time.time_ns() - round(CLOCK_MARGIN_S * 1e9))
    has_copy = os.path.lexists(copy)
    with _as_client_error("compare"):
        for path, status in walk(tree):
            if stat.S_ISDIR(status.st_mode):
                new.directories[path] = status.st_ino
                is_outdated = path != tree and old.directories.get(path) != status.st_ino
            else:
                is_outdated = status.st_ctime_ns >= old.since_ns
            if is_outdated and has_copy:
                _delete(Path(copy + path.removeprefix(tree)))
    return new


def update(tree: str, copy: str, lock: int, progress: Callable[[str], None]) -> None:
    """Make the copy equal to the tree.

    lock: a descriptor that rsync inherits. So no other move begins while an orphaned rsync still runs.
    """
    source = f"{tree}/" if os.path.isdir(tree) else tree
    _run_rsync([*_WHOLE_TREE, source, copy], tree, lock, progress)


def create_like(directory: str, copy: str, lock: int) -> None:
    """Create an empty directory with the owner and the permissions of another, or nothing at all."""
    part = f"{os.path.dirname(copy)}/.{os.path.basename(copy)}.part"
    _run_rsync(["--exclude=*", f"{directory}/", part], directory, lock, lambda _text: None)
    with _as_client_error("create"):
        os.rename(part, copy)


def sync(copy: str) -> int:
    """Have the file system store the copy. Returns the time by its clock."""
    with _as_client_error("sync"), tempfile.NamedTemporaryFile(dir=os.path.dirname(copy)) as file:
        MountedDirectory(file.fileno()).sync()
        os.fsync(file)
        return os.fstat(file.fileno()).st_ctime_ns


def find_changed(tree: str, since_ns: int, *, with_directories: bool = True) -> str:
    """A path that has changed since this time, or ""."""
    with _as_client_error("compare"):
        for path, status in walk(tree):
            if status.st_ctime_ns >= since_ns and (with_directories or not stat.S_ISDIR(status.st_mode)):
                return path
    return ""


def walk(tree: str) -> Iterator[tuple[str, os.stat_result]]:
    """All paths, parents first, except those that clients delete meanwhile. Raises OSError."""
    pending = [(tree, os.lstat(tree))]
    while pending:
        path, status = pending.pop()
        yield path, status
        if not stat.S_ISDIR(status.st_mode):
            continue
        with suppress(FileNotFoundError, NotADirectoryError), os.scandir(path) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):
                    pending.append((entry.path, entry.stat(follow_symlinks=False)))


def _delete(path: Path) -> None:
    """Follow no link: where the tree has a directory now, the copy may still have a client's link."""
    with ExitStack() as stack, suppress(FileNotFoundError, NotADirectoryError):
        parent = None
        for part in path.parent.parts:
            parent = os.open(part, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
            stack.callback(os.close, parent)
        if stat.S_ISDIR(os.lstat(path.name, dir_fd=parent).st_mode):
            shutil.rmtree(path.name, dir_fd=parent)
        else:
            os.unlink(path.name, dir_fd=parent)


def _run_rsync(arguments: list[str], source: str, lock: int, progress: Callable[[str], None]) -> None:
    with _as_client_error("run"), tempfile.TemporaryFile("w+", errors="replace") as errors:
        with subprocess.Popen(
            [*_RSYNC, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=errors,
            pass_fds=[lock],
            errors="replace",
        ) as rsync:
            assert rsync.stdout is not None
            try:
                for line in rsync.stdout:
                    for percent in (word for word in line.split() if word.endswith("%")):
                        progress(f"'{source}' is copied ({percent})")
            except BaseException:
                rsync.terminate()  # On SIGTERM it also ends its children, and removes its temporary files.
                raise
        if rsync.returncode not in (0, _VANISHED):
            errors.seek(0)
            reason = errors.readline().strip() or f"rsync has ended with {rsync.returncode}"
            raise ClientError(f"cannot copy '{source}': {reason}")


@contextmanager
def _as_client_error(verb: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ClientError(f"cannot {verb} '{error.filename or 'the copy'}': {error.strerror}") from None
