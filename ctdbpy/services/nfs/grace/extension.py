# SPDX-License-Identifier: GPL-3.0-or-later
"""A process on each node that extends the grace period until clients can reclaim their locks.

That can take minutes, and no event may last so long. The process lives as long as the daemon. It has a thread
for each thing that can hang:

    the file system   `Sentinels` acquires and releases this node's sentinel locks
    the database      `ReclaimCoordinator` decides when to notify clients, and detects NFSv4 arrivals
    the server        `_extend_grace` renews the grace period while any node has a hold (`grace_requests`)
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Literal

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import CheckError, CtdbpyError, ServiceError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.services.nfs import grace_requests
from ctdbpy.services.nfs.grace_requests import LOCK_NODE
from ctdbpy.services.nfs.local_state import is_forwarding, state_dir
from ctdbpy.services.nfs.locking import lock_clients, nlm
from ctdbpy.services.nfs.sentinel_locks import NAME, Sentinel
from ctdbpy.services.nfs.servers.base import NfsServer
from ctdbpy.services.nfs.servers.selection import configured_server
from ctdbpy.services.nfs.shared_state import SharedState
from ctdbpy.services.runtime import checks, configured, state
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.wire.constants import BROADCAST_CONNECTED, NodeFlag
from ctdbpy.wire.srvids import SRVID_NFSD_RANGE

_SRVID_HOLD: Final = SRVID_NFSD_RANGE | 2
_STEP_S: Final = 0.25
_RETRY_S: Final = 1.0
_RENEW_S: Final = 2.0
#: Sentinels are acquired again this often: exports change, and users can delete the file.
_REFRESH_S: Final = 30.0
#: How long to wait if no sentinel can be locked. GlusterFS releases locks after 42 s.
_NO_SENTINEL_WAIT_S: Final = 60.0
#: CephFS keeps the session of NFS-Ganesha for 300 s. The maximum leaves time for a grace period before
#: RECORD_EXPIRY_S.
_TIMEOUT_S, _TIMEOUT_MAX_S = 360, 480

#: "settling": just acquired after a wait. The file system may still be releasing the session's other locks.
Status = Literal["waiting", "settling", "held", "failed"]


def run(event: ScriptEvent) -> None:
    """Run until the daemon exits, which raises ClientError."""
    with (
        suppress(BlockingIOError),
        checks.locked(grace_requests.path(event, "process"), blocking=False),
        Connection(configured.paths(event).socket) as daemon,
    ):
        server, timeout_s = configured_server(event), _TIMEOUT_S
        try:
            timeout_s = event.option_int("CTDB_NFS_RELEASE_TIMEOUT", _TIMEOUT_S, maximum=_TIMEOUT_MAX_S)
        except CheckError as error:
            event.warnings.append(str(error))
        sentinels = Sentinels(event, server.sentinels if timeout_s else lambda _role: [])
        steps = (sentinels.step, ReclaimCoordinator(event, server, sentinels, timeout_s).step)
        stopping = threading.Event()
        threads = [
            threading.Thread(target=_repeat, args=(event, step, stopping), daemon=True) for step in steps
        ]
        for thread in threads:
            thread.start()
        try:
            _extend_grace(event, server, daemon, threads)
        finally:
            stopping.set()


class Sentinels:
    """Holds the sentinel locks of this node's roles. status: by role and number, once tried."""

    def __init__(self, event: ScriptEvent, sentinels_of: Callable[[str], list[Sentinel]]) -> None:
        self._event = event
        self._sentinels_of = sentinels_of
        self._known: dict[Sentinel, Sentinel] = {}
        self._denied: set[Sentinel] = set()
        self._next_s = 0.0
        self._backoff_s = _RETRY_S
        self.status: dict[tuple[str, int], Status] = {}

    def step(self, now_s: float) -> None:
        """Acquire and release locks, if the roles have changed or it is time to retry."""
        wanted = grace_requests.read_roles(self._event, "wanted")
        if wanted.items() == self.status.keys() and now_s < self._next_s:
            return
        self._next_s = now_s + _RETRY_S
        warnings: list[str] = []
        used: set[Sentinel] = set()
        self.status = {key: self._acquire(key, used, warnings) for key in wanted.items()}
        failed = {role for (role, _), status in self.status.items() if status == "failed"}
        for sentinel in [each for each in self._known if each not in used and each.role not in failed]:
            try:
                sentinel.release()
            except oncrpc.RpcTimeoutError:
                continue
            except (CtdbpyError, OSError):
                pass  # The lock is gone with its server or export.
            del self._known[sentinel]
        self._denied &= used
        if set(self.status.values()) <= {"held", "failed"} and used == self._known.keys():
            self._next_s = now_s + (self._backoff_s if failed else _REFRESH_S)
        self._backoff_s = min(2 * self._backoff_s, _REFRESH_S) if failed else _RETRY_S
        state.write(grace_requests.path(self._event, "trouble"), next(iter(warnings), ""))

    def _acquire(self, key: tuple[str, int], used: set[Sentinel], warnings: list[str]) -> Status:
        errors: dict[str, Exception] = {}
        is_waiting, sentinels = False, []
        try:
            sentinels = [self._known.setdefault(each, each) for each in self._sentinels_of(key[0])]
        except (CtdbpyError, OSError) as error:
            errors["the exports"] = error
        used.update(sentinels)
        for sentinel in sentinels:
            try:
                if sentinel.acquire():
                    self._denied.discard(sentinel)
                else:
                    self._denied.add(sentinel)
            except oncrpc.RpcTimeoutError:
                is_waiting = True
            except (CtdbpyError, OSError) as error:
                errors[f"the export '{sentinel.path}'"] = error
        warnings += (
            f"cannot lock '{NAME}' in {place}: {getattr(reason, 'strerror', reason)}; "
            "NFSv3 clients may lose their locks in a failover"
            for place, reason in errors.items()
        )
        # An error does not show that a lock has been released.
        if is_waiting or any(each.role == key[0] for each in self._denied):
            return "waiting"
        if errors:
            return "failed"
        return "settling" if self.status.get(key) == "waiting" else "held"


