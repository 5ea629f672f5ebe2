# SPDX-License-Identifier: GPL-3.0-or-later
"""The helper processes that take, hold and check the cluster lock for the daemon.

If the lock is a file, the helper is our own (`daemon.helpers.lock_helper`). One is started in advance,
because starting a process takes longer than locking. If the lock is `!PROGRAM ARGUMENTS`, the helper is that
program, run without a shell. It writes one character to its standard output (0 held, 1 held by another node,
2 timeout, 3 error) and holds the lock until it ends. It gets SIGTERM when it has to release the lock, and
when the daemon dies. Its standard error goes to the log.

Source: docs/reference 2, 7.11.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import Final

from ctdbpy.config.schema.mounts import Mount, mount_of
from ctdbpy.core.effects import AcquireLock, WriteLockValue
from ctdbpy.core.inputs import Input, LockAnswered, LockLost, LockOutcome, LockStalled, LockValueWritten
from ctdbpy.daemon.helpers.lock_helper import CONTENDED, HELD, LINE_BYTES_MAX
from ctdbpy.daemon.loop.tasks import Spawn
from ctdbpy.daemon.processes.helper_process import HelperProcess
from ctdbpy.errors import HostError
from ctdbpy.host.process.children import Child, Children, split_command
from ctdbpy.wire.timeouts import LOCK_KEPT_S, link_allowance_s

#: A daemon that has been stalled for StallLimit counts as dead. Its helper releases the lock this much later.
STALL_MARGIN_S: Final = 0.5
STALL_S_MIN: Final = 1.5
PING_INTERVAL_S: Final = 0.5
#: Delay before the next spare helper is started, so that this does not slow down an election or a recovery.
START_DELAY_S: Final = 1.0
#: How long an external helper may take to release the lock before it is killed. If it is killed too early, no
#: node can lead until its lease expires: 9 s with etcd, 10 s with Ceph.
RELEASE_TIMEOUT_S: Final = 10.0
#: How long an attempt waits for the previous file helper to exit, which may still hold the lock.
HELPER_EXIT_TIMEOUT_S: Final = 2.0
#: The same for an external helper.
PROGRAM_EXIT_TIMEOUT_S: Final = 8.0
#: A process that hangs in the kernel cannot be killed. With this many of them, no more helpers are started.
HUNG_HELPERS_MAX: Final = 4
#: At most this many lines of one program's standard error are logged.
LINES_MAX: Final = 100

_OUTCOMES: Final = {
    "0": LockOutcome.HELD,
    "1": LockOutcome.CONTENDED,
    "2": LockOutcome.TIMEOUT,
    "3": LockOutcome.ERROR,
}


class _Helper:
    """A helper process. It works on one attempt at a time, or on none."""

    def __init__(self, child: Child) -> None:
        self.child = child
        self.request: AcquireLock | None = None
        #: The lock file's file system, if it is a local disk that no other host can see; else "".
        self.local_mount = ""
        self.mount: Mount | None = None
        self.is_held = False
        self.is_terminating = False
        #: The beginning of a line that has not arrived in full.
        self.received = b""

    @property
    def may_hold(self) -> bool:
        """True if this process may hold the lock now, or get it later."""
        return self.request is not None and not self.request.probe_only


class _FileHelper(_Helper):
    """Our own helper for lock files, and the socket to it."""

    def __init__(self, process: HelperProcess) -> None:
        super().__init__(process.child)
        self.process = process


class _ExternalHelper(_Helper):
    """An administrator's program. `output` and `errors` are pipes from its standard output and error."""

    def __init__(self, child: Child, output: int, errors: int) -> None:
        super().__init__(child)
        self.output = output
        self.errors = errors
        self.lines = 0
        self.last_line = ""

    @property
    def may_hold(self) -> bool:
        # A program cannot check the lock without taking it.
        return self.request is not None

    def close(self) -> None:
        loop = asyncio.get_running_loop()
        for fd in (self.output, self.errors):
            loop.remove_reader(fd)
            os.close(fd)


