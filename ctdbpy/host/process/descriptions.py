# SPDX-License-Identifier: GPL-3.0-or-later
"""Descriptions of processes for messages: a pid alone tells an administrator little."""

from __future__ import annotations

import os
from pathlib import Path

COMMAND_CHARACTERS_MAX = 80
#: The login uid that the kernel gives for processes that were not started from a login.
_NO_LOGIN = str(2**32 - 1)


def describe_process(pid: int) -> str:
    """Return `process 123 ('ctdbd -i')`, or what is known. The pid 0 stands for another pid namespace."""
    if pid <= 0:
        return "a process outside this pid namespace"
    try:
        arguments = Path(f"/proc/{pid}/cmdline").read_bytes().rstrip(b"\0").split(b"\0")
    except OSError:
        return f"process {pid}"
    command = b" ".join(arguments).decode(errors="replace")[:COMMAND_CHARACTERS_MAX]
    return f"process {pid} ('{command}')" if command else f"process {pid}"


def describe_client(pid: int) -> str:
    """Return a program's name and login: `ctdbctl, login uid 1000`; "" if the process is gone.

    The login is a number, because its name might come from winbindd, which waits for this daemon.
    """
    try:
        name = _read_word(f"/proc/{pid}/comm")
    except OSError:
        return ""
    try:
        login = _read_word(f"/proc/{pid}/loginuid")
    except OSError:
        return name  # The kernel has no auditing.
    return name if login in ("", _NO_LOGIN) else f"{name}, login uid {login}"


def is_running(pid: int) -> bool:
    """Return whether a process with this pid exists. The pid may have been reused."""
    return pid > 0 and Path(f"/proc/{pid}").exists()


def _read_word(path: str) -> str:
    """With `Path.read_text`, this is a tenth of the daemon's work in Python for an SMB login."""
    fd = os.open(path, os.O_RDONLY)
    try:
        return os.read(fd, 64).decode(errors="replace").strip()
    finally:
        os.close(fd)