@dataclass(slots=True)
class _Wait:
    """A role that waits for its sentinel locks."""

    since_s: float
    renewed_s: float


class ReclaimCoordinator:
    """Ends holds, and sends the notifications that events have deferred."""

    def __init__(self, event: ScriptEvent, server: NfsServer, sentinels: Sentinels, timeout_s: float) -> None:
        self._event = event
        self._server = server
        self._sentinels = sentinels
        self._timeout_s = timeout_s
        self._waits: dict[tuple[str, int], _Wait] = {}
        self._next_check_s = 0.0

    def step(self, now_s: float) -> None:
        """Finish the waits that are over, and notify their clients. Raises CtdbpyError and OSError."""
        event = self._event
        if now_s >= self._next_check_s:
            self._next_check_s = now_s + _RENEW_S
            self._resign_if_inactive()
            self._check_server_restart()
        wanted, ready = grace_requests.read_roles(event, "wanted"), grace_requests.read_roles(event, "ready")
        self._waits = {
            key: self._waits.get(key, _Wait(now_s, now_s)) for key in wanted.items() - ready.items()
        }
        for (role, number), wait in self._waits.items():
            if self._try_finish_wait(role, number, wait, now_s):
                ready[role] = number
                state.write(grace_requests.path(event, "ready"), ready)
        if not self._waits:
            grace_requests.end_hold(event, "storage")
        if grace_requests.path(event, "due").exists():
            if is_forwarding(event):
                nlm.LocalNode(event).notify_clients()
            else:
                lock_clients.notify_after_move(event, self._server)
        self._check_v4_arrivals()

    def _try_finish_wait(self, role: str, number: int, wait: _Wait, now_s: float) -> bool:
        """Return whether a role's wait is over. If so, allow its clients to be notified."""
        event, status = self._event, self._sentinels.status.get((role, number))
        waited_s = now_s - wait.since_s
        timeout_s = min(self._timeout_s, _NO_SENTINEL_WAIT_S) if status == "failed" else self._timeout_s
        is_over = status == "held" or waited_s >= timeout_s
        if not is_over and waited_s and now_s < wait.renewed_s + _RENEW_S:
            return False
        with SharedState(event) as shared:
            if any(holder.server == ("" if role == LOCK_NODE else role) for holder in shared.holders()):
                grace_requests.hold(event, "storage", grace_requests.HOLD_TIMEOUT_S)
                try:
                    self._server.repair_status_monitor()
                except ServiceError as error:
                    event.warnings.append(f"{error}: clients may lose their locks")
                if role == LOCK_NODE or self._server.has_online_grace:
                    self._server.renew_grace()
                if not is_over:
                    if waited_s and wait.renewed_s == wait.since_s:
                        event.warnings.append(
                            f"NFSv3 clients wait for the file system to release locks ({role})"
                        )
                    wait.renewed_s = now_s
                    return False
                if self._timeout_s:
                    event.warnings.append(
                        f"the file system has released the previous node's locks ({role}, {waited_s:.1f} s)"
                        if status == "held"
                        else f"no sentinel lock after {waited_s:.0f} s ({role}): clients may lose their locks"
                    )
            if role == LOCK_NODE:
                shared.end_waiting(number)
        return True

    def _resign_if_inactive(self) -> None:
        """Release all locks of a banned or stopped node. Its events cannot, as they need the database."""
        wanted = grace_requests.read_roles(self._event, "wanted")
        if not wanted:
            return
        with Connection(configured.paths(self._event).socket) as daemon:
            if not Cluster(daemon).node(daemon.pnn).flags & NodeFlag.INACTIVE:
                return
        if LOCK_NODE in wanted:
            nlm.LocalNode(self._event).resign()
        else:
            self._server.drop_locks(list(self._server.monitored_clients()))
            grace_requests.set_wanted_roles(self._event, {})
            state.delete(state_dir(self._event) / "hosted")

    def _check_v4_arrivals(self) -> None:
        for name, clients in grace_requests.active_holds(self._event).items():
            if clients:
                with SharedState(self._event) as shared:
                    listed = shared.v4_clients()
                if all(
                    any(client in listed[pnn] for pnn in listed.keys() - before)
                    for client, before in clients.items()
                ):
                    grace_requests.end_hold(self._event, name)
                    self._event.warnings.append(f"all NFSv4 clients have reached their new nodes ({name})")

    def _check_server_restart(self) -> None:
        """Give the NFSv4 clients of a restarted server a whole lease to notice that."""
        state_file = grace_requests.path(self._event, "life")
        incarnation, before = self._server.incarnation(), state.read(state_file)
        if not incarnation or incarnation == before:
            return
        clients = self._server.reclaimable_v4_clients()
        if clients and before is None:
            # A node that returns still remembers the clients that other nodes have taken over.
            with SharedState(self._event) as shared:
                clients = clients.difference(
                    *(v for pnn, v in shared.v4_clients().items() if pnn != shared.pnn)
                )
        if clients:
            grace_requests.hold(self._event, "restart", self._server.lease_s - self._server.grace_s)
        state.write(state_file, incarnation)


