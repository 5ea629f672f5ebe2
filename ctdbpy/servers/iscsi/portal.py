# SPDX-License-Identifier: GPL-3.0-or-later
"""An iSCSI portal: one public address with its targets, and the tgtd that serves them on this node."""

from __future__ import annotations

import asyncio
import enum
import json
import logging
import os
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import ctdbpy
from ctdbpy import syscalls
from ctdbpy.config.schema import mounts
from ctdbpy.config.services.iscsi_model import Target
from ctdbpy.errors import HostError, ServiceError
from ctdbpy.host.process.children import Child, Children
from ctdbpy.runtime import log
from ctdbpy.runtime.node import Node
from ctdbpy.servers.iscsi import stgt
from ctdbpy.servers.storage import expected_mounts

#: By the name that it has in all releases, since this process outlasts an upgrade and a downgrade.
_LAUNCH: Final = Path(ctdbpy.__path__[0], "services", "iscsi", "launch.py")

_log = logging.getLogger(__name__)

#: A tgtd usually listens after 0.1 s, and runs each command in some milliseconds.
START_TIMEOUT_S: Final = 10.0
TGTADM_TIMEOUT_S: Final = 5.0
PING_INTERVAL_S: Final = 0.01
#: The first failure is retried at once, further consecutive ones with exponential backoff.
RETRY_S: Final = 0.2
RETRY_S_MAX: Final = 10.0
#: After a tgtd has served for this long, earlier failures do not count any more.
STABLE_AFTER_S: Final = 60.0


class Phase(enum.StrEnum):
    """STARTING: a tgtd is being set up.

    WAITING: another process, maybe on another node, has its files locked.
    """

    IDLE = "idle"
    STARTING = "starting"
    WAITING = "waiting"
    SERVING = "serving"
    FAILED = "failed"


#: Waiting is routine: in a failover the last node has the files until the file system releases it.
_LOG_LEVELS: Final = {
    Phase.IDLE: log.NOTICE,
    Phase.STARTING: logging.INFO,
    Phase.WAITING: log.NOTICE,
    Phase.SERVING: log.NOTICE,
    Phase.FAILED: logging.ERROR,
}


