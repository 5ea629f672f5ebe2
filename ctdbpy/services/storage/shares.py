# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks the directories of SMB shares and NFS exports, and keeps a server off an unmounted file system.

An unhealthy node keeps its addresses if no other node is better. So failing the check does not keep clients
from writing to the local disk below an empty mount point: the server is stopped until the mount is back.

A share is expected on a mount if /etc/fstab says so, or if the last check has found a share on that mount.
All other shares may lie on the local disk.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import tempfile
import zlib
from collections.abc import Callable, Collection, Iterator, Sized
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.errors import CheckError, CtdbpyError, ServiceError
from ctdbpy.services.facts.locations import Share
from ctdbpy.services.runtime import checks, configured, directories, jobs, state, supervisor
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.jobs import Job
from ctdbpy.services.storage import space
from ctdbpy.services.storage.space import Space

#: The event of the process that watches the mounts. No daemon sends it.
WATCH_EVENT: Final = "watch-mounts"
WATCH_JOB: Final = Job(WATCH_EVENT, timeout_s=None)
#: The daemon's event for a dead mount, which it is about to replace.
LOST_EVENT: Final = "storagelost"
_RETRY_MS: Final = 1000
_QUOTA_TIMEOUT_S: Final = 3.0
_NEARLY_FULL_PERCENT: Final = 90
#: Of more shares than this, a check probes so many in turn, beside those that it must not lose sight of.
_PROBES_MAX: Final = 50
#: Users can cause these errors by renaming or changing a directory.
_MISSING_ERRNOS: Final = (errno.ENOENT, errno.ENOTDIR, errno.EACCES, errno.ELOOP)


@dataclass(frozen=True, slots=True)
class FileServer:
    """A server and its shares.

    service: its name in SERVICES. script: its event script. name, directory_label: for messages.
    skip_option: disables the checks. shares: reads the configuration, and raises CheckError.
    kill: ends it like a power loss, so that it cleans up nothing that other nodes have taken over.
    refuses_missing: it refuses a share while its directory is missing, and serves it again afterwards.
    find_conflict: why it must not run beside the other nodes with the present mounts.
    direct_storage: the kind and the name of each file system that it reaches without a mount.
    """

    service: str
    script: str
    name: str
    directory_label: str
    skip_option: str
    shares: Callable[[], list[Share]]
    stop: Callable[[], None]
    restart: Callable[[], None]
    kill: Callable[[], None]
    refuses_missing: bool = False
    find_conflict: Callable[[], Condition | None] = lambda: None
    direct_storage: Callable[[], Collection[tuple[str, str]]] = tuple


def before_start(event: ScriptEvent, file_server: FileServer) -> None:
    """Raise ServiceError, and stop the server, if it must not run because a file system is not mounted."""
    _save_served(event, file_server)
    with checks.locked(_state_dir(event, file_server) / "mounts.lock"):
        reason, must_stop = _find_obstacle(event, file_server)
        if must_stop:
            _mark_stopped(event, file_server)
            file_server.stop()
            raise ServiceError(codes.SERVER_NOT_STARTED(server=file_server.name, because=reason))
        _clear_stopped(event, file_server)


def rehearse(event: ScriptEvent, file_server: FileServer) -> tuple[list[str], list[Condition]]:
    """Raise ServiceError if the shares would keep the server from starting, or fail its first check.

    This leaves the server and the node's state alone. Returns the mount points that the server would be
    stopped for, and the check's warnings.
    """

    def give_up(wait: Condition) -> None:
        raise ServiceError(wait)

    with tempfile.TemporaryDirectory() as scratch:
        environ = {**event.environ, "CTDB_SOCKET": f"{scratch}/no-daemon"}
        event = replace(event, state=Path(scratch), environ=environ, conditions=[], report_wait=give_up)
        reason, _must_stop = _find_unmounted(event, file_server)
        if reason:
            raise ServiceError(reason)
        check(event, file_server)
        mount_points = state.read_dict(_mounts_file(event, file_server))
    roots = {os.path.realpath(share.directory) for share in file_server.shares()}
    return sorted(roots.intersection(mount_points)), event.conditions


def forget(event: ScriptEvent, file_server: FileServer) -> None:
    """Forget on which mounts the shares were, and which were writable: the server leaves the node."""
    state.delete(_mounts_file(event, file_server))
    state.delete(_writable_file(event, file_server))


