# SPDX-License-Identifier: GPL-3.0-or-later
"""Locks every backing file, however long that takes, and then execs tgtd.

This file is run by a bare interpreter (`python3 -I -S launch.py REQUEST`), which starts in 10 ms. REQUEST is
JSON: note (a local lock file, whose lock identifies the running process), report (a
descriptor), files (paths of the backing files), argv.

An fcntl lock belongs to the process and survives exec, so tgtd itself then holds the locks. They are released
only when its last thread has exited, even if that thread hangs in a write. The backing files themselves are
locked, and not separate lock files, so that another path to the same file leads to the same lock.

No process can give a lock to a tgtd that already runs. So for files that are added later, REQUEST has tgtd (a
pidfd) instead of note and argv. This process, a *locker*, then holds the locks until that tgtd has exited.

Lines written to `report`: `waiting PATH`, then `locked`. Or `failed REASON`, and the process exits with
status 1. A file in REQUEST's `skips` that is missing or unfit gets `skipped [PATH, REASON]` instead.
So does one whose file system is in `unmounted` (reasons by path), missing or read-only, unless all are.
If REQUEST has `sizes`, each locked file gets `size [PATH, BYTES]`.

After a package upgrade the old supervisor runs the new file, so REQUEST and the reports are fixed.
"""

from __future__ import annotations

import fcntl
import json
import os
import select
import signal
import stat
import sys

#: How often to lock a file again that was replaced while it was being locked.
_LOCK_ATTEMPTS = 5
_BLOCK_BYTES = 512


class LaunchError(Exception):
    """A backing file cannot be served."""


def main() -> None:
    """Lock the files of the request. Then run its program in this process, or wait for its tgtd to end."""
    request = json.loads(sys.argv[1])
    report_fd = request["report"]
    try:
        skipped = _skip_without_storage(request, report_fd)
        skipped += [
            path for path in request.get("skips", ()) if path not in skipped and _skip(path, report_fd)
        ]
        request["files"] = [path for path in request["files"] if path not in skipped]
        if "tgtd" in request:
            _lock_all(request, report_fd)
            # The supervisor's death sends SIGTERM, and the tgtd may still write after that.
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            _report(report_fd, "locked")
            # Not select(): the supervisor of many addresses may pass a descriptor above its limit.
            poll = select.poll()
            poll.register(request["tgtd"], select.POLLIN)
            poll.poll()
            return
        _lock_address(request["note"])
        _lock_all(request, report_fd)
        _report(report_fd, "locked")
        os.set_inheritable(report_fd, False)
        os.execvp(request["argv"][0], request["argv"])
    except LaunchError as refused:
        _report(report_fd, f"failed {refused}")
    except OSError as error:
        _report(report_fd, f"failed cannot start 'tgtd': {error.strerror}")
    sys.exit(1)


def why_unfit(path: str) -> str:
    """What is wrong with this one file, or "". A fault of its whole file system does not count."""
    try:
        check_backing_file(path, os.stat(path))
    except FileNotFoundError:
        return f"cannot serve '{path}': there is no such file" if os.path.isdir(os.path.dirname(path)) else ""
    except LaunchError as error:
        return str(error)
    except OSError:
        pass
    return ""


def _skip_without_storage(request: dict[str, dict[str, str]], report_fd: int) -> list[str]:
    """Leave out the files that lack their storage. If all do, no tgtd starts, so that initiators wait."""
    if "unmounted" not in request:
        return []
    reasons = dict(request["unmounted"])
    for path in request["files"]:
        try:
            # A file that is missing on a local disk may belong on a mount that the node does not know.
            probed = os.path.dirname(path) if path in request["skips"] else path
            if os.statvfs(probed).f_flag & os.ST_RDONLY:
                reasons.setdefault(path, f"cannot lock '{path}': its file system is read-only")
        except OSError as error:
            reasons.setdefault(path, f"cannot open '{path}': {error.strerror}")
    if reasons and "argv" in request and len(reasons) == len(request["files"]):
        raise LaunchError(reasons[min(reasons)])
    for path, reason in reasons.items():
        _report(report_fd, f"skipped {json.dumps([path, reason])}")
    return list(reasons)


def _skip(path: str, report_fd: int) -> bool:
    if reason := why_unfit(path):
        _report(report_fd, f"skipped {json.dumps([path, reason])}")
    return bool(reason)


def _lock_all(request: dict[str, list[str]], report_fd: int) -> None:
    seen: dict[tuple[int, int], str] = {}
    for path in sorted(request["files"]):
        status = os.fstat(lock(path, report_fd))
        check_backing_file(path, status)
        other = seen.setdefault((status.st_dev, status.st_ino), path)
        if other != path:
            raise LaunchError(f"cannot serve '{path}': it is the same file as '{other}'; a file is one LUN")
        if "sizes" in request:
            _report(report_fd, f"size {json.dumps([path, status.st_size])}")


def lock(path: str, report_fd: int) -> int:
    """Lock a backing file, after waiting for the process that has it.

    Returns its descriptor, open across exec.
    """
    for _ in range(_LOCK_ATTEMPTS):
        try:
            fd = os.open(path, os.O_RDWR)
        except OSError as error:
            raise LaunchError(f"cannot open '{path}': {error.strerror}") from None
        os.set_inheritable(fd, True)
        try:
            _wait_for_lock(fd, path, report_fd)
            # The file may have been replaced meanwhile, and another node may have locked the new one.
            if os.path.samestat(os.stat(path), os.fstat(fd)):
                return fd
        except FileNotFoundError:
            pass
        except OSError as error:
            raise LaunchError(f"cannot lock '{path}': {error.strerror}") from None
        os.close(fd)
    raise LaunchError(f"cannot lock '{path}': another program keeps replacing it")


def _wait_for_lock(fd: int, path: str, report_fd: int) -> None:
    try:
        fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except (BlockingIOError, PermissionError):
        _report(report_fd, f"waiting {path}")
        fcntl.lockf(fd, fcntl.LOCK_EX)


def check_backing_file(path: str, status: os.stat_result) -> None:
    """Check that a file can be served as a disk. Raises LaunchError."""
    if not stat.S_ISREG(status.st_mode):
        raise LaunchError(
            f"cannot serve '{path}': it is not a plain file, so it cannot be locked for the whole cluster; "
            "put the LUN into a file of the cluster file system"
        )
    if status.st_size < _BLOCK_BYTES or status.st_size % _BLOCK_BYTES:
        raise LaunchError(
            f"cannot serve '{path}': its {status.st_size} bytes are not whole blocks of {_BLOCK_BYTES}; "
            "make it with 'fallocate -l SIZE'"
        )


def _lock_address(path: str) -> None:
    fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    os.set_inheritable(fd, True)
    try:
        fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except (BlockingIOError, PermissionError):
        raise LaunchError(f"cannot lock '{path}': the previous tgtd has not exited") from None


def _report(report_fd: int, line: str) -> None:
    os.write(report_fd, f"{line}\n".encode(errors="replace"))


if __name__ == "__main__":
    main()
