# SPDX-License-Identifier: GPL-3.0-or-later
"""Ends the processes that have one of our lock files open, as `fuser --kill` does."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.waiting import attempts

_POLL_INTERVAL_S: Final = 0.1
_KILL_TIMEOUT_S: Final = 5.0


def end_users(path: Path, *, grace_s: float) -> None:
    """Give them this time to exit, and then kill them. One that hangs in the kernel runs no more code."""
    _wait_unused(path, grace_s)
    for pid in _users(path):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    _wait_unused(path, _KILL_TIMEOUT_S)


def _wait_unused(path: Path, timeout_s: float) -> None:
    for _ in attempts(_POLL_INTERVAL_S, timeout_s):
        if not _users(path):
            return


def _users(path: Path) -> list[int]:
    name = os.path.realpath(path)
    return [int(each) for each in os.listdir("/proc") if each.isdigit() and _has_open(each, name)]


def _has_open(pid: str, name: str) -> bool:
    with suppress(OSError):  # The process has exited.
        for descriptor in Path("/proc", pid, "fd").iterdir():
            # The name comes first: `stat` of another file may hang. A container may have the same name.
            with suppress(OSError):
                if os.readlink(descriptor) == name and descriptor.samefile(name):
                    return True
    return False
