# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks the directories of SMB shares and NFS exports, and keeps a server off an unmounted file system.

An unhealthy node keeps its addresses if no other node is better. So failing the check does not keep clients
from writing to the local disk below an empty mount point: the server is stopped until the mount is back.

A share is expected on a mount if /etc/fstab says so, or if this node has ever seen a share on that mount.
All other shares may lie on the local disk.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.config.schema import mounts
from ctdbpy.errors import CheckError, CtdbpyError, ServiceError
from ctdbpy.services.runtime import checks, commands, configured, directories, state
from ctdbpy.services.runtime.event import Event

#: The event of the process that watches the mounts. No daemon sends it.
WATCH: Final = "watch-mounts"
_AGAIN_MS: Final = 1000
#: Users can cause these errors by renaming or changing a directory.
_MISSING: Final = (errno.ENOENT, errno.ENOTDIR, errno.EACCES, errno.ELOOP)


@dataclass(frozen=True, slots=True)
class Share:
    """A directory that a server serves. is_parent: the shares are per-user subdirectories of it."""

    directory: str
    is_writable: bool = False
    is_parent: bool = False


@dataclass(frozen=True, slots=True)
class Sharing:
    """A server and its shares.

    service: its name in SERVICES. script: its event script. name, directory_label: for messages.
    skip_option: disables the checks. shares: reads the configuration, and raises CheckError.
    refuses_missing: it refuses a share while its directory is missing, and serves it again afterwards.
    """

    service: str
    script: str
    server: str
    what: str
    skip_option: str
    shares: Callable[[], list[Share]]
    stop: Callable[[], None]
    restart: Callable[[], None]
    refuses_missing: bool = False


def before_start(event: Event, sharing: Sharing) -> None:
    """Raise ServiceError, and stop the server, if it must not run because a file system is not mounted."""
    with checks.locked(_directory(event, sharing) / "mounts.lock"):
        reason, must_stop = _find_unmounted(event, sharing)
        state.forget(_directory(event, sharing) / "stopped")
        if must_stop:
            sharing.stop()
            raise ServiceError(f"{sharing.server} is not started: {reason}")


def start_if_mounted(event: Event, sharing: Sharing, start: Callable[[], None]) -> None:
    """Start a server that has crashed. Raises ServiceError instead if `enforce_mounts` would stop it."""
    with checks.locked(_directory(event, sharing) / "mounts.lock"):
        reason, must_stop = _find_unmounted(event, sharing)
        if must_stop:
            raise ServiceError(reason)
        start()


def guard(event: Event, sharing: Sharing) -> None:
    """Stop the server while a share's file system is not mounted, and start it when the mount is back.

    Raises ServiceError while it is not mounted. Does not touch a cluster file system, so it cannot hang.
    """
    stopped = _directory(event, sharing) / "stopped"
    with checks.locked(_directory(event, sharing) / "mounts.lock"):
        reason, must_stop = _find_unmounted(event, sharing)
        if must_stop:
            with suppress(OSError):  # The node's own disk may be full.
                stopped.touch()
            try:
                sharing.stop()
                reason = f"{sharing.server} is stopped: {reason}"
            except ServiceError as error:
                reason = f"{reason}; {error}"
        elif stopped.exists():
            sharing.restart()
            state.forget(stopped)
            event.warnings.append(f"{sharing.server} is started again")
    if reason:
        raise ServiceError(reason)


def is_stopped(event: Event, service: str) -> bool:
    """Whether `enforce_mounts` has stopped this service's server. Then nothing else may start it."""
    return (event.state / "shares" / service / "stopped").exists()


