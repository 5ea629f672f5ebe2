# SPDX-License-Identifier: GPL-3.0-or-later
"""Starts programs of the package as copies of a Python that has their libraries loaded.

Loading takes most of a command's time. Each command still has its own process, environment and exit, and
imports the modules of `ctdbpy.cli` itself.
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import runpy
import select
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from ctdbpy import syscalls
from ctdbpy.store.workers.pdeathsig import die_with_parent

LIBRARIES = (
    "click",
    "ctdbpy.admin.commands.table",
    "ctdbpy.config.validation.service_files",
    "ctdbpy.host.script_files",
)


class WarmPython:
    """The process that makes the copies, one at a time. It ends with the process of the tests."""

    def __init__(self, directory: Path) -> None:
        self._outputs = (directory / "stdout", directory / "stderr")
        self._process: subprocess.Popen[str] | None = None

    def run(
        self, module: str, words: Sequence[str], environ: Mapping[str, str], cwd: Path | None, limit_s: float
    ) -> subprocess.CompletedProcess[str]:
        """Do what `python -P -m MODULE WORDS` does. Raises TimeoutExpired."""
        if self._process is None:
            argv = [sys.executable, "-P", __file__, str(os.getpid()), *map(str, self._outputs)]
            self._process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self._process.stdout is not None
        order = {"argv": [module, *words], "environ": environ, "cwd": cwd or Path.cwd(), "limit_s": limit_s}
        try:
            print(json.dumps(order, default=os.fspath), file=self._process.stdin, flush=True)
            code = json.loads(self._process.stdout.readline())
        except BaseException:
            self.close()  # or the next test would get this answer
            raise
        out, errors = (each.read_text() for each in self._outputs)
        if code is None:
            raise subprocess.TimeoutExpired([module, *words], limit_s, out, errors)
        return subprocess.CompletedProcess([module, *words], code, out, errors)

    def close(self) -> None:
        """End the process, and a copy that still runs."""
        process, self._process = self._process, None
        if process is not None:
            with process:
                process.kill()


def _serve(outputs: Sequence[str]) -> None:
    for name in LIBRARIES:
        importlib.import_module(name)
    gc.freeze()
    own = os.getpid()
    while line := sys.stdin.readline():
        order = json.loads(line)
        pid = os.fork()
        if pid == 0:
            die_with_parent(own)
            _be_the_program(order, outputs)
            return
        ended = syscalls.pidfd_open(pid)
        is_in_time = select.select([ended], [], [], order["limit_s"])[0]
        os.close(ended)
        os.kill(pid, signal.SIGKILL)
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        print(json.dumps(code if is_in_time else None), flush=True)


def _be_the_program(order: dict[str, Any], outputs: Sequence[str]) -> None:
    with open(os.devnull) as nothing:
        os.dup2(nothing.fileno(), 0)
    for descriptor, name in enumerate(outputs, start=1):
        # A new file: a child of an earlier command may still write to the old one.
        Path(name).unlink(missing_ok=True)
        with open(name, "ab") as file:
            os.dup2(file.fileno(), descriptor)
    os.chdir(order["cwd"])
    os.environ.clear()
    os.environ.update(order["environ"])
    time.tzset()
    sys.argv = order["argv"]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    die_with_parent(int(sys.argv[1]))
    _serve(sys.argv[2:])