@dataclass(eq=False, repr=False)
class ClusterLocks:
    """Executes `AcquireLock` and `ReleaseLock`. Calls `step` with the results as inputs.

    hang_s: a held lock counts as lost if its file system does not answer for this long.
    slow_s: after this time it is reported as stalled.
    """

    lock: str
    children: Children
    step: Callable[[Input], None]
    log: Callable[[str], None]
    spawn: Spawn
    _: KW_ONLY
    hang_s: float
    slow_s: float = LOCK_KEPT_S
    stall_s: float = STALL_S_MIN
    lease_s: float = RELEASE_TIMEOUT_S

    def __post_init__(self) -> None:
        #: The HANG and STALL arguments of the helper's protocol.
        self._timeouts = (self.hang_s, self.stall_s)
        self._active: dict[int, _Helper] = {}
        self._terminating: set[_Helper] = set()
        self._spare: _FileHelper | None = None
        self._deferred: AcquireLock | None = None
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._is_stopped = False
        #: The shared file system on which the lock has worked last.
        self._proven_mount: Mount | None = None

    def start(self) -> None:
        """Start a spare helper, so that an election need not wait for one."""
        if self._is_file:
            self._start_spare()

    def stop(self) -> None:
        """Release the lock and terminate all helpers. `Children.terminate_all` waits for them."""
        self._is_stopped = True
        for timer in self._timers.values():
            timer.cancel()
        for attempt in list(self._active):
            self.release(attempt)
        spare, self._spare = self._spare, None
        if spare is not None:
            self._terminate(spare)

    def set_limits(self, tunables: Mapping[str, int]) -> None:
        """Use a new StallLimit and PauseTolerance. A lock that is held gets them with the next ping."""
        stall_s = max(tunables["StallLimit"] / 1000 + STALL_MARGIN_S, STALL_S_MIN)
        self._timeouts = (self.hang_s + link_allowance_s(tunables["PauseTolerance"]), stall_s)

    def acquire(self, request: AcquireLock) -> None:
        """Start to acquire or test the lock. `LockAnswered` follows, unless `release` comes first."""
        if self._is_stopped:
            return
        if any(helper.may_hold for helper in self._terminating) and (self._is_file or not request.probe_only):
            # An earlier helper of this node may still hold the lock, so wait until it has exited. A test of
            # the lock would mistake it for another node.
            self._deferred = request
            self._set_timer(
                "ending",
                HELPER_EXIT_TIMEOUT_S if self._is_file else PROGRAM_EXIT_TIMEOUT_S,
                self._fail_deferred,
            )
            return
        try:
            helper = self._get_helper()
        except HostError as error:
            outcome = LockOutcome.TIMEOUT if len(self._terminating) >= HUNG_HELPERS_MAX else LockOutcome.ERROR
            self.step(LockAnswered(request.attempt, outcome, str(error)))
            return
        helper.request = request
        self._active[request.attempt] = helper
        if isinstance(helper, _FileHelper):
            self.spawn(f"attempt {request.attempt} at the lock", self._send_request(helper, request))

    def write_value(self, request: WriteLockValue) -> None:
        """Have the holder store a generation. `LockValueWritten` follows, unless the lock is lost first."""
        if isinstance(helper := self._active.get(request.attempt), _FileHelper):
            helper.process.send(f"write {request.generation}\n".encode())

    def release(self, attempt: int) -> None:
        """Release the lock, or cancel an attempt. No further input reports on this attempt."""
        if self._deferred is not None and self._deferred.attempt == attempt:
            self._deferred = None
        helper = self._active.pop(attempt, None)
        if helper is not None:
            self._terminate(helper)

    async def _send_request(self, helper: _FileHelper, request: AcquireLock) -> None:
        """Find the lock file's file system, then have the helper acquire or test the lock."""
        # No timeout here, because the core has one. A guess could mistake a local disk for a shared one.
        mount = await asyncio.to_thread(mount_of, self.lock)
        if self._active.get(request.attempt) is helper:
            helper.mount = mount
            helper.local_mount = str(mount) if mount and mount.is_local else ""
            if mount is not None and mount == self._proven_mount:
                # A user may have deleted it. On any other mount, a new one could keep out no other node.
                helper.process.send(os.fsencode(f"mkdir {os.path.dirname(self.lock)}\n"))
            hang_s, stall_s = self._timeouts
            verb = "look" if request.probe_only else f"take {self.slow_s:g} {hang_s:g} {stall_s:g}"
            helper.process.send(os.fsencode(f"{verb} {self.lock}\n"))

    # -- starting helpers ------------------------------------------------------------------

    @property
    def _is_file(self) -> bool:
        return bool(self.lock) and not self.lock.startswith("!")

    def _get_helper(self) -> _Helper:
        if len(self._terminating) >= HUNG_HELPERS_MAX:
            pids = ", ".join(str(helper.child.pid) for helper in self._terminating)
            raise HostError(
                f"cannot end {len(self._terminating)} old lock helpers (processes {pids}): they hang"
            )
        if not self._is_file:
            return self._start_program()
        helper, self._spare = self._spare or self._start_file_helper(), None
        return helper

    def _start_file_helper(self) -> _FileHelper:
        process = HelperProcess(self.children, "ctdbpy.daemon.helpers.lock_helper")
        helper = _FileHelper(process)
        process.listen(partial(self._on_data, helper), partial(self._on_disconnect, helper))
        return helper

    def _start_spare(self) -> None:
        if self._is_stopped or self._spare is not None or len(self._terminating) >= HUNG_HELPERS_MAX:
            return
        try:
            self._spare = self._start_file_helper()
        except HostError as error:
            self.log(f"{error}; the cluster lock's helper will be started when it is needed")

    def _start_program(self) -> _ExternalHelper:
        argv = split_command(self.lock[1:])
        if not argv:
            raise HostError(f"cannot run cluster lock '{self.lock}': there is no program after the '!'")
        output, output_end = os.pipe()
        errors, errors_end = os.pipe()
        try:
            child = self.children.spawn(
                argv,
                stdout=output_end,
                stderr=errors_end,
                death_signal=signal.SIGTERM,
                kill_group_on_exit=True,
                grace_s=self.lease_s,
            )
        except HostError:
            os.close(output)
            os.close(errors)
            raise
        finally:
            os.close(output_end)
            os.close(errors_end)
        helper = _ExternalHelper(child, output, errors)
        loop = asyncio.get_running_loop()
        for fd, reader in ((output, self._read_output), (errors, self._read_errors)):
            os.set_blocking(fd, False)
            loop.add_reader(fd, reader, helper)
        self.spawn(f"watch lock helper {child.pid}", self._watch(helper))
        return helper

    # -- replies from the helpers ---------------------------------------------------------

    def _on_disconnect(self, helper: _FileHelper, _reason: str) -> None:
        self._handle_loss(helper, f"its helper (process {helper.child.pid}) has ended")

    def _on_data(self, helper: _FileHelper, data: bytes) -> None:
        *lines, helper.received = (helper.received + data).split(b"\n")
        for line in lines:
            word, _, text = line.decode(errors="replace").partition(" ")
            if word == "lost":
                self._handle_loss(helper, text)
                return
            if word in (HELD, CONTENDED) and not helper.local_mount:
                self._proven_mount = helper.mount
            if word == HELD:
                self._handle_result(helper, LockOutcome.HELD, "", value=int(text) if text else None)
            elif word in _OUTCOMES:
                self._handle_result(helper, _OUTCOMES[word], text)
            elif helper.request is not None and word == "written":
                self.step(LockValueWritten(helper.request.attempt, text))
            elif helper.request is not None:
                self.step(LockStalled(helper.request.attempt, is_stalled=word == "stalled"))

    def _read_output(self, helper: _ExternalHelper) -> None:
        try:
            data = os.read(helper.output, LINE_BYTES_MAX)
        except (BlockingIOError, InterruptedError):
            return
        if helper.is_terminating:
            if not data:
                asyncio.get_running_loop().remove_reader(helper.output)
        elif not data:
            self._on_program_exit(helper)
        elif not helper.is_held:
            answer = data[:1].decode(errors="replace")
            outcome = _OUTCOMES.get(answer, LockOutcome.ERROR)
            self._read_errors(helper)
            text = "" if answer in _OUTCOMES else f"'{helper.child.argv[0]}' answers '{answer}', not 0 to 3"
            self._handle_result(helper, outcome, text or helper.last_line)

    async def _watch(self, helper: _ExternalHelper) -> None:
        """Wait for the helper to exit. Its stdout gives no EOF while one of its children keeps it open."""
        await helper.child.wait()
        if not helper.is_terminating:
            self._read_output(helper)
        if not helper.is_terminating:
            self._on_program_exit(helper)

    def _on_program_exit(self, helper: _ExternalHelper) -> None:
        self._read_errors(helper)
        name, pid = helper.child.argv[0], helper.child.pid
        self._handle_loss(helper, f"'{name}' (process {pid}) has ended {helper.last_line}".rstrip())

    def _read_errors(self, helper: _ExternalHelper) -> None:
        try:
            data = os.read(helper.errors, LINE_BYTES_MAX)
        except (BlockingIOError, InterruptedError):
            return
        if not data:
            asyncio.get_running_loop().remove_reader(helper.errors)
        *lines, helper.received = (helper.received + data).split(b"\n")
        if not data or len(helper.received) > LINE_BYTES_MAX:
            lines.append(helper.received)
            helper.received = b""
        for line in filter(None, lines):
            helper.last_line = line.decode(errors="replace")
            helper.lines += 1
            if helper.lines <= LINES_MAX:
                self.log(f"cluster lock: {helper.last_line}")

    def _handle_result(
        self, helper: _Helper, outcome: LockOutcome, text: str, value: int | None = None
    ) -> None:
        request = helper.request
        if request is None:
            return
        if outcome is LockOutcome.HELD and not request.probe_only:
            helper.is_held = True
            if isinstance(helper, _FileHelper):
                self._set_timer("ping", PING_INTERVAL_S, self._ping)
                self._set_timer("idle", START_DELAY_S, self._start_spare)
        else:
            del self._active[request.attempt]
            self._recycle(helper)
        self.step(LockAnswered(request.attempt, outcome, text, helper.local_mount, value))

    def _recycle(self, helper: _Helper) -> None:
        """After an attempt, keep a file helper as the spare; terminate any other helper."""
        if isinstance(helper, _FileHelper) and self._spare is None:
            helper.request = None
            self._spare = helper
        else:
            self._terminate(helper)

    def _handle_loss(self, helper: _Helper, reason: str) -> None:
        """Report that the process has exited, or that it has lost the lock."""
        request = helper.request
        if helper is self._spare:
            self._spare = None
        self._terminate(helper)
        if request is None:
            self.log(
                f"cluster lock: {reason} while it waited for work; another one is started when it is needed"
            )
            return
        del self._active[request.attempt]
        if helper.is_held:
            self.step(LockLost(request.attempt, reason))
        else:
            self.step(LockAnswered(request.attempt, LockOutcome.ERROR, reason))

    # -- pings and termination -----------------------------------------------------------------

    def _ping(self) -> None:
        """Show the lock's holder that the daemon's loop is running."""
        for helper in list(self._active.values()):
            if isinstance(helper, _FileHelper) and helper.is_held:
                self._set_timer("ping", PING_INTERVAL_S, self._ping)
                helper.process.send("ping {:g} {:g}\n".format(*self._timeouts).encode())

    def _terminate(self, helper: _Helper) -> None:
        helper.is_terminating = True
        self._terminating.add(helper)
        if isinstance(helper, _FileHelper):
            helper.process.close(kill=False)
        self.spawn(f"end lock helper {helper.child.pid}", self._reap(helper))

    async def _reap(self, helper: _Helper) -> None:
        if isinstance(helper, _FileHelper):
            # Our helper has nothing to clean up, and the kernel releases the lock.
            helper.child.kill()
        try:
            await helper.child.terminate()
        except HostError as error:
            self.log(f"cluster lock: {error}")
            await helper.child.wait()
        finally:
            if isinstance(helper, _ExternalHelper):
                # Close the pipes last: if the program wrote to a closed one, SIGPIPE would kill it.
                helper.close()
        self._terminating.discard(helper)
        if self._deferred is not None and not any(each.may_hold for each in self._terminating):
            request, self._deferred = self._deferred, None
            self.acquire(request)

    def _fail_deferred(self) -> None:
        request, self._deferred = self._deferred, None
        if request is not None:
            pids = ", ".join(str(helper.child.pid) for helper in self._terminating)
            text = f"an earlier lock helper (process {pids}), which may still hold the lock, does not end"
            self.step(LockAnswered(request.attempt, LockOutcome.TIMEOUT, text))

    def _set_timer(self, name: str, seconds: float, callback: Callable[[], None]) -> None:
        previous = self._timers.get(name)
        if previous is not None:
            previous.cancel()
        self._timers[name] = asyncio.get_running_loop().call_later(seconds, callback)
