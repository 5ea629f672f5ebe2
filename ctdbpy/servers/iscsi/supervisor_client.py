# SPDX-License-Identifier: GPL-3.0-or-later
"""Lets event scripts find, start, query and kill the tgtd supervisor, and kill its tgtds."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import socket
import struct
import subprocess
import sys
import time
from pathlib import Path
from typing import Any, Final

from ctdbpy import syscalls
from ctdbpy.errors import ServiceError
from ctdbpy.host.process.agent_calls import through_agent
from ctdbpy.runtime.node import Node
from ctdbpy.waiting import readable

#: After this many failures in a row of a tgtd, `monitor` fails.
FAILURES_MAX: Final = 3
#: How long a supervisor may take to start, and to answer.
START_TIMEOUT_S: Final = 15.0
REPLY_TIMEOUT_S: Final = 5.0
#: Longer than the supervisor itself waits for a killed tgtd.
KILL_TIMEOUT_S: Final = 8.0
_REPLY_BYTES_MAX: Final = 1 << 20
#: A new supervisor says there that it is ready, or why it exits.
_STDERR: Final = "2"

#: struct flock: type, whence, start, length, pid.
_FLOCK: Final = "hhqqi"


def lock_holder(path: Path) -> int:
    """The process that has a file locked. 0: none, or no such file. Below 0: a process of another node.

    Some cluster file systems also give a number below 0 for processes of this node.
    """
    try:
        fd = os.open(path, os.O_RDWR)
    except FileNotFoundError:
        return 0
    try:
        query = struct.pack(_FLOCK, fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
        found = struct.unpack(_FLOCK, fcntl.fcntl(fd, fcntl.F_GETLK, query)[: len(query)])
    finally:
        os.close(fd)
    return 0 if found[0] == fcntl.F_UNLCK else int(found[4])


def write_declaration(directory: Path, text: str) -> None:
    """Write the targets to serve into declared.json, which the supervisor reads."""
    temporary = directory / "declared.json.new"
    temporary.unlink(missing_ok=True)
    # The file may hold passwords.
    fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(fd, "w", encoding="utf-8") as file:
        file.write(text)
    temporary.rename(directory / "declared.json")


def read_declaration(directory: Path) -> str:
    """The text of declared.json; empty if there is none."""
    try:
        return (directory / "declared.json").read_text(encoding="utf-8")
    except FileNotFoundError:
        return ""


def ensure_running(node: Node, directory: Path) -> bool:
    """Start the supervisor unless it runs. Returns whether it was started. Raises ServiceError."""
    if lock_holder(directory / "keeper"):
        return False
    (directory / "log").unlink(missing_ok=True)  # Up to release 0.4, it had a log of its own.
    read_fd, write_fd = os.pipe()
    with os.fdopen(read_fd, "rb", buffering=0) as ready:
        daemon = node.option("CTDB_SOCKET")
        module = "ctdbpy.services.iscsi.supervisor"
        argv = [sys.executable, "-P", "-m", module, str(directory), daemon, _STDERR]
        # As a fork of the agent it needs less memory. It does not depend on the agent afterwards.
        argv = through_agent(node.daemon_socket, argv)
        # A session of its own, because all processes of an event are killed when it takes too long.
        subprocess.Popen(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=write_fd,
            start_new_session=True,
            cwd="/",
        ).returncode = 0  # marks it as exited: Popen would warn at exit that it still runs
        os.close(write_fd)
        _wait_ready(ready.fileno())
    return True


def _wait_ready(pipe: int) -> None:
    """Read what a new supervisor prints, until it is ready. Raises ServiceError."""
    deadline_s = time.monotonic() + START_TIMEOUT_S
    output = b""
    while b"ready" not in output.splitlines():
        if not readable([pipe], max(0.0, deadline_s - time.monotonic())):
            raise ServiceError(
                f"cannot start the iSCSI supervisor: it is not ready after {START_TIMEOUT_S:g} s"
            )
        if not (part := os.read(pipe, _REPLY_BYTES_MAX)):
            last_line = output.decode(errors="replace").strip().rpartition("\n")[2]
            raise ServiceError(f"cannot start the iSCSI supervisor: it exited at once; it said '{last_line}'")
        output += part


def send_request(directory: Path, request: str, *, timeout_s: float = REPLY_TIMEOUT_S) -> dict[str, Any]:
    """Send a request to the supervisor and return its answer.

    Raises ServiceError if it fails or does not answer.
    """
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
            connection.settimeout(timeout_s)
            connection.connect(str(directory / "control"))
            connection.sendall(f"{request}\n".encode())
            with connection.makefile("rb") as stream:
                line = stream.readline(_REPLY_BYTES_MAX)
    except TimeoutError:
        raise ServiceError(
            f"cannot ask the iSCSI supervisor: no answer to '{request}' within {timeout_s:g} s"
        ) from None
    except OSError as error:
        raise ServiceError(f"cannot ask the iSCSI supervisor: {error.strerror}") from None
    if not line:
        raise ServiceError(
            f"cannot ask the iSCSI supervisor: it exited during '{request}'; see the node's log"
        )
    reply: dict[str, Any] = json.loads(line)
    if problem := reply.get("error"):
        raise ServiceError(str(problem))
    return reply


def kill(lock_file: Path, what: str, *, timeout_s: float = KILL_TIMEOUT_S) -> None:
    """Kill the process that has locked `lock_file`, if any.

    Raises ServiceError if it does not exit in time.
    """
    deadline_s = time.monotonic() + timeout_s
    while (pid := lock_holder(lock_file)) > 0:
        try:
            pidfd = syscalls.pidfd_open(pid)
        except ProcessLookupError:
            continue  # The process has just exited, and its lock with it.
        try:
            # Another process may have got this id since. The lock shows whether it is still the same one.
            if lock_holder(lock_file) != pid:
                continue
            syscalls.pidfd_send_signal(pidfd, signal.SIGKILL)
            remaining_s = max(0.0, deadline_s - time.monotonic())
            if not readable([pidfd], remaining_s):
                raise ServiceError(
                    f"cannot kill {what} (process {pid}): it hangs in the kernel, see /proc/{pid}/stack; "
                    "until it exits, no other node can serve its LUNs"
                )
        except ProcessLookupError:
            pass
        finally:
            os.close(pidfd)


def lock_files(directory: Path) -> dict[str, Path]:
    """The lock file of each address that has or had a tgtd. A running tgtd has its file locked."""
    return {path.name.removesuffix(".note"): path for path in sorted(directory.glob("*.note"))}
