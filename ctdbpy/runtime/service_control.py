# SPDX-License-Identifier: GPL-3.0-or-later
"""Starts and stops daemons: through systemd where it runs, else by plain commands (containers, the lab).

Administrators can choose with CTDB_SERVICE_MANAGER ("systemd" or "commands").
"""

from __future__ import annotations

import fcntl
import os
import select
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy import syscalls
from ctdbpy.errors import ServiceError
from ctdbpy.runtime import addresses, commands, state
from ctdbpy.runtime.node import Node
from ctdbpy.waiting import attempts

#: This directory exists only if systemd is the init process.
_SYSTEMD: Final = Path("/run/systemd/system")
_UNIT_DIRECTORIES: Final = (
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
)
#: Less than EventScriptTimeout (30 s), so that the event ends with our error text.
_COMMAND_TIMEOUT_S: Final = 25.0
_LISTEN_TIMEOUT_S: Final = 12.0
_POLL_INTERVAL_S: Final = 0.05
_STOP_TIMEOUT_S: Final = 10.0
_KILL_TIMEOUT_S: Final = 3.0
_START_LOCK_TIMEOUT_S: Final = 2.0
_SHOW_TIMEOUT_S: Final = 3.0
#: How long systemd may take to notice that a process has exited.
_REAP_TIMEOUT_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class Daemon:
    """A daemon program: its systemd unit, and how to start and find it without systemd.

    units: possible names of the unit; the first one that is installed is used. command: starts it in the
    background. process: the name of its processes. pid_file: where it writes its main process id. listens: it
    counts as started only when it listens on a TCP port, as with its unit; the command returns long before.
    """

    units: tuple[str, ...]
    command: tuple[str, ...]
    process: str
    pid_file: Path | None = None
    listens: bool = False


def start(node: Node, daemon: Daemon) -> None:
    """Start the daemon. Under systemd this does nothing if it runs already. Raises ServiceError."""
    if is_systemd(node):
        _systemctl("start", daemon)
    else:
        with _start_lock(node, daemon):
            _start(daemon)
    state.mark(supervision_file(node, daemon))


def stop(node: Node, daemon: Daemon) -> None:
    """Stop the daemon and all its processes, by SIGKILL if needed.

    Does nothing if none runs. Raises ServiceError.
    """
    _end_supervision(node, daemon)
    if is_systemd(node):
        _stop_unit(daemon)
        return
    # Does not wait for `_start_lock`: a start that hangs must not delay the stop.
    _stop(daemon)


def kill(node: Node, daemon: Daemon) -> None:
    """Send SIGKILL to all processes of the daemon. Raises ServiceError.

    A process that hangs in the kernel is no failure: it runs no more code, and ends with its mount.
    """
    _end_supervision(node, daemon)
    if is_systemd(node):
        argv = ["systemctl", "kill", "--signal=KILL", unit_of(daemon)]
        commands.run(argv, timeout_s=_STOP_TIMEOUT_S, check=False)
        # Otherwise `Restart=` could start it again.
        commands.run(["systemctl", "stop", "--no-block", unit_of(daemon)], timeout_s=_STOP_TIMEOUT_S)
        return
    killed: set[int] = set()
    # A process may have forked meanwhile.
    while found := [pid for pid in processes(daemon) if pid not in killed]:
        _signal_and_wait(found, signal.SIGKILL, _KILL_TIMEOUT_S)
        killed.update(found)


def restart(node: Node, daemon: Daemon) -> None:
    """Stop the daemon if it runs, and start it. Raises ServiceError."""
    _end_supervision(node, daemon)
    if is_systemd(node):
        _stop_unit(daemon)
        _systemctl("start", daemon)
    else:
        with _start_lock(node, daemon):
            _stop(daemon)
            _start(daemon)
    state.mark(supervision_file(node, daemon))


def crash(daemon: Daemon) -> None:
    """End all processes of the daemon at once. The supervisor then restarts it. Raises ServiceError."""
    survivors = _signal_and_wait(processes(daemon), signal.SIGKILL, _KILL_TIMEOUT_S)
    if survivors:
        raise ServiceError(
            f"cannot stop '{daemon.process}': "
            f"process {survivors[0]} survived SIGKILL for {_KILL_TIMEOUT_S:g} s"
        )