def start_if_mounted(event: ScriptEvent, file_server: FileServer, start: Callable[[], None]) -> None:
    """Start a server that has crashed. Raises ServiceError instead if `enforce_mounts` would stop it."""
    with checks.locked(_state_dir(event, file_server) / "mounts.lock"):
        reason, must_stop = _find_obstacle(event, file_server)
        if must_stop or is_stopped(event, file_server.service):
            raise ServiceError(reason or "its file system is being mounted again")
        start()


def enforce_mounts(event: ScriptEvent, file_server: FileServer) -> None:
    """Stop the server while a share's file system is not mounted, and start it when the mount is back.

    The same holds for a conflict. Raises ServiceError while either lasts. It cannot hang in a file system.
    """
    with checks.locked(_state_dir(event, file_server) / "mounts.lock"):
        reason, must_stop = _find_obstacle(event, file_server)
        if must_stop:
            _mark_stopped(event, file_server)
            try:
                file_server.stop()
                reason = codes.SERVER_STOPPED(server=file_server.name, because=reason)
            except ServiceError as error:
                reason = codes.SERVER_NOT_STOPPED(server=file_server.name, because=reason, error=error)
        elif is_stopped(event, file_server.service) and not _waits_for_daemon(event, file_server):
            file_server.restart()
            _clear_stopped(event, file_server)
            event.warnings.append(f"{file_server.name} is started again")
    if reason:
        raise ServiceError(reason)


def on_storage_lost(event: ScriptEvent, file_server: FileServer) -> None:
    """Kill the server. The next `monitor` or `startup` starts it: the daemon runs neither on a dead mount."""
    with checks.locked(_state_dir(event, file_server) / "mounts.lock"):
        _mark_stopped(event, file_server, LOST_EVENT)
        _mark_stopped(event, file_server)
        file_server.kill()


@contextmanager
def stopped(event: ScriptEvent, file_server: FileServer) -> Iterator[None]:
    """Stop the server until an `enforce_mounts` after the block. Raises BlockingIOError if one is running."""
    with checks.locked(_state_dir(event, file_server) / "mounts.lock", blocking=False):
        _mark_stopped(event, file_server)
        file_server.stop()
        yield


def is_stopped(event: ScriptEvent, service: str) -> bool:
    """Whether this service's server was stopped for its mounts. Then nothing else may start it."""
    return (event.state / "shares" / service / "stopped").exists()


