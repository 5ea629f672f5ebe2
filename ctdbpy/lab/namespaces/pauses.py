# SPDX-License-Identifier: GPL-3.0-or-later
"""Pauses all processes of a host, as a hypervisor does: they get no signal, and cannot tell afterwards.

SIGSTOP and SIGCONT would not do. The daemon's helpers pause servers with these signals, and the lab must not
undo that. So a child of the switch traces each thread of the host (ptrace), and holds it. When that child
ends, the kernel lets all threads go at once, and those that were stopped before stay stopped.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.namespaces import kernel
from ctdbpy.lab.waiting import read_to_end

_TIMEOUT_S: Final = 15.0


class Pause:
    """The pause of the host whose process 1 is `init`. Raises `LabError` if the host cannot be paused."""

    def __init__(self, init: int) -> None:
        report_read, report_write = os.pipe()
        self._tracer = os.fork()
        if self._tracer == 0:
            try:
                # A caller of the switch waits until all copies of its connection are closed.
                os.closerange(3, report_write)
                os.closerange(report_write + 1, os.sysconf("SC_OPEN_MAX"))
                signal.set_wakeup_fd(-1)
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                _hold_threads(init)
                os.write(report_write, b"ok")
                os.close(report_write)
                while True:
                    signal.pause()
            except (LabError, OSError) as error:
                os.write(report_write, str(error).encode())
            finally:
                os._exit(1)
        os.close(report_write)
        report = read_to_end(report_read, timeout_s=_TIMEOUT_S)
        if report != "ok":
            self.end()
            raise LabError(f"cannot pause the host: {report or f'some threads run for {_TIMEOUT_S:g} s'}")

    def end(self) -> None:
        """Let the host run again."""
        os.kill(self._tracer, signal.SIGKILL)
        os.waitpid(self._tracer, 0)


def processes(init: int) -> list[int]:
    """Return the processes of the host with this process 1."""
    space = os.readlink(f"/proc/{init}/ns/pid")
    found = []
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):  # The process has just exited.
            if os.readlink(f"/proc/{name}/ns/pid") == space:
                found.append(int(name))
    return found


def _hold_threads(init: int) -> None:
    """Return when no thread of the host can run its own code. Until then, they may start new ones."""
    held: set[int] = set()
    while True:
        # A held thread that sleeps in the kernel stops before it returns to its own code. It may sleep until
        # the pause ends: in vfork for a paused child, or in its exit for a paused FUSE process.
        running = [
            thread
            for thread, state in _threads(init)
            if state not in "tZX" and (state == "R" or thread not in held)
        ]
        if not running:
            return
        held.update(thread for thread in running if thread not in held and kernel.hold_thread(thread))
        time.sleep(0.001)


def _threads(init: int) -> Iterator[tuple[int, str]]:
    """Yield each thread of a host with its state letter."""
    for pid in processes(init):
        with suppress(OSError):
            for thread in os.listdir(f"/proc/{pid}/task"):
                with suppress(OSError):
                    stat = Path(f"/proc/{pid}/task/{thread}/stat").read_text("ascii", "replace")
                    yield int(thread), stat.rpartition(")")[2].split()[0]
