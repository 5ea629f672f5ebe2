# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs a daemon on a lab host as systemd runs a service: with restarts, a start limit and a watchdog.

    unit.py UNIT_FILE COMMAND...
    unit.py REQUEST                 sends a request to the unit of this host

The times and limits are those of the unit file. Each start and end is a line of output, which `read_events`
parses. This is a program of its own that imports only the standard library, because a stack's nodes do not
have the lab.

Source: systemd.service(5), systemd.unit(5), sd_notify(3).
"""

from __future__ import annotations

import contextlib
import math
import os
import re
import select
import signal
import socket
import struct
import subprocess
import sys
import threading
import time

#: Events. An end is STOPPED if a request has caused it.
STARTED, ENDED, STOPPED, START_LIMIT = "started", "ended", "stopped", "start-limit"
#: Requests, which stand for `systemctl kill --signal=KILL`, `restart` and `stop`. They are datagrams to
#: NOTIFY_SOCKET, so they can be sent from outside the host.
KILL, RESTART, STOP = "LAB_KILL=1", "LAB_RESTART=1", "LAB_STOP=1"
NOTIFY_SOCKET = "/run/lab-notify"
#: struct ucred: pid, uid and gid.
_SENDER = struct.Struct("iII")
_WATCHDOG = "watchdog"
#: Events have the time of day, because a node with a kernel of its own has its own monotonic clock.
_BOOTED_S = time.time() - time.monotonic()
#: With `Restart=on-failure`, a daemon stays down after these exit codes.
_CLEAN = (0, -signal.SIGHUP, -signal.SIGINT, -signal.SIGTERM, -signal.SIGPIPE)


def main() -> int:
    """Run the daemon until it ends for good. Returns 0 if it has ended cleanly."""
    if sys.argv[1] in (KILL, RESTART, STOP):
        send_request(NOTIFY_SOCKET, sys.argv[1])
        return 0
    with open(sys.argv[1], encoding="utf-8") as file:
        unit = dict(re.findall(r"^(\w+)=(.*)$", file.read(), re.MULTILINE))
    interval_s = _seconds(unit.get("StartLimitIntervalSec", "10"))
    burst = int(unit.get("StartLimitBurst", "5"))
    interval_began_s, starts, restarts = -math.inf, 0, 0
    while True:
        if time.monotonic() - interval_began_s > interval_s:
            interval_began_s, starts = time.monotonic(), 0
        starts += 1
        if interval_s and burst and starts > burst:
            _report(START_LIMIT, burst)
            return 1
        code, cause = _run(sys.argv[2:], unit)
        expected = {KILL: (-signal.SIGKILL,), RESTART: (0, -signal.SIGTERM), STOP: (0, -signal.SIGTERM)}
        _report(STOPPED if code in expected.get(cause, ()) else ENDED, code)
        if cause == STOP:
            return int(code not in _CLEAN)
        if cause == RESTART:
            continue
        is_clean = code in _CLEAN and cause != _WATCHDOG
        is_restarted = unit.get("Restart") == "always" or (
            unit.get("Restart") == "on-failure" and not is_clean
        )
        if not is_restarted or str(code) in unit.get("RestartPreventExitStatus", "").split():
            return int(not is_clean)
        time.sleep(_restart_delay_s(unit, restarts))
        restarts += 1


def read_events(output: str) -> list[tuple[float, str, int]]:
    """Return the events in this program's output: monotonic time, kind, and pid, exit code or limit."""
    lines = re.findall(r"^unit: at ([\d.]+): ([\w-]+) (-?\d+)$", output, re.MULTILINE)
    return [(float(at_s) - _BOOTED_S, kind, int(number)) for at_s, kind, number in lines]


def send_request(notify_socket: str | os.PathLike[str], request: str) -> None:
    """Send a request to a unit. Raises OSError if its daemon does not run, or is stopping."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
        sender.sendto(request.encode(), os.fspath(notify_socket))


def _run(argv: list[str], unit: dict[str, str]) -> tuple[int, str]:
    """Run the daemon once. Returns its exit code, and why it was told to end: "" if it was not."""
    watchdog_s = _seconds(unit.get("WatchdogSec", "0"))
    environment = {**os.environ, "NOTIFY_SOCKET": NOTIFY_SOCKET}
    if watchdog_s:
        environment["WATCHDOG_USEC"] = str(round(watchdog_s * 1e6))
    if os.path.exists(NOTIFY_SOCKET):
        os.unlink(NOTIFY_SOCKET)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notices:
        notices.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        notices.bind(NOTIFY_SOCKET)
        daemon = subprocess.Popen(argv, env=environment, start_new_session=True)
        _report(STARTED, daemon.pid)
        with _watch_exit(daemon.pid) as end:
            cause = _watch(notices, daemon.pid, end.fileno(), watchdog_s)
    if cause in (_WATCHDOG, RESTART, STOP):
        is_hung = cause == _WATCHDOG
        daemon.send_signal(signal.SIGABRT if is_hung else signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired):
            daemon.wait(_seconds(unit.get("TimeoutAbortSec" if is_hung else "TimeoutStopSec", "90")))
    daemon.kill()
    return daemon.wait(), cause


def _watch(notices: socket.socket, pid: int, end: int, watchdog_s: float) -> str:
    """Wait for the daemon's end, the watchdog's timeout, or a request. Returns the cause for `_run`."""
    is_watched, fed_s = False, time.monotonic()
    while True:
        left_s = max(0.0, fed_s + watchdog_s - time.monotonic()) if is_watched and watchdog_s else None
        ready = select.select([notices.fileno(), end], [], [], left_s)[0]
        if end in ready or not ready:
            return "" if ready else _WATCHDOG
        message, ancillary, _flags, _address = notices.recvmsg(4096, socket.CMSG_SPACE(_SENDER.size))
        for line in message.decode(errors="replace").splitlines():
            if line in (KILL, RESTART, STOP):
                return line
            if _SENDER.unpack(ancillary[0][2])[0] != pid:
                continue  # NotifyAccess=main. An smbd that the daemon has started says READY, too.
            name, _equals, value = line.partition("=")
            if name == "WATCHDOG_USEC":
                watchdog_s = int(value) / 1e6
            if name in ("READY", "WATCHDOG", "WATCHDOG_USEC"):
                fed_s = time.monotonic()
            is_watched = (is_watched or name == "READY") and name != "STOPPING"


def _restart_delay_s(unit: dict[str, str], restarts: int) -> float:
    first_s, steps = _seconds(unit.get("RestartSec", "100ms")), int(unit.get("RestartSteps", "0"))
    if not steps or "RestartMaxDelaySec" not in unit:
        return first_s
    return first_s * math.pow(_seconds(unit["RestartMaxDelaySec"]) / first_s, min(1, restarts / steps))


def _seconds(text: str) -> float:
    number = text.rstrip("mins")
    return float(number) * {"ms": 0.001, "": 1, "s": 1, "min": 60}[text[len(number) :]]


def _report(kind: str, number: int) -> None:
    print(f"unit: at {time.time():.3f}: {kind} {number}", flush=True)


def _watch_exit(pid: int) -> socket.socket:
    """Return a socket that is readable when a child has ended. Some builds of Python lack `os.pidfd_open`."""
    end, other_end = socket.socketpair()

    def wait() -> None:
        with other_end, contextlib.suppress(ChildProcessError):
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)

    threading.Thread(target=wait, daemon=True).start()
    return end


if __name__ == "__main__":
    sys.exit(main())