def check(
    event: ScriptEvent,
    file_server: FileServer,
    check_alive: Callable[[], None] = lambda: None,
    *,
    after_s: float = checks.REPORT_WAIT_AFTER_S,
) -> bool:
    """Check the directories, and wait while their file system stalls. Returns False if that is turned off.

    Raises ServiceError for a file system that is broken, or read-only although this node or another has seen
    it writable. A missing directory is a status warning. So is one that was never writable: it may be a
    snapshot, and then no node would ever become healthy and take an address. A full file system is a status
    error, because no node is better. check_alive, after_s: as for `checks.report_long_wait`.
    """
    _save_served(event, file_server)
    if _is_skipped(event, file_server):
        return False
    all_shares, state_dir, what = (
        file_server.shares(),
        _state_dir(event, file_server),
        file_server.directory_label,
    )
    shares, turn = _choose_shares(all_shares, state_dir)
    with checks.report_long_wait(
        event,
        lambda: codes.DIRECTORY_HANGS(what=what, path=directories.last_probed(state_dir)),
        check_alive,
        after_s=after_s,
    ):
        found = directories.probe_in_child([share.directory for share in shares], _probe, state=state_dir)
    errors, warnings = [], []
    mount_points: dict[str, bool] = {}
    known = state.read_dict(_mounts_file(event, file_server))
    state_file = _writable_file(event, file_server)
    was_writable, writable = set(state.read(state_file) or ()), set()
    table = mounts.read_mounts()
    read_only, usages = [], {}
    first_on_mount: dict[tuple[mounts.Mount | None, bool], str] = {}
    for share, each in zip(shares, found, strict=True):
        unreachable = partial(codes.DIRECTORY_UNREACHABLE, what=what, path=share.directory, more="")
        if isinstance(each, OSError):
            errors.append(unreachable(error=each.strerror))
            continue
        nearest, missing_reason, usage, is_bare = each
        mount = mounts.containing_mount(nearest, table)
        first_on_mount.setdefault((mount, share.is_writable), share.directory)
        if mount is not None and not _is_shared(mount, known):
            # A mount that has gone since `enforce_mounts` must not be forgotten.
            paths = (Path(share.directory), Path(nearest))
            mount_points |= {at: known[at] for at in known if any(p.is_relative_to(at) for p in paths)}
        if mount is not None and mount.mount_point != "/":
            mount_points[mount.mount_point] = mount_points.get(mount.mount_point, mount.is_local)
        if missing_reason and mount is not None and (mount.kind == "autofs" or (mount.is_local and is_bare)):
            errors.append(unreachable(error=f"'{nearest}' is empty; is its file system mounted?"))
        elif missing_reason and not share.is_parent:
            warnings.append(unreachable(error=missing_reason))
        elif not usage["is_read_only"]:
            writable.add(share.directory)
            if share.is_writable or (share.is_parent and usage.get("has_quota")):
                usages[share.directory] = usage
        elif share.is_writable:
            read_only.append(share.directory)
    writable |= _ask_peers(event, state_dir, [each for each in read_only if each not in was_writable])
    for directory in read_only:
        reason = codes.DIRECTORY_READ_ONLY(what=what, path=directory, more="")
        (errors if directory in was_writable | writable else warnings).append(reason)
    if turn:
        troubled = [each.fact("path") for each in (*errors, *warnings)[:_PROBES_MAX]]
        crowded = [
            path
            for path, each in usages.items()
            if each.get("has_quota") and each["used_percent"] >= _NEARLY_FULL_PERCENT
        ]
        troubled += crowded[:_PROBES_MAX]
        with suppress(CheckError):  # The node's own disk may be full.
            state.write(state_dir / "turn", {**turn, "always": [*first_on_mount.values(), *troubled]})
    if errors:
        raise ServiceError(errors[0])
    if warnings:
        event.conditions.append(warnings[0].with_facts(more=_more(warnings)))
    _save_mounts(event, file_server, mount_points)
    if writable - was_writable:
        state.write(
            state_file, sorted(writable | was_writable.intersection(share.directory for share in all_shares))
        )
    _report_space(event, what, usages)
    return True


def check_quotas(event: ScriptEvent, file_server: FileServer, paths: list[str]) -> None:
    """Report full quotas although `check` is turned off. This never fails, and waits only briefly."""
    with suppress(TimeoutError):
        found = directories.probe_in_child(
            paths, space.read_space, state=_state_dir(event, file_server), timeout_s=_QUOTA_TIMEOUT_S
        )
        usages = {
            path: each for path, each in zip(paths, found, strict=True) if not isinstance(each, OSError)
        }
        _report_space(event, file_server.directory_label, usages)


def watch_mounts(event: ScriptEvent, file_server: FileServer) -> None:
    """Call `enforce_mounts` at each change of the mounts, until the daemon exits.

    The next `monitor` event would be seconds late, and does not reach this script if an earlier one fails.
    """
    script = event.base / "events" / "legacy" / f"{file_server.script}.script"
    with (
        suppress(BlockingIOError),
        checks.locked(_state_dir(event, file_server) / WATCH_EVENT, blocking=False),
        socket.socket(socket.AF_UNIX) as daemon,
        mounts.MOUNTS.open("rb") as table,
    ):
        daemon.connect(str(configured.daemon_socket(event)))
        poll = select.poll()
        poll.register(daemon, select.POLLRDHUP)
        poll.register(table, select.POLLPRI)
        while os.access(script, os.X_OK):
            timeout_ms, was_stopped = None, is_stopped(event, file_server.service)
            try:
                enforce_mounts(event, file_server)
            except CtdbpyError:
                # `monitor` reports it. A program may yet create the share's directory on the local disk.
                timeout_ms = None if is_stopped(event, file_server.service) else _RETRY_MS
            if is_stopped(event, file_server.service) is not was_stopped:
                with suppress(CtdbpyError):
                    supervisor.request_check(event)
            if daemon.fileno() in dict(poll.poll(timeout_ms)):
                return


def _is_skipped(event: ScriptEvent, file_server: FileServer) -> bool:
    """Whether the checks are turned off. Events save that for the watcher, whose own options may be old."""
    state_file = _state_dir(event, file_server) / "skipped"
    if event.name == WATCH_EVENT:
        return state_file.exists()
    is_skipped = event.option_bool(file_server.skip_option, default=False)
    with suppress(OSError):  # The node's own disk may be full.
        if is_skipped:
            state_file.touch()
        else:
            state.delete(state_file)
    return is_skipped


