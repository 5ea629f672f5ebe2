# SPDX-License-Identifier: GPL-3.0-or-later
"""The process that runs the hand-over on a node. It lives a little longer than the daemon.

The main thread only steps the state machine. Each source of inputs and each job has a thread, because the
server, the file system and the database can each hang while the others have to go on.
"""

from __future__ import annotations

import fcntl
import itertools
import json
import logging
import os
import queue
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import ctdbpy
from ctdbpy.client.nfs_grace import GraceFile
from ctdbpy.config.schema.script_variables import VARIABLES
from ctdbpy.errors import CtdbpyError
from ctdbpy.runtime import checks, log
from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs import handover_client
from ctdbpy.servers.nfs.client_names import host_of
from ctdbpy.servers.nfs.handover import database, firewall, notices, sentinels
from ctdbpy.servers.nfs.handover.core import effects, inputs
from ctdbpy.servers.nfs.handover.core.machine import Handover
from ctdbpy.servers.nfs.handover.core.model import LOCK_NODE, is_address
from ctdbpy.servers.nfs.handover.daemon_link import DaemonLink
from ctdbpy.servers.nfs.handover.local_server import LocalServer
from ctdbpy.servers.nfs.locking.status_relay import StatusRelay
from ctdbpy.servers.nfs.locking.waker import Waker
from ctdbpy.servers.nfs.sentinel_locks import Sentinel

_log = logging.getLogger(__name__)

#: The database is read after each announced change, and also at an interval. That is shorter during a
#: hand-over.
_READ_S, _READ_BUSY_S, _READ_SOON_S = 30.0, 5.0, 0.5
_REQUEST_TIMEOUT_S: Final = 60.0
_REQUEST_BYTES_MAX: Final = 1 << 20
#: The process exits when 60.nfs is disabled, and has not made a request for this long.
_UNUSED_S: Final = 30.0
#: After so many failures, the process is started again only by the next event.
_FAILURES_MAX, _FAILURES_WINDOW_S = 3, 60.0
#: All releases with a hand-over have this file.
_PACKAGE_FILE: Final = Path(ctdbpy.__path__[0], "services", "nfs", "handover", "__init__.py")
_RESTART: Final = "restart"
_UNLOCK_TIMEOUT_S: Final = 5.0


def run(node: Node, arguments: Sequence[str]) -> None:
    """Run the hand-over and exit, unless one runs for this daemon.

    A restart has the arguments `_RESTART`, and the times of the failures before the last one.
    """
    log.start("nfs-handover")
    home = handover_client.directory(node.daemon_socket)
    with (
        suppress(BlockingIOError),
        checks.locked(home / "current", blocking=False) as current,
        checks.locked(home / "lock"),  # The process of the last daemon may still be releasing its state.
    ):
        failures_s = _recent_failures(arguments)
        if failures_s:
            _log.error("its process has ended unexpectedly")
        has_daemon = not failures_s or (home / "socket").exists()
        if has_daemon and len(failures_s) < _FAILURES_MAX:
            restarter = _start_restarter(failures_s)
            _run_or_exit(node, home, partial(fcntl.flock, current, fcntl.LOCK_UN))
            restarter.kill()
            restarter.wait()
        try:
            firewall.remove()
        except CtdbpyError as error:
            _log.warning("%s", error)
        # A thread may hang in the file system, and an ordinary exit would wait for it.
        os._exit(0)


def _recent_failures(arguments: Sequence[str]) -> list[float]:
    if _RESTART not in arguments[:1]:
        return []
    now_s = time.monotonic()
    earlier_s = map(float, arguments[1:])
    return [each for each in (*earlier_s, now_s) if now_s - each < _FAILURES_WINDOW_S]


def _start_restarter(failures_s: list[float]) -> subprocess.Popen[bytes]:
    """Start a shell that becomes the next hand-over when this process has ended, and so closes a pipe.

    The grace period ends within seconds of this process, so the restart cannot wait for an event.
    """
    argv = [sys.executable, "-P", "-m", "ctdbpy.services", "statd", "handover", _RESTART]
    argv += map(str, failures_s)
    return subprocess.Popen(["sh", "-c", 'read -r _; exec "$@"', "sh", *argv], stdin=subprocess.PIPE)


def _run_or_exit(node: Node, home: Path, on_daemon_end: Callable[[], None]) -> None:
    """After an error the ports stay blocked, for the next process."""
    try:
        HandoverProcess(node, home, on_daemon_end).run()
    except Exception as error:
        _log.error("cannot go on: %s", error, exc_info=not isinstance(error, CtdbpyError))
        os._exit(1)