def reload(node: Node, daemon: Daemon) -> None:
    """Make the daemon read its configuration again. Raises ServiceError, even if it does not run."""
    if is_systemd(node):
        _systemctl("reload", daemon)
        return
    pid = main_process(daemon)
    if pid is None:
        raise ServiceError(f"cannot reload '{daemon.process}': it does not run")
    os.kill(pid, signal.SIGHUP)


def is_running(node: Node, daemon: Daemon) -> bool:
    """Whether the daemon runs, according to systemd or to its processes. It may hang nevertheless."""
    if is_systemd(node):
        result = commands.run(
            ["systemctl", "is-active", "--quiet", unit_of(daemon)], timeout_s=_COMMAND_TIMEOUT_S, check=False
        )
        return result.status == 0
    return bool(processes(daemon))


def check_not_stopped(daemon: Daemon) -> None:
    """Raise ServiceError if a signal has stopped the daemon: waiting for its answer would be pointless."""
    pid = main_process(daemon)
    with suppress(OSError):  # It has exited meanwhile.
        if pid is not None and _stat_fields(pid)[0] == "T":
            raise ServiceError(f"cannot use {daemon.process}: a signal has stopped its process {pid}")


def processes(daemon: Daemon) -> list[int]:
    """The ids of the daemon's processes, without those of other containers on this machine."""
    own = os.readlink("/proc/self/ns/pid")
    found = []
    for entry in os.listdir("/proc"):
        if not entry.isdigit():
            continue
        try:
            if _has_name(entry, daemon.process) and os.readlink(f"/proc/{entry}/ns/pid") == own:
                found.append(int(entry))
        except OSError:
            pass  # The process has exited, or this user may not look at it.
    return found


def main_process(daemon: Daemon) -> int | None:
    """The process in its pid file, or else one whose parent is not a process of the daemon.

    None if none runs.
    """
    running = processes(daemon)
    if (recorded_pid := _read_pid_file(daemon)) in running:
        return recorded_pid
    return next((pid for pid in running if _parent(pid) not in running), None)


def reported_pid(node: Node, daemon: Daemon) -> int | None:
    """The main process according to systemd or the pid file, None if that has exited. Raises ServiceError.

    Unlike `main_process`, this is never a child that has outlived its parent.
    """
    pid = int(_unit_properties(daemon).get("MainPID", 0)) if is_systemd(node) else _read_pid_file(daemon)
    with suppress(OSError):
        if _has_name(str(pid), daemon.process):
            return pid
    return None


def has_crashed(node: Node, daemon: Daemon) -> bool:
    """Whether the main process has exited although it was not asked to. Raises ServiceError."""
    if not is_systemd(node):
        # A daemon that exits cleanly deletes its pid file.
        return _read_pid_file(daemon) != 0 and reported_pid(node, daemon) is None
    for _ in attempts(_POLL_INTERVAL_S, _REAP_TIMEOUT_S):
        if (unit := _unit_properties(daemon)).get("MainPID") == "0" or reported_pid(node, daemon) is not None:
            break
    if unit.get("MainPID") != "0":
        return False
    # A unit also fails if its process crashes or is killed during `systemctl stop`.
    was_stopping = int(unit["ActiveExitTimestampMonotonic"]) < int(unit["ExecMainExitTimestampMonotonic"])
    return unit["Result"] in ("oom-kill", "watchdog") or (unit["Result"] != "success" and not was_stopping)


def identify(pid: int) -> str:
    """A process's id and start time, which together are unique. Empty if there is no such process."""
    try:
        return f"{pid} {_stat_fields(pid)[19]}"
    except OSError:
        return ""


def open_pidfd(process: str) -> int | None:
    """A pidfd of a process from `identify`, or None if it is gone."""
    pid = int(process.partition(" ")[0] or 0)
    if not process or identify(pid) != process:
        return None
    with suppress(ProcessLookupError):
        pidfd = syscalls.pidfd_open(pid)
        if identify(pid) == process:
            return pidfd
        os.close(pidfd)
    return None


