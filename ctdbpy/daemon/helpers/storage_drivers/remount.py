# SPDX-License-Identifier: GPL-3.0-or-later
"""Replaces dead mounts: `python -m ctdbpy.daemon.helpers.storage_drivers.remount JOURNAL MOUNT_POINT...`.

Only the administrator's own definition is used: the mount unit if systemd runs, else the line in /etc/fstab.
Mounts inside a dead one go with it, and are mounted again, too. JOURNAL lists what is still to be mounted,
so that a later run can go on. It lies in /run, because a boot mounts everything anyway.

The exit status is 1 after a failure, and the last line has the reason.
"""

from __future__ import annotations

import fcntl
import json
import os
import signal
import subprocess
import sys
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, TypedDict

from ctdbpy import syscalls
from ctdbpy.config.schema import mounts
from ctdbpy.errors import HostError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.waiting import attempts

#: systemd's default for a mount unit. CephFS may take 60 s to release a lost node that the mount waits for.
MOUNT_TIMEOUT_S: Final = 90.0
_COMMAND_TIMEOUT_S: Final = 20.0
_POLL_S: Final = 0.05
#: The same file system may have been mounted on one directory several times.
_STACKED_MAX: Final = 8
#: This directory exists only if systemd is the init process.
_SYSTEMD: Final = Path("/run/systemd/system")
_FSTAB: Final = Path("/etc/fstab")


class Journal(TypedDict):
    """The mount points to mount, in their order, and the units that systemd stops with them (`BindsTo=`)."""

    mounts: list[str]
    units: list[str]


def read_journal(path: Path) -> Journal:
    """What an earlier run has left to do."""
    try:
        found: Journal = json.loads(path.read_bytes())
    except (OSError, ValueError):
        return Journal(mounts=[], units=[])
    return found


def note_failed_boot(path: Path, needed: Collection[str]) -> None:
    """Put those of these mounts into the journal that the boot should have made, but has not.

    Nothing else retries a mount whose servers were not ready. This acts once for each boot, so a mount that
    an administrator has removed stays away.
    """
    with suppress(OSError):
        Path(f"{path}.booted").touch(exist_ok=False)
        missing = set(needed) - mounts.read_mounts().keys()
        wanted = [e for e in map(os.path.normpath, mounts.fstab_mount_points(_FSTAB)) if e in missing]
        if wanted and not path.exists():
            replace_file(path, json.dumps(Journal(mounts=wanted, units=[])).encode(), 0o600)


def obstacle(mount_point: str) -> str:
    """Why this mount cannot be replaced, "" if it can. Raises HostError."""
    for each in _with_inner([mount_point]):
        if not _is_defined(each):
            name = "it" if each == mount_point else f"'{each}', which is mounted inside it,"
            if _SYSTEMD.is_dir():
                return (
                    f"{name} has no mount unit (add a line to /etc/fstab, and run 'systemctl daemon-reload')"
                )
            return f"{name} has no line in /etc/fstab"
    return ""


def remount(path: Path, dead: Sequence[str]) -> None:
    """Finish the work of an earlier run, and replace these mounts. Raises HostError or OSError."""
    journal = read_journal(path)
    old = _with_inner(dead)
    journal["mounts"] += [each for each in old if each not in journal["mounts"]]
    journal["units"] += [unit for each in old for unit in _bound_units(each)]
    replace_file(path, json.dumps(journal).encode(), 0o600)
    for each in old:
        if each in dead:
            _unmount(each)
    # A failure ends the run: a later mount may be bound from this one, and would get the local directory.
    for each in sorted(journal["mounts"], key=lambda each: _rank(each, journal["mounts"])):
        if _is_mounted(each):
            continue
        if not _is_defined(each):
            raise HostError(f"cannot mount '{each}': it is no longer defined; to do without, delete '{path}'")
        _mount(each)
    if journal["units"]:
        _run(["systemctl", "start", "--no-block", "--", *journal["units"]])
    path.unlink()


def _rank(mount_point: str, order: Sequence[str]) -> tuple[int, int]:
    """Sorts mounts as they were mounted, but each after those that it lies in."""
    outer = [number for number, each in enumerate(order) if Path(mount_point).is_relative_to(each)]
    return max(outer), len(mount_point)


def _with_inner(mount_points: Collection[str]) -> list[str]:
    """Those of these that are mounted, and the mounts inside them, in the order in which they were made."""
    return [
        each
        for each, mount in mounts.read_mounts().items()
        if any(Path(each).is_relative_to(outer) for outer in mount_points) and mount.kind != "autofs"
    ]


