# SPDX-License-Identifier: GPL-3.0-or-later
"""Run commands for event scripts. Timeouts apply even if the command cannot be killed."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from ctdbpy.errors import CheckError, ServiceError

#: How long to wait for a killed command. One that waits for a hung file system never exits.
_KILL_TIMEOUT_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The result of a command. status: as in subprocess. output: its stdout."""

    status: int
    output: str
    stderr: str

    @property
    def last_line(self) -> str:
        """The last line of its output, for a one-line error text."""
        lines = (self.stderr.strip() or self.output.strip()).splitlines()
        return lines[-1].strip() if lines else ""


def run(
    argv: Sequence[str],
    *,
    timeout_s: float | None,
    check: bool = True,
    input: str = "",
    environ: Mapping[str, str] | None = None,
    title: str = "",
) -> CommandResult:
    """Run a command to completion. `environ` is added to the script's own environment.

    title: How errors name the command, if not by `argv`.

    Does not wait for daemons that the command leaves behind, even if they keep its output open. Raises
    CheckError if the program cannot be run, and ServiceError if it takes longer than `timeout_s` (it is then
    killed, and left behind if it does not die), or, with `check`, if it fails.
    """
    title = title or " ".join(argv)
    # Files instead of pipes: a pipe reaches EOF only when the last process that has it open has exited.
    stdin, output, stderr = (os.memfd_create(name) for name in ("given", "output", "complaints"))
    try:
        os.pwrite(stdin, input.encode(), 0)
        try:
            process = subprocess.Popen(
                argv,
                stdin=stdin,
                stdout=output,
                stderr=stderr,
                env=None if environ is None else {**os.environ, **environ},
            )
        except OSError as error:
            raise CheckError(f"cannot run '{argv[0]}': {error.strerror}") from None
        try:
            status = process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            raise ServiceError(f"cannot wait for '{title}': timed out after {timeout_s:g} s") from None
        finally:
            if process.returncode is None:
                _kill(process)
        result = CommandResult(status, _read_text(output), _read_text(stderr))
    finally:
        for file in (stdin, output, stderr):
            os.close(file)
    if check and status != 0:
        outcome = f"exit status {status}" if status > 0 else f"ended by signal {-status}"
        detail = f": {result.last_line}" if result.last_line else ""
        raise ServiceError(f"cannot run '{title}': {outcome}{detail}")
    return result


def spawn_detached(argv: Sequence[str], *, pass_fds: Sequence[int] = ()) -> int:
    """Start a command that outlives the event, and return its pid. No timeout applies to it."""
    try:
        process = subprocess.Popen(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            # The event's process group is killed when the event takes too long or is cancelled.
            start_new_session=True,
            pass_fds=pass_fds,
        )
    except OSError as error:
        raise CheckError(f"cannot run '{argv[0]}': {error.strerror}") from None
    process.returncode = 0  # marks it as exited: Popen would warn at exit that it still runs
    return process.pid


def spawn_event(service: str, event: str, *arguments: str) -> None:
    """Have a detached process handle an event of a service."""
    spawn_detached([sys.executable, "-P", "-m", "ctdbpy.services", service, event, *arguments])


def _kill(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    try:
        process.wait(_KILL_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.returncode = -9  # marks it as exited: it exits when the file system answers again


def _read_text(file: int) -> str:
    size = os.fstat(file).st_size
    return os.pread(file, size, 0).decode(errors="replace")