class Portal:
    """Serves one address.

    `set_enabled` turns it on and off; `run` is its task, for as long as the portal exists.
    """

    def __init__(
        self,
        directory: Path,
        address: str,
        targets: tuple[Target, ...],
        children: Children,
        on_change: Callable[[], None],
    ) -> None:
        self.address = address
        self.targets = targets
        self.phase = Phase.IDLE
        self.reason = ""
        #: Why the last tgtd exited unexpectedly, or failed to start.
        self.failure = ""
        #: By backing file of the running tgtd: the process that has it locked.
        self.lockers: dict[str, int] = {}
        #: By backing file: why the running tgtd goes without that LUN.
        self.left_out: dict[str, str] = {}
        #: By backing file: its size in bytes when it was locked. tgtd reads that only once.
        self.sizes: dict[str, int] = {}
        #: The targets that the running tgtd has been given.
        self._configured = targets
        self._served: list[str] = []
        self._has_additions = False
        #: Lockers are separate from the supervisor's other children: they must not be killed before their
        #: tgtd.
        self._locker_children = Children()
        self._waiting_locker: Child | None = None
        self._failures = 0
        self._serving_since_s = 0.0
        self.lock_file = directory / f"{address}.note"
        self._environ = {**os.environ, stgt.SOCKET_VARIABLE: str(directory / address)}
        self._children = children
        self._on_change = on_change
        self._child: Child | None = None
        self._was_disabled = False
        self._enabled = asyncio.Event()
        self._changed = asyncio.Event()

    @property
    def is_enabled(self) -> bool:
        """Whether the address is to be served here."""
        return self._enabled.is_set()

    @property
    def failures(self) -> int:
        """How many tgtds in a row exited unexpectedly, or failed to start."""
        is_stable = self.phase is Phase.SERVING and time.monotonic() - self._serving_since_s > STABLE_AFTER_S
        return 0 if is_stable else self._failures

    @property
    def pid(self) -> int:
        """The process id of the tgtd, also while it is being set up; 0 if there is none."""
        return self._child.pid if self._child is not None else 0

    @property
    def served(self) -> list[str]:
        """The backing files of the LUNs that the tgtd has."""
        return self._served if self.phase is Phase.SERVING else []

    def set_enabled(self, is_enabled: bool) -> None:
        """Serve the address, or stop serving it. Stopping kills its tgtd at once, even during a write."""
        if is_enabled == self.is_enabled:
            return
        if is_enabled:
            self._failures = 0
            self._enabled.set()
        else:
            self._enabled.clear()
            self._was_disabled = True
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
        self._has_additions = True
        if self._waiting_locker is not None:
            self._waiting_locker.kill()
        self._changed.set()
        return True

    async def wait_stopped(self) -> None:
        """Wait until this portal has no tgtd."""
        while self._child is not None:
            await self._wait_for_change()

    async def run(self) -> None:
        """Run a tgtd whenever the portal is enabled. Never returns."""
        while True:
            await self._enabled.wait()
            if not self.is_enabled:
                continue  # It was enabled for a moment only, before this task could run.
            self._was_disabled = False
            try:
                await self._serve()
            except (ServiceError, HostError) as error:
                if self._was_disabled:
                    # The tgtd was killed on purpose. Log only if it did not exit.
                    if isinstance(error, HostError):
                        _log.error("%s", error)
                else:
                    self._failures += 1
                    self.failure = str(error)
                    self._enter(Phase.FAILED, self.failure)
                    await self._back_off(_retry_s(self._failures))
            if self._was_disabled:
                self._enter(Phase.IDLE)

    # -- one tgtd ----------------------------------------------------------------------------------

    async def _serve(self) -> None:
        """Start a tgtd and wait until it exits. Always raises ServiceError or HostError."""
        self._enter(Phase.STARTING)
        self._configured, self.left_out = (), {}
        files = _files(self.targets)
        request = {"note": str(self.lock_file), "files": files, "argv": stgt.TGTD_ARGV}
        child, report = self._launch(self._children, request, signal.SIGKILL)
        self._child = child
        child.add_exit_callback(self._changed.set)
        try:
            await self._wait_for_locks(report, Phase.WAITING)
            self._enter(Phase.STARTING)
            self.lockers = {each: child.pid for each in files if each not in self.left_out}
            await self._wait_listening(child)
            await self._configure(self.targets, is_new=True)
            self._enter(Phase.SERVING)
            self._serving_since_s = time.monotonic()
            while child.is_running:
                if self._has_additions:
                    await self._apply_additions(child)
                else:
                    await self._wait_for_change()
            self._failures = self.failures
            raise ServiceError(
                f"cannot serve '{self.address}' without interruption: "
                f"its tgtd exited{_quote_last_line(child)}"
            )
        finally:
            child.kill()
            try:
                # Raises if the process hangs in the kernel. It then keeps its locks, so no other process can
                # serve the files.
                await child.terminate(grace_s=0.0)
            finally:
                self._child = None
                self.lockers = {}
                self._changed.set()

    async def _apply_additions(self, tgtd: Child) -> None:
        """Give the running tgtd what `extend` has added. Raises ServiceError or HostError if tgtadm fails."""
        self._has_additions = False
        targets, self.left_out = self.targets, {}
        files = [file for file in _files(targets) if file not in self.lockers]
        if files and not await self._start_locker(tgtd, files):
            return
        await self._configure(targets, is_new=False)
        self._enter(Phase.SERVING)

    async def _configure(self, targets: tuple[Target, ...], *, is_new: bool) -> None:
        """Give the tgtd what it lacks of these targets. What cannot be served is left out."""
        before, usable = self._configured, []
        # Meanwhile, `extend` must not accept less than the tgtd may get.
        self._configured = targets
        for target in targets:
            luns = tuple(each for each in target.luns if each.file in self.lockers)
            if luns and (any(each.name == target.name for each in before) or await self._create(target)):
                usable.append(replace(target, luns=luns))
        self._configured, created = tuple(usable), list(map(stgt.new_target, usable))
        commands = (
            stgt.configure(self.address, usable) if is_new else stgt.additions(self.address, before, usable)
        )
        assert commands is not None, "`extend` has checked that"
        for argv in commands:
            if argv not in created:
                await self._tgtadm(argv)
        self._served = _files(self._configured)

    async def _create(self, target: Target) -> bool:
        try:
            await self._tgtadm(stgt.new_target(target))
        except ServiceError as error:
            if stgt.REFUSED not in str(error):
                raise
            self.left_out |= dict.fromkeys(_files((target,)), f"tgtd refuses the name '{target.name}'")
            return False
        return True

    async def _start_locker(self, tgtd: Child, files: list[str]) -> bool:
        """Start a locker for these files, and return whether it is done. The tgtd keeps serving."""
        pidfd = syscalls.pidfd_open(tgtd.pid)
        try:
            request = {"files": files, "tgtd": pidfd}
            locker, report = self._launch(self._locker_children, request, signal.SIGTERM, pidfd)
        finally:
            os.close(pidfd)
        tgtd.add_exit_callback(locker.kill)
        self._waiting_locker = locker
        try:
            await self._wait_for_locks(report, Phase.SERVING)
        except ServiceError as error:
            if tgtd.is_running and not self._has_additions:
                self._enter(Phase.SERVING, f"{error}; the other LUNs are served")
            return False
        finally:
            self._waiting_locker = None
        if self._has_additions:
            return False  # `extend` has killed the locker.
        if locked := [each for each in files if each not in self.left_out]:
            locker.add_exit_callback(tgtd.kill)
            self.lockers |= dict.fromkeys(locked, locker.pid)
        else:
            locker.kill()
        return True

    def _launch(
        self, children: Children, request: dict[str, Any], death_signal: signal.Signals, *fds: int
    ) -> tuple[Child, int]:
        """Start `launch`. Returns its process and the descriptor of its report."""
        skips = list(filter(mounts.may_be_shared, request["files"]))
        # The local disk below an empty mount point may have an old copy of a file.
        node = Node.from_environment(self._environ)
        unmounted = expected_mounts.find_unmounted_luns(node, request["files"])
        request = {**request, "unmounted": {file: reason.text for file, reason in unmounted.items()}}
        read_fd, write_fd = os.pipe()
        argv = (
            sys.executable,
            "-I",
            "-S",
            str(_LAUNCH),
            json.dumps({**request, "report": write_fd, "skips": skips, "sizes": True}),
        )
        try:
            child = children.spawn(
                argv,
                environ=self._environ,
                death_signal=death_signal,
                collect_output=True,
                pass_fds=(write_fd, *fds),
            )
        except HostError:
            os.close(read_fd)
            raise
        finally:
            os.close(write_fd)
        return child, read_fd

    async def _wait_for_locks(self, report: int, waiting: Phase) -> None:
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
                    case "skipped":
                        path, reason = json.loads(rest)
                        self.left_out[path] = reason
                    case "size":
                        self.sizes.update([json.loads(rest)])
                    case "locked":
                        return
                    case _:
                        raise ServiceError(rest)
        finally:
            transport.close()
        raise ServiceError(
            f"cannot start the tgtd of '{self.address}': it exited before it had locked its files"
        )

    async def _wait_listening(self, child: Child) -> None:
        try:
            async with asyncio.timeout(START_TIMEOUT_S):
                while child.is_running:
                    # tgtd does not report when it is ready, so poll.
                    if (await self._try_tgtadm(stgt.ping())) == "":
                        return
                    await asyncio.sleep(PING_INTERVAL_S)
        except TimeoutError:
            raise ServiceError(
                f"cannot start the tgtd of '{self.address}': it does not listen after {START_TIMEOUT_S:g} s"
            ) from None
        raise ServiceError(
            f"cannot start the tgtd of '{self.address}': it exited at once{_quote_last_line(child)}"
        )

    async def _tgtadm(self, argv: list[str]) -> None:
        problem = await self._try_tgtadm(argv)
        if problem:
            raise ServiceError(f"cannot set up the tgtd of '{self.address}': {problem}")

    async def _try_tgtadm(self, argv: list[str]) -> str:
        """Run a command for the tgtd. Returns what went wrong, or "".

        The text leaves out the command's values, because a password may be among them.
        """
        result = await self._children.run(argv, timeout_s=TGTADM_TIMEOUT_S, environ=self._environ)
        if result.is_success:
            return ""
        output = result.output.decode(errors="replace").strip().splitlines()
        action = " ".join(argv[3:7])
        if result.timed_out:
            return f"'{argv[0]} {action}' had no answer within {TGTADM_TIMEOUT_S:g} s"
        return f"'{argv[0]} {action}' failed" + (f": {output[-1]}" if output else "")

    # -- state -------------------------------------------------------------------------------------

    def _enter(self, phase: Phase, reason: str = "") -> None:
        if (phase, reason) == (self.phase, self.reason):
            return
        self.phase = phase
        self.reason = reason
        level = _LOG_LEVELS[phase]
        if reason and phase is Phase.SERVING:
            level = logging.WARNING  # A new LUN is missing.
        _log.log(level, "%s", reason or f"'{self.address}' is {phase}")
        self._on_change()
        self._changed.set()

    async def _back_off(self, timeout_s: float) -> None:
        """Wait for this time, or until the portal is disabled."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self.is_enabled:
                    await self._wait_for_change()

    async def _wait_for_change(self) -> None:
        self._changed.clear()
        await self._changed.wait()


def _files(targets: tuple[Target, ...]) -> list[str]:
    return [lun.file for target in targets for lun in target.luns]


def _retry_s(failures: int) -> float:
    return 0.0 if failures == 1 else min(RETRY_S * 2 ** min(failures - 2, 10), RETRY_S_MAX)


def _quote_last_line(child: Child) -> str:
    lines = child.output.decode(errors="replace").strip().splitlines()
    return f"; it said '{lines[-1].strip()}'" if lines else ""