def has_unit(daemon: Daemon) -> bool:
    """Whether one of its systemd units is installed."""
    return _is_installed(unit_of(daemon))


def starts_at_boot(node: Node, daemon: Daemon) -> bool:
    """Whether systemd runs, and the daemon's unit is enabled. Raises ServiceError."""
    if not is_systemd(node):
        return False
    argv = ["systemctl", "is-enabled", unit_of(daemon)]
    return commands.run(argv, timeout_s=_COMMAND_TIMEOUT_S, check=False).output.strip() == "enabled"


def reset_start_limit(node: Node, daemon: Daemon) -> None:
    """Let systemd start a unit whose last starts have failed. Raises ServiceError."""
    if is_systemd(node):
        commands.run(
            ["systemctl", "reset-failed", unit_of(daemon)], timeout_s=_COMMAND_TIMEOUT_S, check=False
        )


def supervision_file(node: Node, daemon: Daemon) -> Path:
    """The state file of supervisor.py for a daemon. Without it the daemon is not restarted.

    It is empty from a start until the first check.
    """
    return node.state / "supervised" / daemon.process


def is_systemd(node: Node) -> bool:
    """Whether systemd manages daemons here. Raises ServiceError if the option has an invalid value."""
    manager = node.option("CTDB_SERVICE_MANAGER")
    if manager not in ("", "systemd", "commands"):
        raise node.option_error("CTDB_SERVICE_MANAGER", "it must be 'systemd' or 'commands'")
    return manager == "systemd" or (not manager and _SYSTEMD.is_dir())


@contextmanager
def _start_lock(node: Node, daemon: Daemon) -> Iterator[None]:
    """Allow one start of a daemon at a time.

    An event that timed out may still run when the next one begins. Without this lock it could stop the daemon
    that the newer event has started, and then be killed before it starts the daemon again.
    """
    # In the directory that survives a restart of our daemon: the older event may belong to an earlier one.
    with (node.state_dir("lasting") / f"{daemon.process}.start").open("a") as file:
        # Poll, because waiting for the lock itself has no timeout.
        for _ in attempts(_POLL_INTERVAL_S, _START_LOCK_TIMEOUT_S):
            with suppress(BlockingIOError):
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
        else:
            raise ServiceError(
                f"cannot start '{daemon.process}': an earlier event that hangs is about to start it"
            )
        yield


def _end_supervision(node: Node, daemon: Daemon) -> None:
    """Keep the supervisor from mistaking our own SIGKILL for a crash."""
    with suppress(OSError):
        supervision_file(node, daemon).unlink()


def _start(daemon: Daemon) -> None:
    commands.run(daemon.command, timeout_s=_COMMAND_TIMEOUT_S)
    if daemon.listens:
        _wait_listening(daemon)


def _stop(daemon: Daemon) -> None:
    _signal_and_wait(processes(daemon), signal.SIGTERM, _STOP_TIMEOUT_S)
    crash(daemon)


def _wait_listening(daemon: Daemon) -> None:
    """Wait until one of its processes listens. Raises ServiceError if all have exited, or on timeout."""
    # Poll, because the kernel does not report when another process begins to listen.
    for _ in attempts(_POLL_INTERVAL_S, _LISTEN_TIMEOUT_S):
        running = processes(daemon)
        if not running:
            raise ServiceError(f"cannot start '{daemon.process}': it exited at once; its own log says why")
        if any(addresses.is_listener(pid) for pid in running):
            return
    raise ServiceError(
        f"cannot start '{daemon.process}': process {running[0]} listens on no TCP port after "
        f"{_LISTEN_TIMEOUT_S:g} s; its own log says what it waits for"
    )


