# SPDX-License-Identifier: GPL-3.0-or-later
"""The one way to run a program, or a function in a child process, and to wait for it.

The timeout holds on a hung file system. A process that waits for one survives SIGKILL, so it is left behind;
`subprocess.run` would wait for it. Input and output are files in memory: a pipe ends only when the last
process that has inherited it has exited, such as a daemon that the program has started.

The daemon's loop must not wait at all, and uses `host.process.children`.
"""

from __future__ import annotations

import os
import select
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import IO, Final, NoReturn

from ctdbpy import syscalls
from ctdbpy.errors import ProgramError, ProgramNotStarted, ProgramTimeout

#: How long to wait for a killed process.
_KILL_TIMEOUT_S: Final = 0.5
#: One read of this size empties any pipe.
_PIPE_BYTES_MAX: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class ProgramResult:
    """How a program has ended. status: its exit status, or the negative number of a signal."""

    status: int
    stdout: bytes = b""
    stderr: bytes = b""

    @property
    def output(self) -> str:
        """Its standard output as text."""
        return self.stdout.decode(errors="replace")

    @property
    def errors(self) -> str:
        """Its standard error as text."""
        return self.stderr.decode(errors="replace")

    @property
    def last_line(self) -> str:
        """The last line of its errors, or else of its output."""
        lines = (self.errors.strip() or self.output.strip()).splitlines()
        return lines[-1].strip() if lines else ""

    @property
    def failure(self) -> str:
        """Why it has failed, as one line; "" if it has not."""
        outcome = f"exit status {self.status}" if self.status > 0 else f"ended by signal {-self.status}"
        return ": ".join(filter(None, (outcome, self.last_line))) if self.status else ""


def run_program(
    argv: Sequence[str | os.PathLike[str]],
    *,
    timeout_s: float | None,
    check: bool = False,
    input: bytes | int | IO[bytes] = b"",
    environ: Mapping[str, str] | None = None,
    uses_terminal: bool = False,
    has_pipe: bool = False,
    title: str = "",
) -> ProgramResult:
    """Run a program to its end.

    timeout_s: None waits for ever. input: Its standard input, as data or as an open file. environ: Added to
    this process's. uses_terminal: It has this process's input and output, and the result has none. title: How
    errors name it, if not by its arguments. has_pipe: Its output is a pipe, for a site's script whose every
    line counts. Each `echo >/dev/stdout` would empty a file.

    Raises ProgramNotStarted, ProgramTimeout, and with `check` ProgramError if it fails.
    """
    _ensure_exit_statuses()
    title = title or " ".join(map(str, argv))
    with _memory_file() as data, _memory_file() as stdout, _memory_file() as stderr, ExitStack() as stack:
        if isinstance(input, bytes):
            data.write(input)
            data.seek(0)
        files = (data if isinstance(input, bytes) else input, subprocess.PIPE if has_pipe else stdout, stderr)
        stdin_file, stdout_file, stderr_file = (None, None, None) if uses_terminal else files
        variables = None if environ is None else {**os.environ, **environ}
        try:
            process = subprocess.Popen(
                argv, stdin=stdin_file, stdout=stdout_file, stderr=stderr_file, env=variables
            )
        except OSError as error:
            raise ProgramNotStarted(str(argv[0]), error) from None
        # `_wait` reaps the process, so Popen must neither wait for it nor warn that it still runs.
        process.returncode = 0
        pipe = process.stdout and stack.enter_context(process.stdout)
        status = _wait(process.pid, timeout_s, title, (pipe.fileno(), stdout.fileno()) if pipe else None)
        result = ProgramResult(status, _read(stdout), _read(stderr))
    if check and result.status:
        raise ProgramError(f"cannot run '{title}'", result.failure)
    return result


def run_forked(main: Callable[[], int], *, timeout_s: float | None, title: str) -> ProgramResult:
    """Run a function that may hang or crash in a child process. It returns the exit status.

    The child need not load Python again. It has no other thread, so `main` must take no lock that one may
    hold. Raises ProgramNotStarted, ProgramTimeout.
    """
    _ensure_exit_statuses()
    sys.stdout.flush()
    sys.stderr.flush()
    with _memory_file() as stdout, _memory_file() as stderr:
        try:
            pid = os.fork()
        except OSError as error:
            raise ProgramNotStarted(title, error) from None
        if pid == 0:
            _run_child(main, stdout.fileno(), stderr.fileno())
        return ProgramResult(_wait(pid, timeout_s, title), _read(stdout), _read(stderr))


def kill_program(process: subprocess.Popen[bytes]) -> None:
    """Kill a program that its caller talks to while it runs. If it hangs in the kernel, it is left behind."""
    process.kill()
    with suppress(subprocess.TimeoutExpired):
        process.wait(_KILL_TIMEOUT_S)


def _ensure_exit_statuses() -> None:
    """If the parent of this process has left SIGCHLD ignored, the kernel would discard them."""
    if signal.getsignal(signal.SIGCHLD) == signal.SIG_IGN:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)


def _run_child(main: Callable[[], int], stdout: int, stderr: int) -> NoReturn:
    status = 1
    try:
        # A child that hangs must not keep the parent's output open.
        for number, file in enumerate((os.open(os.devnull, os.O_RDONLY), stdout, stderr)):
            os.dup2(file, number)
        sys.stdout = open(1, "w", encoding="utf-8", errors="replace")  # noqa: SIM115
        status = main()
        sys.stdout.flush()
    except Exception:
        traceback.print_exc()
    finally:
        # A normal exit would flush the buffers of the parent's open files a second time.
        os._exit(status)


def _wait(pid: int, timeout_s: float | None, title: str, copy: tuple[int, int] | None = None) -> int:
    """Return a child's status. If the wait ends otherwise, as by a signal handler, the child is killed.

    copy: A pipe, and the file that gets what the child writes to it.
    """
    deadline_s = time.monotonic() + (timeout_s or 0)
    with open(syscalls.pidfd_open(pid), "rb", buffering=0) as pidfd:
        events = select.poll()
        events.register(pidfd, select.POLLIN)
        if copy:
            events.register(copy[0], select.POLLIN)
        try:
            while True:
                left_ms = None if timeout_s is None else 1000 * max(deadline_s - time.monotonic(), 0)
                ready = dict(events.poll(left_ms))
                if copy and copy[0] in ready and not os.write(copy[1], os.read(copy[0], _PIPE_BYTES_MAX)):
                    events.unregister(copy[0])
                if pidfd.fileno() in ready:
                    break
                if left_ms == 0:
                    raise ProgramTimeout(f"cannot wait for '{title}'", f"timed out after {timeout_s:g} s")
        except BaseException:
            _kill(pid, pidfd)
            raise
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def _kill(pid: int, pidfd: IO[bytes]) -> None:
    with suppress(PermissionError):  # It may have changed its user.
        os.kill(pid, signal.SIGKILL)
    exited = select.poll()
    exited.register(pidfd, select.POLLIN)
    if exited.poll(1000 * _KILL_TIMEOUT_S):
        os.waitpid(pid, 0)


@contextmanager
def _memory_file() -> Iterator[IO[bytes]]:
    """A file that needs no disk, which may be full."""
    with open(syscalls.memfd_create("program"), "r+b") as file:
        yield file


def _read(file: IO[bytes]) -> bytes:
    """The file's offset is shared with processes that the program has left behind, so it is not used."""
    return os.pread(file.fileno(), os.fstat(file.fileno()).st_size, 0)
