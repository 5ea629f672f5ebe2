# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs a program's main function in a forked child, which need not load Python and modules again."""

from __future__ import annotations

import os
import select
import signal
import sys
import traceback
from collections.abc import Callable
from typing import NoReturn


def run_forked(main: Callable[[], int], timeout_s: float) -> tuple[bytes, bytes]:
    """Return what `main` writes to standard output and error. This process must have only one thread.

    Raises TimeoutError after it has killed a child that ran for `timeout_s`, and OSError.
    """
    sys.stdout.flush()
    sys.stderr.flush()
    # These files are in memory, so a full disk does not matter.
    with open(os.memfd_create("out"), "rb") as out, open(os.memfd_create("errors"), "rb") as errors:
        pid = os.fork()
        if pid == 0:
            _run_child(main, out.fileno(), errors.fileno())
        try:
            with open(os.pidfd_open(pid), "rb", buffering=0) as pidfd:
                if not select.select([pidfd], [], [], timeout_s)[0]:
                    raise TimeoutError
        finally:
            os.kill(pid, signal.SIGKILL)
            # Do not wait: a process that hangs in a file system does not exit.
            os.waitpid(pid, os.WNOHANG)
        out.seek(0)
        errors.seek(0)
        return out.read(), errors.read()


def _run_child(main: Callable[[], int], out: int, errors: int) -> NoReturn:
    code = 1
    try:
        os.dup2(out, 1)
        os.dup2(errors, 2)
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        sys.stdout = open(1, "w", encoding="utf-8", errors="replace")  # noqa: SIM115
        code = main()
        sys.stdout.flush()
    except Exception:
        traceback.print_exc()
    finally:
        # A normal exit would flush the buffers of the parent's open files a second time.
        os._exit(code)
