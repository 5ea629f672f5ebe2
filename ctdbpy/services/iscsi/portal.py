# SPDX-License-Identifier: GPL-3.0-or-later
"""An iSCSI portal: one public address with its targets, and the tgtd that serves them on this node."""

from __future__ import annotations

import asyncio
import enum
import json
import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from ctdbpy.config.services.iscsi_targets import Target
from ctdbpy.errors import HostError, ServiceError
from ctdbpy.host.process.children import Child, Children
from ctdbpy.services.iscsi import launch, stgt

#: A tgtd usually listens after 0.1 s, and runs each command in some milliseconds.
START_LIMIT_S: Final = 10.0
ADM_LIMIT_S: Final = 5.0
PING_PAUSE_S: Final = 0.01
#: The first failure is retried at once, further consecutive ones with exponential backoff.
RETRY_S: Final = 0.2
RETRY_S_MAX: Final = 10.0
#: After a tgtd has served for this long, earlier failures do not count any more.
LONG_S: Final = 60.0


class Phase(enum.StrEnum):
    """STARTING: a tgtd is being set up.

    WAITING: another process, maybe on another node, has its files locked.
    """

    IDLE = "idle"
    STARTING = "starting"
    WAITING = "waiting"
    SERVING = "serving"
    FAILED = "failed"


