# SPDX-License-Identifier: GPL-3.0-or-later
"""Child processes: each starts without a shell, in its own process group, and is killed with that group.

Waiters, workers and event scripts are all started by `Children`. No call blocks the event loop for longer
than a fork takes, and every wait has a timeout.
"""

from __future__ import annotations

import asyncio
import os
import re
import select
import shutil
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from ctdbpy import syscalls
from ctdbpy.errors import HostError

OUTPUT_BYTES_MAX = 64 * 1024
READ_BYTES = 16 * 1024
KILL_TIMEOUT_S = 5.0
"""How long a process may take to vanish after SIGKILL. One that takes longer hangs in the kernel."""


@dataclass(frozen=True, slots=True)
class ChildExit:
    """How a child exited. `status` is its exit status, or None if a signal killed it."""

    pid: int
    argv: tuple[str, ...]
    status: int | None
    signal: int | None
    timed_out: bool
    output: bytes
    """Standard output and error together, up to the child's limit; empty unless it was collected."""
    is_output_truncated: bool

    @property
    def is_success(self) -> bool:
        """True if it exited by itself, in time and with status 0."""
        return self.status == 0 and not self.timed_out

    def __str__(self) -> str:
        name = os.path.basename(self.argv[0])
        how = f"ended with status {self.status}"
        if self.signal is not None:
            how = f"was ended by {signal.Signals(self.signal).name}"
        return f"'{name}' (process {self.pid}) {how}" + (" after its time was up" if self.timed_out else "")


class Child:
    """A running child. `Children.spawn` makes it."""

    def __init__(
        self,
        process: subprocess.Popen[bytes],
        argv: tuple[str, ...],
        output_bytes_max: int,
        *,
        kill_group_on_exit: bool,
        grace_s: float,
    ) -> None:
        self.pid = process.pid
        self.argv = argv
        self._process = process
        self._loop = asyncio.get_running_loop()
        self._exit: asyncio.Future[ChildExit] = self._loop.create_future()
        self._is_terminating = False
        self._kill_group_on_exit = kill_group_on_exit
        self._grace_s = grace_s
        self._timed_out = False
        self._output = bytearray()
        self._output_bytes_max = output_bytes_max
        self._is_output_truncated = False
        self._output_fd = -1
        if process.stdout is not None:
            self._output_fd = process.stdout.fileno()
            os.set_blocking(self._output_fd, False)
            self._loop.add_reader(self._output_fd, self._on_output)
        # A pidfd becomes readable when the process exits, so neither a SIGCHLD handler nor a thread is
        # needed.
        self._pidfd = syscalls.pidfd_open(process.pid)
        self._loop.add_reader(self._pidfd, self._on_exit)

    @property
    def is_running(self) -> bool:
        """True until the child has been reaped."""
        return not self._exit.done()

    @property
    def output(self) -> bytes:
        """What the child has printed so far, up to its limit."""
        return bytes(self._output)

    async def wait(self) -> ChildExit:
        """Wait for the child to exit, without a timeout. Cancelling the wait does not affect the child."""
        return await asyncio.shield(self._exit)

    def add_exit_callback(self, callback: Callable[[], None]) -> None:
        """Have the loop call this when the child has been reaped."""
        self._exit.add_done_callback(lambda _exit: callback())

    async def finish(self, timeout_s: float, *, grace_s: float = 1.0) -> ChildExit:
        """Wait up to `timeout_s` for the exit, then terminate the group. Cancelling kills the group."""
        try:
            async with asyncio.timeout(timeout_s):
                return await self.wait()
        except TimeoutError:
            self._timed_out = True
            return await self.terminate(grace_s=grace_s)
        except asyncio.CancelledError:
            self.kill()
            raise

    async def terminate(self, *, grace_s: float = 1.0) -> ChildExit:
        """Send SIGTERM to the whole group, and SIGKILL after `grace_s` or when the child itself has exited.

        Raises HostError if the child survives SIGKILL, because it hangs in the kernel (perhaps on a dead file
        system).
        """
        self._is_terminating = True
        if self.is_running:
            self._signal_group(signal.SIGTERM)
            try:
                async with asyncio.timeout(max(grace_s, self._grace_s)):
                    return await self.wait()
            except TimeoutError:
                self.kill()
        try:
            async with asyncio.timeout(KILL_TIMEOUT_S):
                return await self.wait()
        except TimeoutError:
            raise HostError(
                f"cannot end '{self.argv[0]}' (process {self.pid}): it did not die of SIGKILL within "
                f"{KILL_TIMEOUT_S:g} s; it hangs in the kernel, see /proc/{self.pid}/stack"
            ) from None

    def kill(self) -> None:
        """Send SIGKILL to the whole group. The loop reaps the child later."""
        self._is_terminating = True
        if self.is_running:
            self._signal_group(signal.SIGKILL)

    def _signal_group(self, number: signal.Signals) -> None:
        # Safe only before the child is reaped: until then no other group can get its number.
        try:
            os.killpg(self.pid, number)
        except ProcessLookupError:
            pass

    def _on_output(self) -> None:
        try:
            data = os.read(self._output_fd, READ_BYTES)
        except BlockingIOError:
            return
        if not data:
            self._close_output()
            return
        free_bytes = self._output_bytes_max - len(self._output)
        self._output += data[:free_bytes]
        self._is_output_truncated |= len(data) > free_bytes

    def _close_output(self) -> None:
        if self._output_fd >= 0:
            self._loop.remove_reader(self._output_fd)
            self._output_fd = -1
            assert self._process.stdout is not None
            self._process.stdout.close()

    def _on_exit(self) -> None:
        self._loop.remove_reader(self._pidfd)
        os.close(self._pidfd)
        if self._is_terminating or self._kill_group_on_exit:
            # Also kill the processes that the child has left in its group.
            self._signal_group(signal.SIGKILL)
        code = self._process.wait()
        # Read what the pipe still holds, but do not wait for a grandchild that keeps the pipe open.
        limit = self._output_bytes_max // READ_BYTES + 2
        while self._output_fd >= 0 and limit > 0 and _is_readable(self._output_fd):
            self._on_output()
            limit -= 1
        self._close_output()
        result = ChildExit(
            pid=self.pid,
            argv=self.argv,
            status=code if code >= 0 else None,
            signal=-code if code < 0 else None,
            timed_out=self._timed_out,
            output=bytes(self._output),
            is_output_truncated=self._is_output_truncated,
        )
        if not self._exit.done():
            self._exit.set_result(result)