# -- directories -------------------------------------------------------------------------------


def _choose_shares(shares: list[Share], state_dir: Path) -> tuple[list[Share], dict[str, int]]:
    """The shares to probe now, and what the next check has to know of this one.

    All are probed after a change of the shares or the mounts. Otherwise the work does not grow with their
    number: one share on each file system, those that had a problem, and the next few of the others.
    """
    if len(shares) <= _PROBES_MAX:
        return shares, {}
    last = state.read_dict(state_dir / "turn")
    digest = zlib.crc32(repr((shares, sorted(mounts.read_mounts()))).encode())
    if last.get("digest") != digest:
        return shares, {"digest": digest, "next": 0}
    start, always = last["next"] % len(shares), set(last["always"])
    chosen = [
        share
        for index, share in enumerate(shares)
        if share.directory in always or (index - start) % len(shares) < _PROBES_MAX
    ]
    return chosen, {"digest": digest, "next": start + _PROBES_MAX}


def _report_space(event: ScriptEvent, what: str, usages: dict[str, Space]) -> None:
    """The conditions have no current figure, so that the verdict can merge those of all nodes."""
    limit = event.option_int("CTDB_SHARE_USAGE_WARNING", _NEARLY_FULL_PERCENT, minimum=1, maximum=100)
    for has_quota, full_code, nearly_code in (
        (False, codes.FILE_SYSTEM_FULL, codes.FILE_SYSTEM_NEARLY_FULL),
        (True, codes.QUOTA_FULL, codes.QUOTA_NEARLY_FULL),
    ):
        used = {
            path: each["used_percent"]
            for path, each in usages.items()
            if each.get("has_quota", False) == has_quota
        }
        if full := [path for path, percent in used.items() if percent == 100]:
            event.conditions.append(full_code(what=what, path=full[0], more=_more(full)))
        if paths := [path for path, percent in used.items() if limit <= percent < 100]:
            event.conditions.append(nearly_code(what=what, path=paths[0], more=_more(paths), percent=limit))


def _more(found: Sized) -> str:
    return f"(and {len(found) - 1} more)" if len(found) > 1 else ""


def _ask_peers(event: ScriptEvent, state_dir: Path, read_only: list[str]) -> set[str]:
    """Those of these directories that another node can write to. The answer is cached."""
    # A branch cache may be read-only on purpose, while the main site writes.
    paths = [
        each for each in read_only if (mount := mounts.mount_of(each)) and mount.kind != "fuse.ctdbpy-cache"
    ]
    answers = space.ask_peers(event, f"shares/{state_dir.name}/peers", paths)
    return {path for path in paths if not all(each["is_read_only"] for each in answers[path])}


def _probe(directory: str) -> tuple[str, str, Space, bool]:
    """Runs in the child. Raises OSError if the file system is broken.

    Returns the directory with symlinks resolved, or its nearest parent that answers; why the directory is
    missing, or ""; the space on its file system; whether that parent looks like a bare mount point.
    """
    nearest, missing_reason = os.path.realpath(directory), ""
    while True:
        try:
            directories.stat_directory(nearest)
            # Unlike stat, this is not answered from the kernel's cache.
            usage = space.read_space(nearest)
            break
        except OSError as error:
            if error.errno not in _MISSING_ERRNOS or nearest in mounts.read_mounts():
                raise
            nearest, missing_reason = os.path.dirname(nearest), missing_reason or str(error.strerror)
    is_bare = False
    if missing_reason:
        with suppress(OSError), os.scandir(nearest) as entries:
            # 01.reclock creates the hidden directory of the cluster lock, also on the local disk.
            is_bare = all(entry.name.startswith(".") for entry in entries)
    return nearest, missing_reason, usage, is_bare


# -- mounts ------------------------------------------------------------------------------------


def _find_obstacle(event: ScriptEvent, file_server: FileServer) -> tuple[Condition | None, bool]:
    reason, must_stop = _find_unmounted(event, file_server)
    conflict = None if _is_skipped(event, file_server) else file_server.find_conflict()
    return reason or conflict, must_stop or conflict is not None


