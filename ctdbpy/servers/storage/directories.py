# SPDX-License-Identifier: GPL-3.0-or-later
"""Probes directories in a child process, so that a hung file system blocks the child and not the event.

Such a child cannot be killed while the file system hangs. It keeps a file locked, and no other child is
started until it has exited.
"""

from __future__ import annotations

import json
import os
import signal
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NoReturn

from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.runtime import checks
from ctdbpy.waiting import attempts, readable

_LOCK: Final = "directory-check"
#: With a timeout, this is how long a killed child of an earlier event may take to exit.
_EXIT_TIMEOUT_S: Final = 0.5
_POLL_INTERVAL_S: Final = 0.05


def check(what: str, directories: Sequence[str], *, timeout_s: float | None, state: Path) -> None:
    """Check each directory. Raises ServiceError about the first that is missing or does not answer.

    what: what they are, for the error text ("the iSCSI directory"). state: as for `probe_in_child`.
    """
    try:
        found = probe_in_child(directories, stat_directory, state=state, timeout_s=timeout_s)
    except TimeoutError as error:
        raise ServiceError(f"cannot reach {what} '{last_probed(state)}': {error}") from None
    for directory, each in zip(directories, found, strict=True):
        if isinstance(each, OSError):
            raise ServiceError(f"cannot reach {what} '{directory}': {each.strerror}")


def stat_directory(directory: str) -> None:
    """Raise OSError unless this is a directory."""
    # "/." triggers an automounter, and fails for a plain file.
    os.stat(f"{directory}/.")


def probe_in_child(
    directories: Sequence[str],
    probe: Callable[[str], Any],
    *,
    state: Path,
    timeout_s: float | None = None,
    is_killable: bool = True,
) -> list[Any]:
    """Call `probe` with each directory in a child. Returns its results, passed as JSON, or its OSErrors.

    state: the service's own directory, for the child's lock. Raises TimeoutError only with `timeout_s`, and
    CheckError if the child dies. is_killable: False lets the child outlive a cancelled event, to clean up.
    """
    if not directories:
        return []
    # Poll, because waiting for the lock itself has no timeout.
    for _ in attempts(_POLL_INTERVAL_S, _EXIT_TIMEOUT_S):
        with suppress(BlockingIOError), checks.locked(state / _LOCK, blocking=timeout_s is None) as lock:
            return _run_child(directories, probe, lock, timeout_s, is_killable=is_killable)
    raise TimeoutError("its file system still hangs")


def last_probed(state: Path) -> str:
    """The directory that the latest child is probing, or hangs on."""
    try:
        return os.fsdecode((state / _LOCK).read_bytes().partition(b"\0")[0])
    except OSError:
        return ""


def _run_child(
    directories: Sequence[str],
    probe: Callable[[str], Any],
    lock: int,
    timeout_s: float | None,
    *,
    is_killable: bool,
) -> list[Any]:
    deadline_s = time.monotonic() + (timeout_s or 0)
    read, write = os.pipe()
    child = os.fork()
    if child == 0:
        if not is_killable:
            os.setsid()
        _child_main(directories, probe, lock, write)
    os.close(write)
    output = b""
    try:
        while True:
            remaining_s = None if timeout_s is None else max(0.0, deadline_s - time.monotonic())
            if not readable([read], remaining_s):
                raise TimeoutError(f"no answer within {timeout_s:g} s")
            if not (chunk := os.read(read, 1 << 16)):
                break
            output += chunk
    except BaseException:
        # If the child hangs, it exits when the file system answers, and init reaps it.
        if is_killable:
            os.kill(child, signal.SIGKILL)
        raise
    finally:
        os.close(read)
    if os.waitpid(child, 0)[1] != 0:
        raise CheckError("cannot check directories: the process that probed them has failed or was killed")
    return [OSError(number, os.strerror(number)) if number else found for number, found in json.loads(output)]


def _child_main(directories: Sequence[str], probe: Callable[[str], Any], lock: int, write: int) -> NoReturn:
    status = 1
    try:
        # Close the event's output and its locks. Otherwise the daemon and the next event would wait for this
        # child after the script's end.
        for file in set(map(int, os.listdir("/proc/self/fd"))) - {lock, write}:
            with suppress(OSError):
                os.close(file)
        # Otherwise a library's socket could get the number of stderr, and its messages.
        while os.open(os.devnull, os.O_RDWR) < 2:
            pass
        found: list[tuple[int | None, Any]] = []
        for directory in directories:
            with suppress(OSError):  # The node's own disk may be full.
                os.pwrite(lock, os.fsencode(directory) + b"\0", 0)
            try:
                found.append((0, probe(directory)))
            except OSError as error:
                found.append((error.errno, None))
        with open(write, "w", encoding="ascii") as pipe:
            json.dump(found, pipe)
        status = 0
    finally:
        os._exit(status)