def _stop_unit(daemon: Daemon) -> None:
    """systemd gives a daemon that hangs 90 s to exit, which is longer than an event may take."""
    unit = unit_of(daemon)
    try:
        commands.run(["systemctl", "stop", unit], timeout_s=_STOP_TIMEOUT_S)
    except ServiceError:
        commands.run(["systemctl", "kill", "--signal=KILL", unit], timeout_s=_KILL_TIMEOUT_S, check=False)
        commands.run(["systemctl", "stop", unit], timeout_s=_STOP_TIMEOUT_S)


def _systemctl(verb: str, daemon: Daemon) -> None:
    commands.run(["systemctl", verb, unit_of(daemon)], timeout_s=_COMMAND_TIMEOUT_S)


def _unit_properties(daemon: Daemon) -> dict[str, str]:
    names = "MainPID,Result,ActiveExitTimestampMonotonic,ExecMainExitTimestampMonotonic"
    result = commands.run(
        ["systemctl", "show", f"--property={names}", unit_of(daemon)], timeout_s=_SHOW_TIMEOUT_S
    )
    return dict(line.partition("=")[::2] for line in result.output.splitlines())


def _read_pid_file(daemon: Daemon) -> int:
    """The number in the daemon's pid file, or 0."""
    try:
        return int(daemon.pid_file.read_text(encoding="ascii")) if daemon.pid_file else 0
    except (OSError, ValueError):
        return 0


def unit_of(daemon: Daemon) -> str:
    """The first of its unit names that is installed.

    If none is, the first one, so that systemd reports it.
    """
    return next(filter(_is_installed, daemon.units), daemon.units[0])


def is_masked(unit: str) -> bool:
    """Whether systemd would refuse to start a service. This starts no program."""
    return any(os.path.realpath(f"{each}/{unit}.service") == os.devnull for each in _UNIT_DIRECTORIES)


def has_boot_link(unit: str) -> bool:
    """Whether a service is enabled in the usual way. Unlike `starts_at_boot`, this starts no program."""
    return os.path.lexists(f"{_UNIT_DIRECTORIES[0]}/multi-user.target.wants/{unit}.service")


def _is_installed(unit: str) -> bool:
    return any(os.path.exists(f"{directory}/{unit}.service") for directory in _UNIT_DIRECTORIES)


def _has_name(pid: str, name: str) -> bool:
    """Whether a process is alive and has this name, either of its program or of the script that it runs."""
    with open(f"/proc/{pid}/stat", encoding="ascii", errors="replace") as file:
        before, _, after = file.read().rpartition(")")
    if after.split(maxsplit=1)[0] in "ZX":
        return False
    # The kernel stores only 15 bytes of the name.
    if before.partition("(")[2] == name[:15]:
        return True
    program = os.readlink(f"/proc/{pid}/exe").removesuffix(" (deleted)")
    return os.path.basename(program) == name


def _parent(pid: int) -> int:
    try:
        return int(_stat_fields(pid)[1])
    except FileNotFoundError:
        return 0


def _stat_fields(pid: int) -> list[str]:
    """The fields of /proc/PID/stat from the state on."""
    with open(f"/proc/{pid}/stat", encoding="ascii", errors="replace") as file:
        return file.read().rpartition(")")[2].split()


def _signal_and_wait(pids: list[int], signum: signal.Signals, timeout_s: float) -> list[int]:
    """Send a signal to processes and wait until they have exited. Returns those that have not."""
    deadline_s = time.monotonic() + timeout_s
    poll = select.poll()
    waiting: dict[int, int] = {}
    try:
        for pid in pids:
            try:
                pidfd = syscalls.pidfd_open(pid)
            except ProcessLookupError:
                continue
            waiting[pidfd] = pid
            # Register first: if the process has exited meanwhile, its descriptor is readable at once.
            poll.register(pidfd, select.POLLIN)
            with suppress(ProcessLookupError):
                syscalls.pidfd_send_signal(pidfd, signum)
        alive = dict(waiting)
        while alive and (remaining_s := deadline_s - time.monotonic()) > 0:
            for pidfd, _ in poll.poll(remaining_s * 1000):
                poll.unregister(pidfd)
                del alive[pidfd]
    finally:
        for pidfd in waiting:
            os.close(pidfd)
    return list(alive.values())
