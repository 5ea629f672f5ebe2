# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's directories: made if they are missing, refused if other users could tamper with them."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from pathlib import Path

from ctdbpy.errors import HostError
from ctdbpy.host.files.atomic import sync

STATE_MODE = 0o700
RUN_MODE = 0o755
"""For /run/ctdb: all users may list it, and the socket in it has a mode of its own."""


def ensure_directories(paths: Iterable[Path], mode: int = STATE_MODE) -> tuple[str, ...]:
    """Create each missing directory (and its parents, with mode 0755), and check the others.

    Returns a note for each new directory. Raises HostError with a line for each one that cannot be used: it
    is no directory, belongs to another user, others may write to it, or the daemon may not.
    """
    notes: list[str] = []
    problems: list[str] = []
    for path in paths:
        try:
            if _make(path, mode):
                notes.append(f"made the directory '{path}' with mode {mode:04o}")
            problem = _find_problem(path)
        except OSError as error:
            problem = error.strerror
        if problem:
            problems.append(f"cannot use the directory '{path}': {problem}")
    if problems:
        raise HostError("\n".join(problems))
    return tuple(notes)


def _make(path: Path, mode: int) -> bool:
    """Create a directory; returns False if it exists. Uses chmod, because the umask limits mkdir."""
    try:
        path.lstat()
        return False
    except FileNotFoundError:
        pass
    if not path.parent.is_dir():
        _make(path.parent, RUN_MODE)
    try:
        path.mkdir(mode=STATE_MODE)
    except FileExistsError:
        return False
    path.chmod(mode)
    sync(path.parent)
    return True


def _find_problem(path: Path) -> str | None:
    status = path.stat()
    if not stat.S_ISDIR(status.st_mode):
        return "it is not a directory; move it away"
    if status.st_uid not in (0, os.geteuid()):
        return f"it belongs to uid {status.st_uid}; run chown root on it"
    if status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
        return f"others may write to it (mode {stat.S_IMODE(status.st_mode):04o}); run chmod go-w on it"
    if not os.access(path, os.W_OK | os.X_OK, effective_ids=True):
        return "it cannot be written to; is the file system mounted read-only?"
    return None
