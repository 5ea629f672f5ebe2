# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps a file server off an unmounted file system.

An unhealthy node keeps its addresses if no other node is better. So failing the check does not keep clients
from writing to the local disk below an empty mount point: the server is stopped until the mount is back.

Events, the supervisor and the watcher of the mounts all start or stop the server, under one lock. After an
upgrade, the watcher of the last release still runs. So the lock and the markers keep their names.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.services.runtime import checks, supervisor
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.state import Marker
from ctdbpy.services.storage import expected_mounts, mount_watcher
from ctdbpy.services.storage.expected_mounts import Obstacle
from ctdbpy.services.storage.file_server import FileServer

WATCH_EVENT: Final = mount_watcher.EVENT
#: The daemon's event for a dead mount, which it is about to replace.
LOST_EVENT: Final = "storagelost"

#: This module has stopped the server, and only this module may start it.
_STOPPED: Final = Marker("shares/{}/stopped")
#: It was stopped for a dead mount.
_STORAGE_LOST: Final = Marker("shares/{}/storagelost")
#: The last event had the option that turns the checks off.
_SKIPPED: Final = Marker("shares/{}/skipped")


def before_start(event: ScriptEvent, file_server: FileServer) -> None:
    """Raise ServiceError, and stop the server, if it must not run because a file system is not mounted."""
    file_server.save_served(event)
    with _locked(event, file_server):
        obstacle = _find_obstacle(event, file_server)
        if obstacle and obstacle.must_stop:
            _stop(event, file_server)
            raise ServiceError(codes.SERVER_NOT_STARTED(server=file_server.name, because=obstacle.reason))
        _clear_stopped(event, file_server)


def start_if_mounted(event: ScriptEvent, file_server: FileServer, start: Callable[[], None]) -> None:
    """Start a server that has crashed. Raises ServiceError instead if `enforce_mounts` would stop it."""
    with _locked(event, file_server):
        obstacle = _find_obstacle(event, file_server)
        if (obstacle and obstacle.must_stop) or is_stopped(event, file_server.service):
            raise ServiceError(obstacle.reason if obstacle else "its file system is being mounted again")
        start()


def enforce_mounts(event: ScriptEvent, file_server: FileServer) -> None:
    """Stop the server while a share's file system is not mounted, and start it when the mount is back.

    The same holds for a conflict. Raises ServiceError while either lasts. It cannot hang in a file system.
    """
    with _locked(event, file_server):
        obstacle = _find_obstacle(event, file_server)
        if obstacle and obstacle.must_stop:
            raise ServiceError(_try_stop(event, file_server, obstacle.reason))
        if is_stopped(event, file_server.service) and not _waits_for_daemon(event, file_server):
            file_server.restart()
            _clear_stopped(event, file_server)
            event.warnings.append(f"{file_server.name} is started again")
    if obstacle:
        raise ServiceError(obstacle.reason)


def on_storage_lost(event: ScriptEvent, file_server: FileServer) -> None:
    """Kill the server. The next `monitor` or `startup` starts it: the daemon runs neither on a dead mount."""
    with _locked(event, file_server):
        _STORAGE_LOST.of(file_server.service).set(event)
        _STOPPED.of(file_server.service).set(event)
        file_server.kill()


@contextmanager
def stopped(event: ScriptEvent, file_server: FileServer) -> Iterator[None]:
    """Stop the server until an `enforce_mounts` after the block. Raises BlockingIOError if one is running."""
    with _locked(event, file_server, blocking=False):
        _stop(event, file_server)
        yield


def is_stopped(event: ScriptEvent, service: str) -> bool:
    """Whether this service's server was stopped for its mounts. Then nothing else may start it."""
    return _STOPPED.of(service).exists(event)


def on_mounts_changed(event: ScriptEvent, file_server: FileServer) -> None:
    """Handle the watcher's event. Raises CtdbpyError to have it repeated."""
    was_stopped = is_stopped(event, file_server.service)
    try:
        enforce_mounts(event, file_server)
    except CtdbpyError:
        if not is_stopped(event, file_server.service):
            raise  # A program may yet create the share's directory on the local disk.
    finally:
        if is_stopped(event, file_server.service) is not was_stopped:
            supervisor.request_check(event)


def is_skipped(event: ScriptEvent, file_server: FileServer) -> bool:
    """Whether the checks are turned off. Events save that for the watcher, whose own options may be old."""
    marker = _SKIPPED.of(file_server.service)
    if event.name == WATCH_EVENT:
        return marker.exists(event)
    if event.option_bool(file_server.skip_option, default=False):
        marker.set(event)
        return True
    with suppress(OSError):  # The node's own disk may be read-only.
        marker.delete(event)
    return False


def _locked(
    event: ScriptEvent, file_server: FileServer, *, blocking: bool = True
) -> AbstractContextManager[int]:
    return checks.locked(file_server.state_dir(event) / "mounts.lock", blocking=blocking)


def _find_obstacle(event: ScriptEvent, file_server: FileServer) -> Obstacle | None:
    if is_skipped(event, file_server):
        return None
    unmounted = expected_mounts.find_unmounted(event, file_server)
    conflict = file_server.find_conflict()
    if conflict is None:
        return unmounted
    # A missing mount explains more than the conflict that it may cause.
    return Obstacle(unmounted.reason if unmounted else conflict)


def _stop(event: ScriptEvent, file_server: FileServer) -> None:
    """Stop the server. The marker comes first, so that nothing restarts it meanwhile."""
    _STOPPED.of(file_server.service).set(event)
    file_server.stop()


def _try_stop(event: ScriptEvent, file_server: FileServer, reason: Condition) -> Condition:
    """Stop the server, and return what the status has to say."""
    try:
        _stop(event, file_server)
    except ServiceError as error:
        return codes.SERVER_NOT_STOPPED(server=file_server.name, because=reason, error=error)
    return codes.SERVER_STOPPED(server=file_server.name, because=reason)


def _waits_for_daemon(event: ScriptEvent, file_server: FileServer) -> bool:
    """Whether only an event may start the server: the watcher cannot tell a dead mount from a new one."""
    return event.name == WATCH_EVENT and _STORAGE_LOST.of(file_server.service).exists(event)


def _clear_stopped(event: ScriptEvent, file_server: FileServer) -> None:
    _STOPPED.of(file_server.service).delete(event)
    _STORAGE_LOST.of(file_server.service).delete(event)