def _extend_grace(
    event: ScriptEvent, server: NfsServer, daemon: Connection, threads: list[threading.Thread]
) -> None:
    """Announce this node's holds, and extend grace for any node's. Returns if a thread has crashed."""
    daemon.listen(_SRVID_HOLD)
    sent_s = renewed_s = 0.0
    while all(thread.is_alive() for thread in threads):
        if time.monotonic() >= sent_s + _RETRY_S and grace_requests.active_holds(event):
            daemon.message(BROADCAST_CONNECTED, _SRVID_HOLD, b"hold")
            sent_s = time.monotonic()
        if daemon.message_to(_SRVID_HOLD, timeout_s=_RETRY_S) and time.monotonic() >= renewed_s + _RENEW_S:
            with suppress(CtdbpyError):  # `monitor` reports a server that does not answer.
                server.extend_grace()
            renewed_s = time.monotonic()
        while event.warnings:
            line = event.warnings.pop(0)
            with suppress(OSError), grace_requests.path(event, "log").open("a", encoding="utf-8") as log:
                log.write(f"at {time.strftime('%T')}: {line}\n")


def _repeat(event: ScriptEvent, step: Callable[[float], None], stopping: threading.Event) -> None:
    """Poll: neither the lock manager nor the database reports changes."""
    last_error = ""
    while not stopping.is_set():
        try:
            step(time.monotonic())
            stopping.wait(_STEP_S)
        except (CtdbpyError, OSError) as error:
            if str(error) != last_error:
                event.warnings.append(f"{error}; will retry")
            last_error = str(error)
            stopping.wait(_RETRY_S)