class Children:
    """All children of the daemon, so that none outlives it by accident. Use it from one event loop only."""

    def __init__(self) -> None:
        self._running: dict[int, Child] = {}
        self._is_ending = False

    @property
    def running(self) -> tuple[Child, ...]:
        """The children that have not been reaped yet, oldest first."""
        return tuple(self._running.values())

    def spawn(
        self,
        argv: Sequence[str],
        *,
        environ: Mapping[str, str] | None = None,
        stdin: int = subprocess.DEVNULL,
        stdout: int | None = subprocess.DEVNULL,
        stderr: int | None = None,
        death_signal: signal.Signals = signal.SIGKILL,
        kill_group_on_exit: bool = False,
        grace_s: float = 0.0,
        collect_output: bool = False,
        output_bytes_max: int = OUTPUT_BYTES_MAX,
        pass_fds: Sequence[int] = (),
        cwd: str = "/",
        is_urgent: bool = True,
    ) -> Child:
        """Start a program in a process group of its own. Raises HostError if that is not possible.

        The program gets `death_signal` when the daemon's thread dies; for set-user-id programs the kernel
        drops that signal.

        stdout: None inherits the daemon's stdout and stderr. stderr: None merges it into stdout.
        kill_group_on_exit: when the child exits, kill the rest of its group. grace_s: the minimum time that
        `terminate` waits between SIGTERM and SIGKILL.
        is_urgent: False gives it a session of its own. A kernel that schedules by session (autogroup) runs
        all processes of this one at the daemon's priority, ahead of the file servers.
        """
        if self._is_ending:
            raise HostError(f"cannot start '{argv[0]}': this process is ending")
        program = shutil.which(argv[0])
        if program is None:
            raise HostError(f"cannot start '{argv[0]}': there is no such program, or it is not executable")
        out = subprocess.PIPE if collect_output else stdout
        try:
            process = subprocess.Popen(
                [*_pdeathsig_prefix(death_signal), program, *argv[1:]],
                stdin=stdin,
                stdout=out,
                stderr=subprocess.STDOUT if stderr is None and out is not None else stderr,
                env=environ,
                cwd=cwd,
                pass_fds=pass_fds,
                process_group=0 if is_urgent else None,
                start_new_session=not is_urgent,
            )
        except OSError as error:
            raise HostError(f"cannot start '{argv[0]}': {error.strerror}") from error
        child = Child(
            process, tuple(argv), output_bytes_max, kill_group_on_exit=kill_group_on_exit, grace_s=grace_s
        )
        self._running[child.pid] = child
        child._exit.add_done_callback(lambda _exit: self._running.pop(child.pid, None))
        return child

    async def run(
        self,
        argv: Sequence[str],
        *,
        timeout_s: float,
        environ: Mapping[str, str] | None = None,
        output_bytes_max: int = OUTPUT_BYTES_MAX,
    ) -> ChildExit:
        """Run a program to completion and collect its output. Raises HostError if it cannot be started."""
        child = self.spawn(argv, environ=environ, collect_output=True, output_bytes_max=output_bytes_max)
        return await child.finish(timeout_s)

    async def terminate_all(self, *, grace_s: float = 1.0) -> tuple[HostError, ...]:
        """Terminate all children, and start no more. Returns the errors of those that could not be killed."""
        self._is_ending = True
        results = await asyncio.gather(
            *(child.terminate(grace_s=grace_s) for child in self.running), return_exceptions=True
        )
        errors: list[HostError] = []
        for result in results:
            if isinstance(result, HostError):
                errors.append(result)
            elif isinstance(result, BaseException):
                raise result
        return tuple(errors)


def split_command(text: str) -> list[str]:
    """Split a configured command at blanks into program and arguments, without quoting, as upstream does."""
    return [word for word in re.split(r"[ \t]+", text) if word]


def _is_readable(fd: int) -> bool:
    poll = select.poll()
    poll.register(fd, select.POLLIN)
    return bool(poll.poll(0))


def _pdeathsig_prefix(number: signal.Signals) -> tuple[str, ...]:
    """Return what to put in front of argv so that the child gets PR_SET_PDEATHSIG.

    setpriv is used instead of a preexec_fn, which would keep Python from using vfork. Forking a daemon with
    much locked memory is slow.
    """
    setpriv = shutil.which("setpriv", path="/usr/bin:/bin:/usr/sbin:/sbin")
    return (setpriv, "--pdeathsig", number.name.removeprefix("SIG"), "--") if setpriv else ()