def _find_unmounted(event: ScriptEvent, file_server: FileServer) -> tuple[Condition | None, bool]:
    """Why a share is not on its file system, or None; and whether the server has to be stopped for that."""
    lost = dict(_lost_mounts(event, file_server))
    if not lost or _is_skipped(event, file_server):
        return None, False
    last_check = _mounts_file(event, file_server)
    try:
        shares = file_server.shares()
    except CheckError as error:
        if last_check not in lost.values():
            raise
        # The configuration itself may lie on the file system that is gone.
        return codes.CONFIGURATION_UNMOUNTED(mount_point=next(iter(lost)), error=error), True
    reason, known = None, state.read_dict(last_check)
    for share in shares:
        mount = mounts.mount_of(share.directory)
        if mount is None or mount.kind == "autofs":
            continue
        # Only a local disk is certain to answer.
        path = os.path.realpath(share.directory) if mount.is_disk else os.path.normpath(share.directory)
        for mount_point, source in lost.items():
            # A mount inside a shared one may have been removed on purpose, unless fstab still has it.
            if source == last_check and _is_shared(mount, known):
                continue
            if Path(path).is_relative_to(mount_point) and Path(mount_point).is_relative_to(mount.mount_point):
                reason = codes.DIRECTORY_UNMOUNTED(
                    mount_point=mount_point, what=file_server.directory_label, path=path, source=source
                )
                is_refused = file_server.refuses_missing and mount.is_local and not share.is_parent
                if not is_refused or os.path.isdir(path):
                    return reason, True
    return reason, False


def _is_shared(mount: mounts.Mount, known: Collection[str]) -> bool:
    """Whether other nodes see this mount. A directory bound from a disk counts only if it has had shares."""
    return not mount.is_local and (not mount.is_disk or mount.mount_point in known)


def _waits_for_daemon(event: ScriptEvent, file_server: FileServer) -> bool:
    """The watcher cannot tell a dead mount from a new one."""
    return event.name == WATCH_EVENT and (_state_dir(event, file_server) / LOST_EVENT).exists()


def _mark_stopped(event: ScriptEvent, file_server: FileServer, name: str = "stopped") -> None:
    state.mark(_state_dir(event, file_server) / name)


def _clear_stopped(event: ScriptEvent, file_server: FileServer) -> None:
    for name in ("stopped", LOST_EVENT):
        state.delete(_state_dir(event, file_server) / name)


def _lost_mounts(event: ScriptEvent, file_server: FileServer) -> Iterator[tuple[str, Path]]:
    """The expected mount points that are not mounted, each with the file that expects it."""
    table = mounts.read_mounts()
    for mount_point, was_local in state.read_dict(_mounts_file(event, file_server)).items():
        if table and (mount_point not in table or (table[mount_point].is_local and not was_local)):
            yield mount_point, _mounts_file(event, file_server)
    fstab = Path(event.option("CTDB_SYS_ETCDIR", "/etc"), "fstab")
    for mount_point in mounts.fstab_mount_points(fstab):
        mount = mounts.mount_of(mount_point)
        if mount is not None and mount.is_disk and os.path.realpath(mount_point) != mount.mount_point:
            yield os.path.realpath(mount_point), fstab


def _save_mounts(event: ScriptEvent, file_server: FileServer, mount_points: dict[str, bool]) -> None:
    """Save the mount points that shares use now, each with `Mount.is_local`, and start the mount watcher."""
    if mount_points != state.read_dict(_mounts_file(event, file_server)):
        state.write(_mounts_file(event, file_server), mount_points)
    if mount_points:
        jobs.follow(event, WATCH_JOB, file_server.service)


def _save_served(event: ScriptEvent, file_server: FileServer) -> None:
    """Tell the storage driver what an eviction has to cover, also if the checks fail or are turned off."""
    file = state.persistent_path(event, f"{file_server.service}.served")
    with suppress(CtdbpyError):
        served = {
            "directories": sorted({share.directory for share in file_server.shares()}),
            "direct": sorted(map(list, file_server.direct_storage())),
        }
        if served != state.read(file):
            state.write(file, served)


def _mounts_file(event: ScriptEvent, file_server: FileServer) -> Path:
    return state.persistent_path(event, f"{file_server.service}.mounts")


def _writable_file(event: ScriptEvent, file_server: FileServer) -> Path:
    return state.persistent_path(event, f"{file_server.service}.writable")


def _state_dir(event: ScriptEvent, file_server: FileServer) -> Path:
    return event.state_dir(f"shares/{file_server.service}")