def check(
    event: Event,
    sharing: Sharing,
    watch: Callable[[], None] = lambda: None,
    *,
    after_s: float = checks.PATIENCE_S,
) -> bool:
    """Check the directories, and wait while their file system stalls. Returns False if that is turned off.

    Raises ServiceError for a file system that is broken or has become read-only. A missing directory is a
    status warning. So is one that was never writable here: it may be a snapshot or an image on all nodes, and
    then no node would ever become healthy and take an address. check_alive, after_s: as for
    `checks.report_long_wait`.
    """
    if _is_skipped(event, sharing):
        return False
    shares, keep = sharing.shares(), _directory(event, sharing)
    with checks.waiting(
        event, lambda: f"{sharing.what} '{directories.pending(keep)}'", watch, after_s=after_s
    ):
        found = directories.look([share.directory for share in shares], _probe, state=keep)
    faults, troubles, places = [], [], {}
    note = state.lasting(event, f"{sharing.service}.writable")
    was_writable, writable = set(state.read(note) or ()), set()
    table = mounts.table()
    for share, each in zip(shares, found, strict=True):
        name = f"{sharing.what} '{share.directory}'"
        if isinstance(each, OSError):
            faults.append(f"cannot reach {name}: {each.strerror}")
            continue
        nearest, absence, is_read_only, is_bare = each
        mount = mounts.above(nearest, table)
        if mount is not None and mount.place != "/":
            places[mount.place] = mount.is_own
        if absence and mount is not None and (mount.kind == "autofs" or (mount.is_own and is_bare)):
            faults.append(f"cannot reach {name}: '{nearest}' is empty; is its file system mounted?")
        elif absence and not share.is_parent:
            troubles.append(f"cannot reach {name}: {absence}")
        elif not is_read_only:
            writable.add(share.directory)
        elif share.is_writable:
            reason = f"cannot write to {name}: its file system is read-only"
            (faults if share.directory in was_writable else troubles).append(reason)
    if faults:
        raise ServiceError(faults[0])
    if troubles:
        event.troubles.append(troubles[0] + (f" (and {len(troubles) - 1} more)" if troubles[1:] else ""))
    _remember(event, sharing, places)
    if writable - was_writable:
        state.write(note, sorted(writable | was_writable.intersection(share.directory for share in shares)))
    return True


def watch_mounts(event: Event, sharing: Sharing) -> None:
    """Call `enforce_mounts` at each change of the mounts, until the daemon exits.

    The next `monitor` event would be seconds late, and does not reach this script if an earlier one fails.
    """
    script = event.base / "events" / "legacy" / f"{sharing.script}.script"
    with (
        suppress(BlockingIOError),
        checks.locked(_directory(event, sharing) / WATCH, waits=False),
        socket.socket(socket.AF_UNIX) as daemon,
        mounts.MOUNTS.open("rb") as table,
    ):
        daemon.connect(str(configured.paths(event).socket))
        poll = select.poll()
        poll.register(daemon, select.POLLRDHUP)
        poll.register(table, select.POLLPRI)
        while os.access(script, os.X_OK):
            timeout_ms = None
            try:
                guard(event, sharing)
            except CtdbpyError:
                # `monitor` reports it. A program may yet create the share's directory on the local disk.
                timeout_ms = None if is_stopped(event, sharing.service) else _AGAIN_MS
            if daemon.fileno() in dict(poll.poll(timeout_ms)):
                return


def _is_skipped(event: Event, sharing: Sharing) -> bool:
    """Whether the checks are turned off. Events save that for the watcher, whose own options may be old."""
    note = _directory(event, sharing) / "skipped"
    if event.name == WATCH:
        return note.exists()
    is_skipped = event.flag(sharing.skip_option, default=False)
    with suppress(OSError):  # The node's own disk may be full.
        if is_skipped:
            note.touch()
        else:
            state.forget(note)
    return is_skipped


# -- directories -------------------------------------------------------------------------------


