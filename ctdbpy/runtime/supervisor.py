# SPDX-License-Identifier: GPL-3.0-or-later
"""Restarts a service that has crashed, so that its addresses need not move.

Each `monitor` event has the agent wait for the exit of the service's main process.
After that, a job runs the service's script with EXIT_EVENT: it restarts the service, and asks the daemon
for a `monitor` event. Only `monitor` decides on health. It waits for a restart in progress, and performs one
that was skipped, for example while the node was stopped.
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ctdbpy.conditions import codes
from ctdbpy.errors import CheckError, ClientError, ServiceError
from ctdbpy.runtime import addresses, checks, commands, jobs, service_control
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import Daemon, identify, open_pidfd
from ctdbpy.runtime.state import StateFile
from ctdbpy.runtime.subject import RESTART_SERVER
from ctdbpy.waiting import attempts, readable

if TYPE_CHECKING:
    from ctdbpy.client.connection import Connection

log = logging.getLogger(__name__)

#: The event for the exit of a service's main process. No daemon sends it.
EXIT_EVENT: Final = "service-ended"
_RESTARTS_OPTION: Final = "CTDB_SERVICE_RESTARTS"
_READY_TIMEOUT_S: Final = 12.0
_READY_INTERVAL_S: Final = 0.05
_DAEMON_TIMEOUT_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class SupervisedService:
    """A service to restart. All functions may raise ServiceError.

    script: its event script. start: starts it, and does not kill children that may still serve clients.
    check_ready: raises while a new process is not ready.
    """

    script: str
    daemon: Daemon
    start: Callable[[], None]
    check_ready: Callable[[], object] = lambda: None


@dataclass(frozen=True, slots=True)
class _Supervision:
    """The stored state of a service that has run, and that no script has stopped since.

    process: as from `identify`. failure: why it does not run after a crash.
    is_abandoned: it has used up its restarts, and waits until the oldest one no longer counts.
    """

    process: str
    failure: str = ""
    is_abandoned: bool = False


#: This is `service_control.supervision_file`, which a start creates empty, and a stop deletes.
_SUPERVISION: Final = StateFile("supervised/{}", _Supervision)
#: The times of a server's last restarts.
_RESTARTS: Final = StateFile("supervised/{}.restarts", list[float])


def monitor(node: Node, service: SupervisedService, check: Callable[[], None]) -> None:
    """Run a health check, after a restart if the service has crashed. Raises ServiceError."""
    failure = _supervise(node, service)
    restarts = _recent_restarts(node, service)
    check_error = _error_of(check)
    if not failure:
        # The service may have crashed during the check, or the check may have started it.
        failure = _supervise(node, service)
        if check_error and set(_recent_restarts(node, service)) - set(restarts):
            check_error = _error_of(check)
    if count := len(_recent_restarts(node, service)):
        node.conditions.append(
            codes.SERVER_CRASHED(server=service.daemon.process, minutes=_window_s() // 60, count=count)
        )
    if failure:
        raise ServiceError(f"{check_error}; {failure}" if check_error else failure)
    if check_error:
        raise check_error


def run_exit_event(node: Node, script: str) -> None:
    """The job. It goes through the script, which loads the present options. Raises ServiceError."""
    if node.is_enabled(script):
        path = node.base / "events" / "legacy" / f"{script}.script"
        # The next `monitor` reports a failure.
        commands.run([str(path), EXIT_EVENT], timeout_s=None, check=False)


def handle_exit(node: Node, service: SupervisedService) -> None:
    """Handle EXIT_EVENT. Raises ClientError.

    A service that was stopped on purpose gets no early check: an administrator or a package's upgrade may be
    about to start it again, and the check would move its addresses.
    """
    restarts = _recent_restarts(node, service)
    if _supervise(node, service) or set(_recent_restarts(node, service)) - set(restarts):
        request_check(node)


def request_check(node: Node) -> None:
    """Have the daemon run a `monitor` event now, without waiting for it. Raises ClientError."""
    from ctdbpy.wire.controls import Control

    with _connect(node) as daemon:
        daemon.tell(Control.CHECK_HEALTH)


def _error_of(check: Callable[[], object]) -> ServiceError | None:
    try:
        check()
    except CheckError:
        raise
    except ServiceError as error:
        return error
    return None


# -- restarting --------------------------------------------------------------------------------


def _supervise(node: Node, service: SupervisedService) -> str:
    """Ensure that the service runs and is watched. Returns why it does not run after a crash, or ""."""
    path = service_control.supervision_file(node, service.daemon)
    failure = ""
    with checks.tolerate_check_errors(node):
        if not node.daemon_socket.exists():
            return ""
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with checks.locked(Path(f"{path}.lock")):
            try:
                failure = _reconcile(node, service)
            except (ClientError, ServiceError) as error:
                raise CheckError(f"cannot supervise {service.daemon.process}: {error}") from None
    return failure


def _reconcile(node: Node, service: SupervisedService) -> str:
    file = _SUPERVISION.of(service.daemon.process)
    record = file.read(node)
    if record is not None and _is_alive(record.process):
        jobs.trigger_at_exit(node, RESTART_SERVER, service.script, process=record.process)
        return ""
    if record is None and file.exists(node) and not service_control.processes(service.daemon):
        # It was started, and has ended before a check has seen it.
        record = _Supervision("")
    pid = service_control.reported_pid(node, service.daemon)
    if record is not None and pid is not None:
        _error_of(lambda: wait_ready(node, service))
    elif record is not None and _needs_restart(node, service, record):
        record = _restart(node, service, record)
        file.write(node, record)
        pid = service_control.reported_pid(node, service.daemon)
    if pid is None:
        return record.failure if record else ""
    record = _Supervision(identify(pid))
    file.write(node, record)
    jobs.trigger_at_exit(node, RESTART_SERVER, service.script, process=record.process)
    return ""


def _needs_restart(node: Node, service: SupervisedService, record: _Supervision) -> bool:
    if record.is_abandoned and not _has_restart_left(node, service):
        return False
    if record.failure:
        # Do not repeat a start that hangs: the failover would wait for it again.
        return not service_control.processes(service.daemon) and _is_active(node)
    return service_control.has_crashed(node, service.daemon) and _is_active(node)


def _restart(node: Node, service: SupervisedService, record: _Supervision) -> _Supervision:
    """Start the service if it has restarts left. Returns the state to store in case the restart fails."""
    name, restarts = service.daemon.process, _recent_restarts(node, service)
    if not _has_restart_left(node, service):
        limit = _restarts_max(node)
        advice = "fix the cause, and start it" + (f", or wait {_window_s() // 60} minutes" if limit else "")
        reason = record.failure or f"{name} has crashed"
        failure = f"{reason}; no restart is left ({_RESTARTS_OPTION}={limit}): {advice}"
        return replace(record, failure=failure, is_abandoned=True)
    log.warning("%s has crashed, and is restarted", name)
    # Count first, because a `monitor` event can be cancelled at any time.
    _RESTARTS.of(name).write(node, [*restarts, time.monotonic()])
    reason = "it has exited again"
    try:
        service.start()
        wait_ready(node, service)
    except ServiceError as error:
        reason = str(error)
    if _is_shut_down(node):
        # The event `shutdown` does not wait for this start, and may have found nothing to stop.
        service_control.stop(node, service.daemon)
    return replace(
        record, failure=f"{name} has crashed, and its restart failed: {reason}", is_abandoned=False
    )


def wait_ready(node: Node, service: SupervisedService) -> None:
    """Wait until a new process serves. Raises ServiceError if it exits, or on timeout."""
    daemon = service.daemon
    # Poll, because only systemd is told when a service is ready, and not by every service.
    for _ in attempts(_READY_INTERVAL_S, _READY_TIMEOUT_S):
        if not service_control.processes(daemon):
            raise ServiceError("it exited at once; its own log says why")
        pid = service_control.reported_pid(node, daemon)
        if pid and (not daemon.listens or addresses.is_listener(pid)) and not _error_of(service.check_ready):
            return
    raise ServiceError(f"it does not serve after {_READY_TIMEOUT_S:g} s")


def _has_restart_left(node: Node, service: SupervisedService) -> bool:
    return len(_recent_restarts(node, service)) < _restarts_max(node)


def _recent_restarts(node: Node, service: SupervisedService) -> list[float]:
    """The times of the restarts that still count."""
    times_s = _RESTARTS.of(service.daemon.process).read(node) or ()
    return [each for each in times_s if 0 <= time.monotonic() - each < _window_s()]


def _restarts_max(node: Node) -> int:
    # Imported here, because it would delay the events of a failover.
    from ctdbpy.policy import rules

    return node.option_int(_RESTARTS_OPTION, rules.RESTART_SERVER.limits["restarts"])


def _window_s() -> int:
    """For how long a restart counts towards the limit."""
    from ctdbpy.policy import rules

    return rules.RESTART_SERVER.limits["window_s"]


def _is_alive(process: str) -> bool:
    """True until the process's last thread has exited. Until then it keeps its ports and locks."""
    pidfd = open_pidfd(process)
    if pidfd is None:
        return False
    try:
        return not readable([pidfd], 0)
    finally:
        os.close(pidfd)


# -- the daemon: its client is imported late, because an ordinary `monitor` event does not need it ------


def _connect(node: Node) -> Connection:

    return node.connect(timeout_s=_DAEMON_TIMEOUT_S)


def _is_active(node: Node) -> bool:
    """Whether the node runs, and is neither stopped nor banned. Otherwise Samba would refuse to start."""
    from ctdbpy.wire.constants import NodeFlag, RunState
    from ctdbpy.wire.controls import Control

    with _connect(node) as daemon:
        own = next(each for each in daemon.ask(Control.GET_NODEMAP).nodes if each.pnn == daemon.pnn)
        return daemon.ask(Control.GET_RUNSTATE) == RunState.RUNNING and not own.flags & NodeFlag.INACTIVE


def _is_shut_down(node: Node) -> bool:
    from ctdbpy.client.connection import NoDaemon
    from ctdbpy.wire.constants import RunState
    from ctdbpy.wire.controls import Control

    try:
        with _connect(node) as daemon:
            return bool(daemon.ask(Control.GET_RUNSTATE) == RunState.SHUTDOWN)
    except NoDaemon:
        return True