class HandoverProcess:
    """Feeds the state machine, and carries out its effects.

    on_daemon_end: lets the next daemon's process start.
    """

    def __init__(self, node: Node, home: Path, on_daemon_end: Callable[[], None]) -> None:
        self._options = dict(node.environ)
        self._node = node = replace(node, environ=self._options)
        self._home = home
        self._on_daemon_end = on_daemon_end
        self._socket = node.daemon_socket
        self._grace_file = GraceFile(self._socket)
        self._inputs: queue.SimpleQueue[inputs.Input | BaseException] = queue.SimpleQueue()
        self._post: Callable[[inputs.Input], None] = self._inputs.put
        self._must_read, self._must_lock = threading.Event(), threading.Event()
        self._database_lock = threading.Lock()
        self._link = DaemonLink(self._socket, self._post, self._must_read.set)
        self._local = LocalServer(node, self._link, self._post)
        self._firewall = firewall.Firewall(node, self._link, self._local)
        self._sentinels = sentinels.Sentinels(self._sentinels_of)
        self._sentinel_roles: frozenset[tuple[str, int]] | None = frozenset()
        self._request_ids = itertools.count()
        self._answers: dict[int, threading.Event] = {}
        self._asked_s = time.monotonic()
        self._read_error = ""
        self._is_idle = False
        self._machine = Handover(self._link.pnn, time.monotonic(), time.time_ns())

    def run(self) -> None:
        """Step the machine until it exits. Raises what a thread has raised."""
        relay, locker = StatusRelay(self._node), self._spawn(self._hold_sentinels)
        for source in (self._follow_daemon, self._follow_database, self._follow_clients, self._wake_waiters):
            self._spawn(source)
        for source in (self._local.watch, self._firewall.watch, self._accept_requests, relay.serve_forever):
            self._spawn(source)
        while self._step() and self._is_in_use():
            pass
        self._sentinel_roles = None
        self._must_lock.set()
        locker.join(_UNLOCK_TIMEOUT_S)
        self._firewall.close()

    def _is_in_use(self) -> bool:
        """False after 60.nfs was disabled, or the package was removed."""
        is_enabled = time.monotonic() < self._asked_s + _UNUSED_S or self._node.is_enabled("60.nfs")
        return is_enabled and os.path.exists(_PACKAGE_FILE)

    def _step(self) -> bool:
        try:
            event = self._inputs.get(timeout=max(self._machine.deadline_s - time.monotonic(), 0.0))
        except queue.Empty:
            event = inputs.Woken()
        if isinstance(event, BaseException):
            raise event
        traits = self._machine.state.traits
        found = self._machine.step(time.monotonic(), event)
        self._is_idle = self._machine.is_idle
        if traits.is_forwarding != self._machine.state.traits.is_forwarding:
            self._must_read.set()  # Other records count now.
        while self._node.warnings:
            _log.warning("%s", self._node.warnings.pop(0))
        for effect in found:
            match effect:
                case effects.Log():
                    _log.log(logging.WARNING if effect.is_warning else log.NOTICE, "%s", effect.text)
                case effects.Broadcast():
                    self._link.send_report(effect.report)
                case effects.Answer():
                    self._answers.pop(effect.request_id).set()
                case effects.Acknowledge():
                    self._local.clients.acknowledge(effect.hosts)
                case effects.HoldSentinels():
                    self._sentinel_roles = effect.roles
                    self._must_lock.set()
                case effects.Exit():
                    return False
                case job:
                    self._spawn(partial(self._run_job, job))
        self._grace_file.store(self._machine.grace_reason)
        return True

    def _spawn(self, work: Callable[[], None]) -> threading.Thread:
        def run() -> None:
            try:
                work()
            except Exception as error:
                self._inputs.put(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    # -- jobs --------------------------------------------------------------------------------

    def _run_job(self, job: effects.Job) -> None:
        try:
            self._carry_out(job)
        except (CtdbpyError, OSError) as error:
            self._post(inputs.Finished(job, str(error) or type(error).__name__))
        else:
            self._post(inputs.Finished(job))

    def _carry_out(self, job: effects.Job) -> None:
        local = self._local
        match job:
            case effects.BeginGrace():
                local.begin_grace(job.clients)
            case effects.RenewGrace():
                local.server.renew_grace()
            case effects.Admit():
                local.admit(job)
            case effects.Observe():
                local.observe(job)
            case effects.Release():
                local.release(job)
            case effects.CheckStorage():
                local.check_storage(job)
            case effects.Evict():
                local.evict(job)
            case effects.BlockPorts():
                self._firewall.block(job)
            case effects.RouteLocks():
                self._firewall.route(job)
            case effects.Notify():
                notices.send(self._node, job, local.lock_port, self._link.lock_connections)
            case effects.Commit():
                with self._database_lock:
                    records = database.commit(self._socket, job, is_forwarding=local.traits.is_forwarding)
                    self._post(inputs.RecordsRead(records))

    # -- sources of inputs -------------------------------------------------------------------

    def _follow_daemon(self) -> None:
        self._link.receive()
        (self._home / "socket").unlink(missing_ok=True)
        self._on_daemon_end()
        self._post(inputs.DaemonEnded())

    def _follow_database(self) -> None:
        while self._machine.state.has_daemon:
            self._must_read.clear()
            try:
                with self._database_lock:
                    records = database.read(self._socket, is_forwarding=self._local.traits.is_forwarding)
                    self._post(inputs.RecordsRead(records))
                self._read_error, is_urgent = "", bool(records.lock_node and records.lock_node.is_waiting)
            except (CtdbpyError, OSError) as error:
                self._read_error, is_urgent = str(error), True
            self._wait_for_change(is_urgent=is_urgent)

    def _wait_for_change(self, *, is_urgent: bool) -> None:
        """Wait until the database has to be read again."""
        due_s = time.monotonic() + _READ_S
        while not self._must_read.wait(_READ_SOON_S if is_urgent else _READ_BUSY_S):
            if is_urgent or not self._is_idle or time.monotonic() >= due_s:
                return

    def _follow_clients(self) -> None:
        while True:
            self._local.clients.wait()
            self._post(inputs.ClientsChanged())

    def _hold_sentinels(self) -> None:
        if self._local.server.incarnation():
            self._sentinels.inherit([LOCK_NODE, *self._link.public])
        last = None
        while (roles := self._sentinel_roles) is not None:
            if (status := self._sentinels.step(time.monotonic(), roles)) != last:
                self._post(inputs.SentinelsTried(last := status))
            self._must_lock.wait(self._sentinels.pause_s(time.monotonic(), roles))
            self._must_lock.clear()
        self._sentinels.step(time.monotonic(), ())

    def _wake_waiters(self) -> None:
        def may_grant() -> bool:
            return self._is_idle and self._machine.state.is_in_service

        Waker(self._node, lambda: (self._local.server, self._local.lock_port), may_grant).serve_forever()

    def _sentinels_of(self, role: str) -> list[Sentinel]:
        return self._local.server.sentinels(role) if self._local.traits.release_timeout_s else []

    # -- requests of event scripts -----------------------------------------------------------

    def _accept_requests(self) -> None:
        with socket.socket(socket.AF_UNIX) as listener:
            # A script that waits for the socket must not find it before it listens.
            draft = self._home / "socket.new"
            draft.unlink(missing_ok=True)
            listener.bind(str(draft))
            listener.listen()
            draft.rename(self._home / "socket")
            while True:
                self._spawn(partial(self._answer, listener.accept()[0]))

    def _answer(self, script: socket.socket) -> None:
        script.settimeout(_REQUEST_TIMEOUT_S)
        with suppress(OSError, ValueError), script, script.makefile("rb") as requests:
            action, address, options = json.loads(requests.readline(_REQUEST_BYTES_MAX))
            self._asked_s = time.monotonic()
            # An option that was removed from script.options becomes empty, which counts as not set.
            self._options |= dict.fromkeys(VARIABLES.keys() & self._options, "") | options
            self._local.refresh()
            try:
                answer = self._serve(action, address)
            except CtdbpyError as error:
                answer = {"error": str(error)}
            script.sendall(json.dumps(answer).encode() + b"\n")

    def _serve(self, action: Any, address: str) -> dict[str, Any]:
        if action in (
            handover_client.BEGIN_ROUTING,
            handover_client.CHECK_ROUTING,
            handover_client.END_ROUTING,
        ):
            if action != handover_client.CHECK_ROUTING:
                self._firewall.is_routing = action == handover_client.BEGIN_ROUTING
            self._firewall.repair_routing()
            return asdict(routing) if (routing := self._firewall.routing) else {}
        if action == handover_client.CHECK:
            if not self._local.traits.is_forwarding:
                self._firewall.repair_routing()
            self._firewall.repair_ports()
            local, errors = self._local, self._machine.state.errors
            problems = [self._read_error, errors.get("database"), errors.get("clients"), local.problem]
            problems += [local.clients.problem, self._sentinels.problem, self._shared_client()]
            return {"problems": list(filter(None, problems)), "port": local.nfs_port}
        if action == "take":
            self._spawn(partial(self._firewall.reset_lock_clients, address))
        self._link.poll()  # The event may be about a node that was lost a moment ago.
        request = inputs.Requested(next(self._request_ids), action, address)
        self._answers[request.request_id] = answered = threading.Event()
        self._post(request)
        answered.wait(_REQUEST_TIMEOUT_S)
        return {}

    def _shared_client(self) -> str:
        """Before release 7, a server has one state for each client, and takes its reclaims only once."""
        state = self._machine.state
        roles = [record for role, record in state.records.roles.items() if is_address(role)]
        nodes = Counter(client for client, _ in {(c, each.pnn) for each in roles for c in each.v4})
        shared = sorted(host_of(client) for client, count in nodes.items() if count > 1)
        if not (shared and state.server) or state.traits.releases_by_address:
            return ""
        return (
            f"the NFSv4 client {shared[0]} uses two public addresses, and this release of NFS-Ganesha "
            "refuses its reclaims when they meet on one node: mount one address on each client"
        )