def _probe(directory: str) -> tuple[str, str, bool, bool]:
    """Runs in the child. Raises OSError if the file system is broken.

    Returns the directory with symlinks resolved, or its nearest parent that answers; why the directory is
    missing, or
    ""; whether the file system is read-only; and whether that parent looks like a bare mount point.
    """
    nearest, absence = os.path.realpath(directory), ""
    while True:
        try:
            directories.reach(nearest)
            # Unlike stat, this is not answered from the kernel's cache.
            is_read_only = bool(os.statvfs(nearest).f_flag & os.ST_RDONLY)
            break
        except OSError as error:
            if error.errno not in _MISSING or nearest in mounts.table():
                raise
            nearest, absence = os.path.dirname(nearest), absence or str(error.strerror)
    is_bare = False
    if absence:
        with suppress(OSError), os.scandir(nearest) as entries:
            # 01.reclock creates the hidden directory of the cluster lock, also on the local disk.
            is_bare = all(entry.name.startswith(".") for entry in entries)
    return nearest, absence, is_read_only, is_bare


# -- mounts ------------------------------------------------------------------------------------


def _find_unmounted(event: Event, sharing: Sharing) -> tuple[str, bool]:
    """Why a share is not on its file system, or ""; and whether the server has to be stopped for that."""
    lost = dict(_lost_mounts(event, sharing))
    if not lost or _is_skipped(event, sharing):
        return "", False
    try:
        shares = sharing.shares()
    except CheckError as error:
        if _memory(event, sharing) not in lost.values():
            raise
        # The configuration itself may lie on the file system that is gone.
        return f"'{next(iter(lost))}' is not mounted; {error}", True
    reason = ""
    for share in shares:
        mount = mounts.mount_of(share.directory)
        if mount is None or mount.kind == "autofs":
            continue
        # Only a local disk is certain to answer.
        path = os.path.realpath(share.directory) if mount.is_own else os.path.normpath(share.directory)
        for place, source in lost.items():
            if _is_within(path, place) and _is_within(place, mount.place):
                reason = f"'{place}' is not mounted, which {sharing.what} '{path}' needs (see '{source}')"
                is_refused = sharing.refuses_missing and mount.is_own and not share.is_parent
                if not is_refused or os.path.isdir(path):
                    return reason, True
    return reason, False


def _lost_mounts(event: Event, sharing: Sharing) -> Iterator[tuple[str, Path]]:
    """The expected mount points that are not mounted, each with the file that expects it."""
    table = mounts.table()
    for place, was_own in _remembered(event, sharing).items():
        if table and (place not in table or (table[place].is_own and not was_own)):
            yield place, _memory(event, sharing)
    fstab = Path(event.text("CTDB_SYS_ETCDIR", "/etc"), "fstab")
    for place in mounts.at_boot(fstab):
        mount = mounts.mount_of(place)
        if mount is not None and mount.is_own and os.path.realpath(place) != mount.place:
            yield os.path.realpath(place), fstab


def _remember(event: Event, sharing: Sharing, places: dict[str, bool]) -> None:
    """Save the mount points of shares, each with `Mount.is_own`, and start the mount watcher."""
    known = _remembered(event, sharing)
    if not places.items() <= known.items():
        state.write(_memory(event, sharing), known | places)
    if places and configured.paths(event).socket.exists():
        try:
            with checks.locked(_directory(event, sharing) / WATCH, waits=False):
                pass
        except BlockingIOError:
            return  # It runs already.
        commands.leave_running([sys.executable, "-P", "-m", "ctdbpy.services", sharing.service, WATCH])


def _remembered(event: Event, sharing: Sharing) -> dict[str, bool]:
    known = state.read(_memory(event, sharing))
    return known if isinstance(known, dict) else {}


def _memory(event: Event, sharing: Sharing) -> Path:
    return state.lasting(event, f"{sharing.service}.mounts")


def _directory(event: Event, sharing: Sharing) -> Path:
    return event.keep(f"shares/{sharing.service}")


def _is_within(path: str, directory: str) -> bool:
    return Path(path).is_relative_to(directory)
