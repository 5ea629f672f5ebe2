# SPDX-License-Identifier: GPL-3.0-or-later
"""Puts the daemon into the background, as `ctdbd` does without `--interactive`.

The parent exits once the daemon listens. If the daemon cannot start, the parent exits with the daemon's exit
code, and the error appears on the terminal.
"""

from __future__ import annotations

import os
import sys
from typing import Final

from ctdbpy.host.logging.streams import open_closed_streams

_READY: Final = b"1"


class Daemonizer:
    """Forks on construction. Only the child returns; the parent waits for `notify_started`."""

    def __init__(self) -> None:
        """Fork. Call this before threads, locks and sockets exist."""
        open_closed_streams()
        read_fd, self._ready_fd = os.pipe()
        child = os.fork()
        if child:
            os.close(self._ready_fd)
            if os.read(read_fd, 1) == _READY:
                os._exit(0)
            _pid, status = os.waitpid(child, 0)
            code = os.waitstatus_to_exitcode(status)
            os._exit(code if code >= 0 else 128 - code)
        os.close(read_fd)
        os.setsid()

    def notify_started(self) -> None:
        """Let the parent exit, and detach from the terminal."""
        sys.stdout.flush()
        sys.stderr.flush()
        devnull = os.open(os.devnull, os.O_RDWR)
        for descriptor in (0, 1, 2):
            os.dup2(devnull, descriptor)
        os.close(devnull)
        os.write(self._ready_fd, _READY)
        os.close(self._ready_fd)