class Post:
    """Serves one address.

    `set_enabled` turns it on and off; `run` is its task, for as long as the portal exists.
    """

    def __init__(
        self,
        directory: Path,
        address: str,
        targets: tuple[Target, ...],
        children: Children,
        log: Callable[[str], None],
    ) -> None:
        self.address = address
        self.targets = targets
        self.phase = Phase.IDLE
        self.reason = ""
        #: Why the last tgtd exited unexpectedly, or failed to start.
        self.failure = ""
        #: By backing file of the running tgtd: the process that has it locked.
        self.lockers: dict[str, int] = {}
        #: The targets that the running tgtd has been given.
        self._configured = targets
        self._is_extended = False
        #: Lockers are separate from the supervisor's other children: they must not be killed before their
        #: tgtd.
        self._locker_children = Children()
        self._waiting_locker: Child | None = None
        self._failures = 0
        self._served_s = 0.0
        self.note = directory / f"{address}.note"
        self._socket = directory / address
        self._children = children
        self._log = log
        self._child: Child | None = None
        self._is_dropped = False
        self._wanted = asyncio.Event()
        self._changed = asyncio.Event()

    @property
    def is_wanted(self) -> bool:
        """Whether the address is to be served here."""
        return self._wanted.is_set()

    @property
    def failures(self) -> int:
        """How many tgtds in a row exited unexpectedly, or failed to start."""
        is_well = self.phase is Phase.SERVING and time.monotonic() - self._served_s > LONG_S
        return 0 if is_well else self._failures

    @property
    def pid(self) -> int:
        """The process id of the tgtd, also while it is being set up; 0 if there is none."""
        return self._child.pid if self._child is not None else 0

    def want(self, is_wanted: bool) -> None:
        """Serve the address, or stop serving it. Stopping kills its tgtd at once, even during a write."""
        if is_wanted == self.is_wanted:
            return
        if is_wanted:
            self._failures = 0
            self._wanted.set()
        else:
            self._wanted.clear()
            self._is_dropped = True
            if self._child is not None:
                self._child.kill()
        self._changed.set()

    def extend(self, targets: tuple[Target, ...]) -> bool:
        """Have the running tgtd serve these targets, if they only add to its own. Returns whether they do.

        Its sessions and reservations stay. An addition that has failed is retried.
        """
        if self.phase is not Phase.SERVING or stgt.additions(self.address, self._configured, targets) is None:
            return False
        self.targets = targets
        self._is_extended = True
        if self._waiting_locker is not None:
            self._waiting_locker.kill()
        self._changed.set()
        return True

    async def ended(self) -> None:
        """Wait until this portal has no tgtd."""
        while self._child is not None:
            await self._change()

    async def run(self) -> None:
        """Run a tgtd whenever the portal is enabled. Never returns."""
        while True:
            await self._wanted.wait()
            if not self.is_wanted:
                continue  # It was enabled for a moment only, before this task could run.
            self._is_dropped = False
            try:
                await self._serve()
            except (ServiceError, HostError) as error:
                if self._is_dropped:
                    # The tgtd was killed on purpose. Log only if it did not exit.
                    if isinstance(error, HostError):
                        self._log(str(error))
                else:
                    self._failures += 1
                    self.failure = str(error)
                    self._enter(Phase.FAILED, self.failure)
                    await self._pause(_retry_s(self._failures))
            if self._is_dropped:
                self._enter(Phase.IDLE)

    # -- one tgtd ----------------------------------------------------------------------------------

    async def _serve(self) -> None:
        """Start a tgtd and wait until it exits. Always raises ServiceError or HostError."""
        self._enter(Phase.STARTING)
        self._configured = self.targets
        files = _files(self.targets)
        request = {"note": str(self.note), "files": files, "argv": stgt.DAEMON}
        child, report = self._launch(self._children, request, signal.SIGKILL)
        self._child = child
        child.when_ended(self._changed.set)
        try:
            await self._locks(report, Phase.WAITING)
            self._enter(Phase.STARTING)
            self.lockers = dict.fromkeys(files, child.pid)
            await self._until_it_listens(child)
            for argv in stgt.configure(self.address, self.targets):
                await self._tell(argv)
            self._enter(Phase.SERVING)
            self._served_s = time.monotonic()
            while child.is_running:
                if self._is_extended:
                    await self._add(child)
                else:
                    await self._change()
            self._failures = self.failures
            raise ServiceError(
                f"cannot serve '{self.address}' without interruption: its tgtd exited{_last_words(child)}"
            )
        finally:
            child.kill()
            try:
                # Raises if the process hangs in the kernel. It then keeps its locks, so no other process can
                # serve the files.
                await child.end(grace_s=0.0)
            finally:
                self._child = None
                self.lockers = {}
                self._changed.set()

    async def _add(self, tgtd: Child) -> None:
        """Give the running tgtd what `extend` has added. Raises ServiceError or HostError if tgtadm fails."""
        self._is_extended = False
        targets = self.targets
        files = [file for file in _files(targets) if file not in self.lockers]
        if files and not await self._lock_for(tgtd, files):
            return
        commands = stgt.additions(self.address, self._configured, targets)
        assert commands is not None, "`extend` has checked that"
        self._configured = targets
        for argv in commands:
            await self._tell(argv)
        self._enter(Phase.SERVING)

    async def _lock_for(self, tgtd: Child, files: list[str]) -> bool:
        """Start a locker for these files, and return whether it locked them. The tgtd keeps serving."""
        pidfd = os.pidfd_open(tgtd.pid)
        try:
            request = {"files": files, "tgtd": pidfd}
            locker, report = self._launch(self._locker_children, request, signal.SIGTERM, pidfd)
        finally:
            os.close(pidfd)
        tgtd.when_ended(locker.kill)
        self._waiting_locker = locker
        try:
            await self._locks(report, Phase.SERVING)
        except ServiceError as error:
            if tgtd.is_running and not self._is_extended:
                self._enter(Phase.SERVING, f"{error}; the other LUNs are served")
            return False
        finally:
            self._waiting_locker = None
        if self._is_extended:
            return False  # `extend` has killed the locker.
        locker.when_ended(tgtd.kill)
        self.lockers |= dict.fromkeys(files, locker.pid)
        return True

    def _launch(
        self, children: Children, request: dict[str, Any], death_signal: signal.Signals, *fds: int
    ) -> tuple[Child, int]:
        """Start `launch`. Returns its process and the descriptor of its report."""
        reading, writing = os.pipe()
        argv = (sys.executable, "-I", "-S", launch.__file__, json.dumps({**request, "report": writing}))
        try:
            environ = {**os.environ, stgt.SOCKET_VARIABLE: str(self._socket)}
            child = children.spawn(
                argv,
                environ=environ,
                death_signal=death_signal,
                collect_output=True,
                pass_fds=(writing, *fds),
            )
        except HostError:
            os.close(reading)
            raise
        finally:
            os.close(writing)
        return child, reading

    async def _locks(self, report: int, waiting: Phase) -> None:
        """Read the reports of `launch` until all files are locked. Raises ServiceError.

        waiting: the phase while another process has a file.
        """
        reader = asyncio.StreamReader()
        pipe = os.fdopen(report, "rb", buffering=0)
        loop = asyncio.get_running_loop()
        transport, _ = await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), pipe)
        try:
            while line := (await reader.readline()).decode(errors="replace").rstrip("\n"):
                word, _, rest = line.partition(" ")
                match word:
                    case "waiting":
                        self._enter(
                            waiting,
                            f"'{self.address}' waits for '{rest}': another process still has it locked",
                        )
                    case "locked":
                        return
                    case _:
                        raise ServiceError(rest)
        finally:
            transport.close()
        raise ServiceError(
            f"cannot start the tgtd of '{self.address}': it exited before it had locked its files"
        )

    async def _until_it_listens(self, child: Child) -> None:
        try:
            async with asyncio.timeout(START_LIMIT_S):
                while child.is_running:
                    # tgtd does not report when it is ready, so poll.
                    if (await self._run(stgt.ping())) == "":
                        return
                    await asyncio.sleep(PING_PAUSE_S)
        except TimeoutError:
            raise ServiceError(
                f"cannot start the tgtd of '{self.address}': it does not listen after {START_LIMIT_S:g} s"
            ) from None
        raise ServiceError(
            f"cannot start the tgtd of '{self.address}': it exited at once{_last_words(child)}"
        )

    async def _tell(self, argv: list[str]) -> None:
        problem = await self._run(argv)
        if problem:
            raise ServiceError(f"cannot set up the tgtd of '{self.address}': {problem}")

    async def _run(self, argv: list[str]) -> str:
        """Run a command for the tgtd. Returns what went wrong, or "".

        The text leaves out the command's values, because a password may be among them.
        """
        environ = {**os.environ, stgt.SOCKET_VARIABLE: str(self._socket)}
        done = await self._children.run(argv, timeout_s=ADM_LIMIT_S, environ=environ)
        if done.is_success:
            return ""
        said = done.output.decode(errors="replace").strip().splitlines()
        deed = " ".join(argv[3:7])
        if done.timed_out:
            return f"'{argv[0]} {deed}' had no answer within {ADM_LIMIT_S:g} s"
        return f"'{argv[0]} {deed}' failed" + (f": {said[-1]}" if said else "")

    # -- state -------------------------------------------------------------------------------------

    def _enter(self, phase: Phase, reason: str = "") -> None:
        if (phase, reason) == (self.phase, self.reason):
            return
        self.phase = phase
        self.reason = reason
        self._log(reason or f"'{self.address}' is {phase}")
        self._changed.set()

    async def _pause(self, limit_s: float) -> None:
        """Wait for this time, or until the portal is disabled."""
        try:
            async with asyncio.timeout(limit_s):
                while self.is_wanted:
                    await self._change()
        except TimeoutError:
            pass

    async def _change(self) -> None:
        self._changed.clear()
        await self._changed.wait()


def _files(targets: tuple[Target, ...]) -> list[str]:
    return [lun.file for target in targets for lun in target.luns]


def _retry_s(failures: int) -> float:
    return 0.0 if failures == 1 else min(RETRY_S * 2 ** min(failures - 2, 10), RETRY_S_MAX)


def _last_words(child: Child) -> str:
    lines = child.output.decode(errors="replace").strip().splitlines()
    return f"; it said '{lines[-1].strip()}'" if lines else ""
