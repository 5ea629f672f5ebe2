# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps a file server off an unmounted file system.

Clients must not write to the local disk below an empty mount point. So the shares there are closed until the
mount is back (`closing`). The whole server is stopped only if that fails, for a conflict or a dead mount.

Events, the supervisor and the watcher of the mounts all start or stop the server, under one lock. After an
upgrade, the watcher of the last release still runs. So the lock and the markers keep their names.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition, condition_of
from ctdbpy.errors import ServiceError
from ctdbpy.runtime import checks, supervisor
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Marker
from ctdbpy.servers.storage import availability, closing, expected_mounts, mount_watcher
from ctdbpy.servers.storage.expected_mounts import Unmounted
from ctdbpy.servers.storage.file_server import FileServer

WATCH_EVENT: Final = mount_watcher.EVENT
#: The daemon's event for a dead mount, which it is about to replace.
LOST_EVENT: Final = "storagelost"

#: This module has stopped the server, and only this module may start it.
_STOPPED: Final = Marker("shares/{}/stopped")
#: It was stopped for a dead mount.
_STORAGE_LOST: Final = Marker("shares/{}/storagelost")


@dataclass(frozen=True, slots=True)
class _Obstacle:
    """Why a server must not run. is_fault: the stop also hits shares that have their storage."""

    reason: Condition
    is_fault: bool = True


def before_start(node: Node, file_server: FileServer) -> bool:
    """Close the shares that are not mounted. Returns False if the server has to wait for a first one.

    Raises ServiceError, and stops the server, if it must not run.
    """
    file_server.save_served(node)
    with _locked(node, file_server):
        obstacle = _guard_shares(node, file_server, is_running=False)
        if obstacle is None:
            _clear_stopped(node, file_server)
            return True
        _stop(node, file_server)
        if obstacle.is_fault:
            raise ServiceError(codes.SERVER_NOT_STARTED(server=file_server.name, because=obstacle.reason))
        return False


def start_if_mounted(node: Node, file_server: FileServer, start: Callable[[], None]) -> None:
    """Start a server that has crashed. Raises ServiceError instead if `enforce_mounts` would stop it."""
    with _locked(node, file_server):
        obstacle = _guard_shares(node, file_server, is_running=False)
        if obstacle or is_stopped(node, file_server.service):
            raise ServiceError(obstacle.reason if obstacle else "its file system is being mounted again")
        start()


def enforce_mounts(node: Node, file_server: FileServer) -> None:
    """Close and open shares as their mounts go and come. It cannot hang in a file system.

    Raises ServiceError while the server has to be stopped although it has other shares.
    """
    with _locked(node, file_server):
        was_stopped = is_stopped(node, file_server.service)
        obstacle = _guard_shares(node, file_server, is_running=not was_stopped)
        if obstacle:
            outcome = _try_stop(node, file_server, obstacle.reason)
            if obstacle.is_fault or outcome.code == codes.SERVER_NOT_STOPPED:
                raise ServiceError(outcome)
        elif was_stopped and not _waits_for_daemon(node, file_server):
            file_server.restart()
            _clear_stopped(node, file_server)
            node.warnings.append(f"{file_server.name} is started again")


def on_storage_lost(node: Node, file_server: FileServer) -> None:
    """Kill the server. The next `monitor` or `startup` starts it: the daemon runs neither on a dead mount."""
    with _locked(node, file_server):
        _STORAGE_LOST.of(file_server.service).set(node)
        _STOPPED.of(file_server.service).set(node)
        file_server.kill()


@contextmanager
def stopped(node: Node, file_server: FileServer) -> Iterator[None]:
    """Stop the server until an `enforce_mounts` after the block. Raises BlockingIOError if one is running."""
    with _locked(node, file_server, blocking=False):
        _stop(node, file_server)
        yield


def is_stopped(node: Node, service: str) -> bool:
    """Whether this service's server was stopped for its mounts. Then nothing else may start it."""
    return _STOPPED.of(service).exists(node)


def on_mounts_changed(node: Node, file_server: FileServer) -> None:
    """Handle the watcher's event. Raises CtdbpyError to have it repeated."""
    file_server = replace(file_server, has_old_options=True)
    service = file_server.service
    was_stopped = is_stopped(node, service)
    try:
        enforce_mounts(node, file_server)
    except ServiceError:
        if not is_stopped(node, service):
            raise
        return
    finally:
        if is_stopped(node, service) is not was_stopped:
            supervisor.request_check(node)
    mount_points = expected_mounts.remembered(node, file_server)
    availability.on_mounts_changed(node, service, _find_unmounted(node, file_server), mount_points)


def is_skipped(node: Node, file_server: FileServer) -> bool:
    """Whether the checks are turned off. Events save that for the watcher, whose own options may be old."""
    marker = expected_mounts.SKIPPED.of(file_server.service)
    if file_server.has_old_options:
        return marker.exists(node)
    if node.option_bool(file_server.skip_option, default=False):
        marker.set(node)
        return True
    with suppress(OSError):  # The node's own disk may be read-only.
        marker.delete(node)
    return False


def _locked(node: Node, file_server: FileServer, *, blocking: bool = True) -> AbstractContextManager[int]:
    return checks.locked(file_server.state_dir(node) / "mounts.lock", blocking=blocking)


def _find_unmounted(node: Node, file_server: FileServer) -> Unmounted:
    if is_skipped(node, file_server):
        return {}
    return expected_mounts.find_unmounted(node, file_server)


def _guard_shares(node: Node, file_server: FileServer, *, is_running: bool) -> _Obstacle | None:
    """Close and open single shares. Returns why that is not enough."""
    try:
        unmounted = _find_unmounted(node, file_server)
    except ServiceError as error:
        if (reason := condition_of(error)) is None:
            raise
        return _Obstacle(reason)

    if unmounted:
        reason = unmounted[min(unmounted)]
        if file_server.gate.should_stop(unmounted.keys()):
            return _Obstacle(reason, is_fault=False)
        try:
            closing.close_unmounted(node, file_server, unmounted, is_running=is_running)
        except ServiceError as error:
            return _Obstacle(codes.SHARE_NOT_CLOSED(because=reason, error=error))

    # A share that returns with other file ids must not open first.
    if not is_skipped(node, file_server) and (conflict := file_server.find_conflict()):
        return _Obstacle(conflict)
    try:
        closing.open_mounted(node, file_server, unmounted)
    except (ServiceError, OSError) as error:
        text = f"cannot have {file_server.name} serve a file system that is mounted again: {error}"
        node.conditions.append(codes.CHECK_FAILED(error=text))
    return None


def _stop(node: Node, file_server: FileServer) -> None:
    """Stop the server. The marker comes first, so that nothing restarts it meanwhile."""
    _STOPPED.of(file_server.service).set(node)
    file_server.stop()


def _try_stop(node: Node, file_server: FileServer, reason: Condition) -> Condition:
    """Stop the server, and return what the status has to say."""
    try:
        _stop(node, file_server)
    except ServiceError as error:
        return codes.SERVER_NOT_STOPPED(server=file_server.name, because=reason, error=error)
    return codes.SERVER_STOPPED(server=file_server.name, because=reason)


def _waits_for_daemon(node: Node, file_server: FileServer) -> bool:
    """Whether only `monitor` may start the server: no other caller can tell a dead mount from a new one."""
    return not node.is_health_check and _STORAGE_LOST.of(file_server.service).exists(node)


def _clear_stopped(node: Node, file_server: FileServer) -> None:
    _STOPPED.of(file_server.service).delete(node)
    _STORAGE_LOST.of(file_server.service).delete(node)