def _is_mounted(mount_point: str) -> bool:
    mount = mounts.read_mounts().get(mount_point)
    return mount is not None and mount.kind != "autofs"


def _is_defined(mount_point: str) -> bool:
    if _SYSTEMD.is_dir():
        # The unit of a mount that was made by hand, or by systemd-mount, vanishes with that mount.
        file = _property(mount_point, "FragmentPath")
        return file not in ("", "/dev/null") and not file.startswith("/run/systemd/transient/")
    return _fstab_name(mount_point) is not None


def _fstab_name(mount_point: str) -> str | None:
    """How /etc/fstab spells this mount point, which may be by a symbolic link."""
    for each in mounts.fstab_mount_points(_FSTAB, with_noauto=True):
        if os.path.normpath(each) == mount_point:
            return each
        # A path on any other file system could hang.
        mount = mounts.mount_of(each)
        is_safe = mount is not None and (mount.is_disk or mount.mount_point == mount_point)
        if is_safe and os.path.realpath(each) == mount_point:
            return each
    return None


def _bound_units(mount_point: str) -> list[str]:
    units = _property(mount_point, "BoundBy").split() if _SYSTEMD.is_dir() else []
    return [each for each in units if _property(each, "ActiveState") in ("active", "activating")]


def _unmount(mount_point: str) -> None:
    """Not `systemctl stop`, which would stop all units that require the mount, perhaps the daemon's.

    --force ends the old session's requests and its FUSE process, and --lazy does not wait for open files.
    """
    argv = ["umount", "--force", "--lazy", "--no-canonicalize", "--internal-only", mount_point]
    if _SYSTEMD.is_dir() and os.readlink("/proc/self/ns/mnt") != os.readlink("/proc/1/ns/mnt"):
        # The daemon's unit is sandboxed, so its own `umount` would not reach the host.
        argv = ["systemd-run", "--quiet", "--wait", "--collect", "--", *argv]
    top = mounts.read_mounts().get(mount_point)
    for _ in range(_STACKED_MAX):
        mount = mounts.read_mounts().get(mount_point)
        if top is None or mount is None or mount.kind != top.kind:
            return
        _run(argv)
    raise HostError(f"cannot unmount '{mount_point}': it is still mounted")


def _mount(mount_point: str) -> None:
    if _SYSTEMD.is_dir():
        # Until systemd has noticed the unmount, a start does nothing.
        for _ in attempts(_POLL_S, _COMMAND_TIMEOUT_S):
            if _property(mount_point, "ActiveState") != "active":
                break
        # A FUSE process then lives in the cgroup of the mount unit.
        output = _run(["systemctl", "start", "--", mount_point], MOUNT_TIMEOUT_S)
    else:
        output = _run(["mount", "--target", _fstab_name(mount_point) or mount_point], MOUNT_TIMEOUT_S)
    # The mount helpers of CephFS and GlusterFS may exit with 0 after a failure.
    if not _is_mounted(mount_point):
        raise HostError(f"cannot mount '{mount_point}': {_summary(output) or 'no reason was given'}")


def _property(unit: str, name: str) -> str:
    """A property of a unit, which may be given by its mount point."""
    return _run(["systemctl", "show", "--value", f"--property={name}", "--", unit]).strip()


def _run(argv: Sequence[str], timeout_s: float = _COMMAND_TIMEOUT_S) -> str:
    """Run a command in a session of its own, so that a FUSE process outlives us. Raises HostError."""
    command = " ".join(argv)
    # A file instead of a pipe: a FUSE process may keep it open.
    with open(syscalls.memfd_create("output"), "rb") as output:
        try:
            process = subprocess.Popen(
                argv, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
            )
            status = process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            raise HostError(f"cannot wait for '{command}': timed out after {timeout_s:g} s") from None
        except OSError as error:
            raise HostError(f"cannot start '{argv[0]}': {error.strerror}") from None
        output.seek(0)
        text = output.read().decode(errors="replace")
    if status:
        raise HostError(f"cannot run '{command}': {_summary(text) or f'exit status {status}'}")
    return text


def _summary(text: str) -> str:
    """The last two lines as one. `mount` and its helpers give the reason in the first of them."""
    return " ".join(" ".join(text.strip().splitlines()[-2:]).split())


def main() -> int:
    """Work in a child that the daemon's end does not reach: the host would be left without its mount."""
    path, dead = Path(sys.argv[1]), sys.argv[2:]
    if child := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    os.setsid()
    try:
        with open(f"{path}.lock", "wb") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise HostError("cannot mount: an earlier attempt has not ended") from None
            remount(path, dead)
    except (HostError, OSError) as error:
        with suppress(OSError):
            print(error, flush=True)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
