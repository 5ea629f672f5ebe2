# SPDX-License-Identifier: GPL-3.0-or-later
"""Lets event scripts find, start, query and kill the tgtd supervisor, and kill its tgtds."""

from __future__ import annotations

import fcntl
import json
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import time
from pathlib import Path
from typing import Any, Final

from ctdbpy.errors import ServiceError

#: After this many failures in a row of a tgtd, `monitor` fails.
FAILURES_MAX: Final = 3
#: How long a supervisor may take to start, and to answer.
START_LIMIT_S: Final = 15.0
ANSWER_LIMIT_S: Final = 5.0
#: Longer than the supervisor itself waits for a killed tgtd.
END_LIMIT_S: Final = 8.0
_ANSWER_BYTES_MAX: Final = 1 << 20

#: struct flock: type, whence, start, length, pid.
_FLOCK: Final = "hhqqi"


def holder(path: Path) -> int:
    """The process that has a file locked. 0: none, or no such file. Below 0: a process of another node.

    Some cluster file systems also give a number below 0 for processes of this node.
    """
    try:
        fd = os.open(path, os.O_RDWR)
    except FileNotFoundError:
        return 0
    try:
        wanted = struct.pack(_FLOCK, fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
        found = struct.unpack(_FLOCK, fcntl.fcntl(fd, fcntl.F_GETLK, wanted)[: len(wanted)])
    finally:
        os.close(fd)
    return 0 if found[0] == fcntl.F_UNLCK else int(found[4])


def declare(directory: Path, text: str) -> None:
    """Write the targets to serve into declared.json, which the supervisor reads."""
    draft = directory / "declared.json.new"
    draft.unlink(missing_ok=True)
    # The file may hold passwords.
    fd = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(fd, "w", encoding="utf-8") as file:
        file.write(text)
    draft.rename(directory / "declared.json")


def noted(directory: Path) -> str:
    """The text of declared.json; empty if there is none."""
    try:
        return (directory / "declared.json").read_text(encoding="utf-8")
    except FileNotFoundError:
        return ""


def ensure(directory: Path) -> bool:
    """Start the supervisor unless it runs. Returns whether it was started. Raises ServiceError."""
    if holder(directory / "keeper"):
        return False
    log = directory / "log"
    reading, writing = os.pipe()
    with log.open("ab") as out, os.fdopen(reading, "rb", buffering=0) as ready:
        daemon = os.environ.get("CTDB_SOCKET", "")
        keeper = "ctdbpy.services.iscsi.supervisor"
        argv = [sys.executable, "-P", "-m", keeper, str(directory), daemon, str(writing)]
        # A session of its own, because all processes of an event are killed when it takes too long.
        subprocess.Popen(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=out,
            pass_fds=[writing],
            start_new_session=True,
            cwd="/",
        ).returncode = 0  # marks it as exited: Popen would warn at exit that it still runs
        os.close(writing)
        if not select.select([ready], [], [], START_LIMIT_S)[0]:
            raise ServiceError(
                f"cannot start the iSCSI supervisor: it is not ready after {START_LIMIT_S:g} s"
            )
        if not ready.read():
            raise ServiceError(
                f"cannot start the iSCSI supervisor: it exited at once; '{log}' ends {_end(log)}"
            )
    return True


def ask(directory: Path, order: str, *, timeout_s: float = ANSWER_LIMIT_S) -> dict[str, Any]:
    """Send a request to the supervisor and return its answer.

    Raises ServiceError if it fails or does not answer.
    """
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
            connection.settimeout(timeout_s)
            connection.connect(str(directory / "control"))
            connection.sendall(f"{order}\n".encode())
            with connection.makefile("rb") as answers:
                line = answers.readline(_ANSWER_BYTES_MAX)
    except TimeoutError:
        raise ServiceError(
            f"cannot ask the iSCSI supervisor: no answer to '{order}' within {timeout_s:g} s"
        ) from None
    except OSError as error:
        raise ServiceError(f"cannot ask the iSCSI supervisor: {error.strerror}") from None
    if not line:
        raise ServiceError(
            f"cannot ask the iSCSI supervisor: it exited during '{order}', see '{directory / 'log'}'"
        )
    answer: dict[str, Any] = json.loads(line)
    if problem := answer.get("error"):
        raise ServiceError(str(problem))
    return answer


def kill(note: Path, what: str, *, limit_s: float = END_LIMIT_S) -> None:
    """Kill the process that has locked `lock_file`, if any.

    Raises ServiceError if it does not exit in time.
    """
    deadline_s = time.monotonic() + limit_s
    while (pid := holder(note)) > 0:
        try:
            pidfd = os.pidfd_open(pid)
        except ProcessLookupError:
            continue  # The process has just exited, and its lock with it.
        try:
            # Another process may have got this id since. The lock shows whether it is still the same one.
            if holder(note) != pid:
                continue
            signal.pidfd_send_signal(pidfd, signal.SIGKILL)
            left_s = max(0.0, deadline_s - time.monotonic())
            if not select.select([pidfd], [], [], left_s)[0]:
                raise ServiceError(
                    f"cannot kill {what} (process {pid}): it hangs in the kernel, see /proc/{pid}/stack; "
                    "until it exits, no other node can serve its LUNs"
                )
        except ProcessLookupError:
            pass
        finally:
            os.close(pidfd)


def notes(directory: Path) -> dict[str, Path]:
    """The lock file of each address that has or had a tgtd. A running tgtd has its file locked."""
    return {path.name.removesuffix(".note"): path for path in sorted(directory.glob("*.note"))}


def _end(log: Path) -> str:
    lines = log.read_text(encoding="utf-8", errors="replace").strip().splitlines()
    return f"'{lines[-1].strip()}'" if lines else "with nothing"
