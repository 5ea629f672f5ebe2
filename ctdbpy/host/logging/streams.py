# SPDX-License-Identifier: GPL-3.0-or-later
"""The standard streams of a resident process, which may be closed, full, or without a reader."""

from __future__ import annotations

import os
import select
import sys
from contextlib import suppress
from typing import Final

STDERR: Final = 2


def open_closed_streams() -> None:
    """Give /dev/null to each closed stream. Otherwise a database could get its number, and its lines."""
    while (fd := os.open(os.devnull, os.O_RDWR)) <= STDERR:
        os.set_inheritable(fd, True)
    os.close(fd)
    for number, name in ((1, "stdout"), (STDERR, "stderr")):
        if getattr(sys, name) is None:
            setattr(sys, name, os.fdopen(number, "w", encoding="utf-8", closefd=False))


def print_error(text: str) -> None:
    """Write a line to standard error, as far as that takes it at once. Never raises."""
    poll = select.poll()
    poll.register(STDERR, select.POLLOUT)
    data = f"{text}\n".encode(errors="backslashreplace")
    with suppress(OSError):
        while data and poll.poll(0):
            written = os.write(STDERR, data[: select.PIPE_BUF])
            data = data[written:]
