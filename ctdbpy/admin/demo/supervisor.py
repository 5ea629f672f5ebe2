# SPDX-License-Identifier: GPL-3.0-or-later
"""The parent of the demo's daemons. It cleans up after the demo, also if that is killed.

It makes a directory below its argument, and prints its name or the error. Then it reads lines:

    start NAME    start the daemon of that subdirectory, and print its pid
    keep          outlive the demo

At the end of its input, or at SIGTERM, it kills all processes below it and removes the directory.
"""

from __future__ import annotations

import ctypes
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

import psutil

from ctdbpy.store.workers.pdeathsig import die_with_parent
from ctdbpy.waiting import attempts

PREFIX: Final = "ctdbpy-demo-"
#: In a node's directory.
LOG_FILE: Final = "log"
_PR_SET_CHILD_SUBREAPER: Final = 36
_EXIT_TIMEOUT_S: Final = 30.0


def main() -> None:
    """Serve the demo's requests, and clean up."""
    # The helpers of a killed daemon become children of this process, and the kernel reaps them.
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, lambda _number, _frame: sys.exit())
    try:
        directory = Path(tempfile.mkdtemp(prefix=PREFIX, dir=sys.argv[1]))
    except OSError as error:
        print(error.strerror)
        return
    try:
        print(directory.name, flush=True)
        _serve(directory)
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        _kill_descendants()
        shutil.rmtree(directory, ignore_errors=True)


def _serve(directory: Path) -> None:
    for line in sys.stdin:
        match line.split():
            case ["start", name]:
                print(_start_daemon(directory / name), flush=True)
            case _:
                assert line == "keep\n", line
                signal.pause()


def _start_daemon(base: Path) -> int:
    supervisor_pid = os.getpid()

    def prepare_child() -> None:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        die_with_parent(supervisor_pid)

    with (base / LOG_FILE).open("ab") as log:
        daemon = subprocess.Popen(
            [sys.executable, "-P", "-m", "ctdbpy.daemon", "--interactive"],
            env={**os.environ, "CTDB_TEST_MODE": "1", "CTDB_BASE": str(base)},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            preexec_fn=prepare_child,
        )
    return daemon.pid


def _kill_descendants() -> None:
    for _ in attempts(0.02, _EXIT_TIMEOUT_S):
        descendants = psutil.Process().children(recursive=True)
        if not descendants:
            return
        for process in descendants:
            with suppress(psutil.NoSuchProcess):
                process.kill()


if __name__ == "__main__":
    main()
