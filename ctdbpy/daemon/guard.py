# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's interface to the guard, the helper process that exchanges heartbeats and renews the lease.

A guard that exits is restarted. Meanwhile the lease expires, and other nodes get no heartbeats from this one.
That is equivalent to a network failure, and the same rules apply.
"""

from __future__ import annotations

import asyncio
import logging
import mmap
import os
import socket
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from ctdbpy import syscalls
from ctdbpy.core import inputs
from ctdbpy.core.effects import UpdateGuard
from ctdbpy.core.inputs import PeerState
from ctdbpy.core.membership.lease_watch import LeaseWatch
from ctdbpy.core.state import NOBODY
from ctdbpy.daemon.loop.poller import Poller
from ctdbpy.daemon.processes.helper_process import HelperProcess, RestartBackoff
from ctdbpy.host.atomics import load_acquire
from ctdbpy.host.process.children import Children
from ctdbpy.host.watchdog import disarm
from ctdbpy.net.heartbeats import guard_ipc
from ctdbpy.net.heartbeats.guard_ipc import GuardHello, LogLine, TunneledHeartbeat
from ctdbpy.net.heartbeats.notices import decode
from ctdbpy.wire.cluster_keys import ClusterKey

log = logging.getLogger("ctdbpy.daemon")

#: The guard writes a timestamp ten times a second. After this many seconds without one, it counts as hung.
HANG_TIMEOUT_S: Final = 5
#: The first guard has this long to start: a host that boots may be slow to read Python from its disk.
START_TIMEOUT_S: Final = 60
#: `when_running` waits this long for the first guard.
READY_WAIT_S: Final = 2.0
#: The position of that timestamp in the page that guard and daemon share.
_TIMESTAMP_OFFSET: Final = 16
#: Lower limits for the tunables. Below them, ordinary network delays would look like failed nodes.
INTERVAL_MS_MIN: Final = 10
HEARTBEAT_LIMIT_MIN: Final = 2


class Guard:
    """Runs one guard process. Calls `on_input` from the loop with what the guard reports."""

    def __init__(
        self,
        pnn: int,
        port: int,
        udp_socket: socket.socket,
        poller: Poller,
        children: Children,
        on_input: Callable[[inputs.Input], None],
        send: Callable[[int, bytes], None],
        *,
        realtime: bool,
        watchdog_fd: int = -1,
    ) -> None:
        """Prepare a guard, which `start` then starts.

        `udp_socket`: already bound; the caller closes it. `send`: sends a heartbeat over a node's link.
        `watchdog_fd`: an armed watchdog, which each guard feeds; -1 if there is none.
        """
        self._port = port
        self._send_by_link = send
        self._hello = guard_ipc.pack_hello(GuardHello(pnn, port, realtime))
        self._udp_socket = udp_socket
        self._watchdog_fd = watchdog_fd
        self._poller = poller
        self._children = children
        self._on_input = on_input
        self._loop = asyncio.get_running_loop()
        self._addresses: dict[int, str] = {}
        self._limits = (100, 5, 2000, 60_000)
        self._state = UpdateGuard(0, NOBODY, (), False, 0)
        self._vote_until_us = 0
        self._keys = guard_ipc.pack_keys((), only_signed=False)
        self._peers_seen: set[int] = set()
        #: Nodes from which no UDP heartbeats arrive.
        self._blocked: set[int] = set()
        self._process: HelperProcess | None = None
        self._restarts = RestartBackoff(self._start)
        self._received = bytearray()
        #: True if an update was dropped because the guard reads slowly. The full state has to be resent.
        self._needs_resync = False
        self._lease_timer: asyncio.TimerHandle | None = None
        self._hang_timer: asyncio.TimerHandle | None = None
        #: The guard's last timestamp, and for how many seconds it has not changed.
        self._timestamp_us = 0
        self._hung_s = 0
        #: Callbacks that wait for the first guard; None once they have run.
        self._ready_callbacks: list[Callable[[], None]] | None = []
        self._ready_timer: asyncio.TimerHandle | None = None
        self._lease = LeaseWatch(lambda: poller.has_lease, self._set_lease_timer, self._report_lease)
        #: Called with whether a lease is needed, and how many µs the guard has to write the first one.
        self.on_lease: list[Callable[[bool, int], None]] = [poller.require_lease]
        #: Shared memory to which the guard writes the lease.
        self.memory_fd = syscalls.memfd_create("ctdbpy-guard")
        os.ftruncate(self.memory_fd, mmap.PAGESIZE)
        self._page = mmap.mmap(self.memory_fd, mmap.PAGESIZE)
        #: Eventfd that the guard signals when the lease on addresses became shorter.
        self.wake_fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        poller.set_page(self._page)

    def start(self) -> None:
        """Start the process. Raises HostError if it cannot be started."""
        self._start()
        self._hang_timer = self._loop.call_later(1.0, self._check_for_hang)
        self._ready_timer = self._loop.call_later(READY_WAIT_S, self._run_ready_callbacks)

    def when_running(self, callback: Callable[[], None]) -> None:
        """Call `callback` after the first message from the guard, or after READY_WAIT_S."""
        if self._ready_callbacks is None:
            callback()
        else:
            self._ready_callbacks.append(callback)

    def _run_ready_callbacks(self) -> None:
        callbacks, self._ready_callbacks = self._ready_callbacks, None
        for callback in callbacks or ():
            callback()

    def stop(self) -> None:
        """Close the socket. The guard then announces the shutdown to the other nodes, and exits."""
        for timer in (self._lease_timer, self._hang_timer, self._ready_timer):
            if timer is not None:
                timer.cancel()
        self._restarts.stop()
        self._close()
        if self._watchdog_fd >= 0:
            # The guard disarms the device, which works only if no other process has it open.
            os.close(self._watchdog_fd)
            self._watchdog_fd = -1
        if self.memory_fd >= 0:
            os.close(self.memory_fd)
            os.close(self.wake_fd)
            self.memory_fd = self.wake_fd = -1

    # -- from the daemon to the guard --------------------------------------------------------

    def watch(self, pnn: int, address: str) -> None:
        """Exchange heartbeats with this node."""
        self._addresses[pnn] = address
        self._send(self._pack_peers())

    def unwatch(self, pnn: int) -> None:
        """Stop exchanging heartbeats with a node that was deleted."""
        self._addresses.pop(pnn, None)
        self._peers_seen.discard(pnn)
        self._set_blocked(pnn, False)
        self._send(self._pack_peers())

    def set_limits(self, tunables: Mapping[str, int]) -> None:
        """Use new values of the tunables for heartbeats. Called whenever tunables change."""
        limits = (
            max(tunables["HeartbeatInterval"], INTERVAL_MS_MIN),
            max(tunables["HeartbeatLimit"], HEARTBEAT_LIMIT_MIN),
            max(tunables["StallLimit"], INTERVAL_MS_MIN),
            # Twice the time after which keepalives have certainly noticed a dead link.
            2000 * tunables["KeepaliveInterval"] * (tunables["KeepaliveLimit"] + 1),
        )
        if limits != self._limits:
            self._limits = limits
            self._send(self._pack_limits())

    def set_keys(self, keys: tuple[ClusterKey, ...], *, only_signed: bool) -> None:
        """Sign heartbeats with the first of these keys, and accept all. only_signed: ignore unsigned ones."""
        self._keys = guard_ipc.pack_keys(keys, only_signed=only_signed)
        self._send(self._keys)

    def update(self, state: UpdateGuard) -> None:
        """Pass on what the core knows about the leader, the links and the quorum."""
        if state.vote_until_s != self._state.vote_until_s:
            # The guard's clock also counts the time in which the host sleeps. Reading it first errs early.
            offset_s = time.clock_gettime(time.CLOCK_BOOTTIME) - self._loop.time()
            self._vote_until_us = int((state.vote_until_s + offset_s) * 1e6) if state.vote_until_s else 0
        self._state = state
        interval_ms, limit, _stall_ms, _unguarded_ms = self._limits
        is_required = bool(state.needed or state.leader != NOBODY)
        for require_lease in self.on_lease:
            require_lease(is_required, interval_ms * limit * 1000)
        if not is_required:
            self._lease.not_needed()
        self._send(self._pack_state())

    def forward_heartbeat(self, pnn: int, data: bytes) -> None:
        """Pass on a heartbeat that came over a node's link. It is dropped if the guard is slow to read."""
        if self._process is not None and not self._process.has_backlog:
            self._process.send(guard_ipc.pack_tunneled(TunneledHeartbeat(pnn, data)))

    # -- from the guard to the daemon --------------------------------------------------------

    def on_lease_expired(self) -> None:
        """The engine has found that the lease expired. It has served nothing since."""
        self._lease.expired()

    def _set_lease_timer(self, seconds: float, callback: Callable[[], None]) -> None:
        self._lease_timer = self._loop.call_later(seconds, callback)

    def _report_lease(self, change: inputs.LeaseHeld | inputs.LeaseLost) -> None:
        match change:
            case inputs.LeaseLost(text):
                log.info("this node has no lease, so it may not serve: %s", text or "it has run out")
            case inputs.LeaseHeld():
                log.info("this node has a lease again: enough nodes confirm its heartbeats")
        self._on_input(change)

    def _set_blocked(self, pnn: int, is_blocked: bool) -> None:
        if is_blocked != (pnn in self._blocked):
            (self._blocked.add if is_blocked else self._blocked.discard)(pnn)
            self._on_input(inputs.HeartbeatsBlocked(pnn, self._port, is_blocked))

    def _handle_frame(self, frame: bytes | LogLine | TunneledHeartbeat) -> None:
        if isinstance(frame, TunneledHeartbeat):
            self._send_by_link(frame.pnn, frame.data)
            return
        if isinstance(frame, LogLine):
            log.log(logging.INFO if frame.succeeded else logging.WARNING, "guard: %s", frame.text)
            return
        match decode(frame):
            case ("seen", pnn, peer_state, text):
                if pnn not in self._addresses:
                    return
                if peer_state == PeerState.UNKNOWN.value:
                    log.warning("node %d: %s", pnn, text)
                else:
                    self._peers_seen.add(pnn)
                if peer_state == PeerState.GONE.value:
                    self._peers_seen.discard(pnn)
                self._on_input(inputs.PeerStateChanged(pnn, PeerState(peer_state), text))
            case ("late", pnn, boot_id, seconds):
                if pnn in self._addresses:
                    self._on_input(inputs.HeartbeatsLate(pnn, boot_id, seconds))
            case ("lease_lost", text, cause):
                self._lease.guard_lost(text, cause)
            case ("lease_held",):
                self._lease.guard_held()
            case ("blocked", pnn, is_blocked):
                if pnn in self._addresses:
                    self._set_blocked(pnn, is_blocked)
            case ("signatures", pnn, is_signed):
                self._on_input(inputs.HeartbeatSigningChanged(pnn, is_signed))
            case ("refused", source, reason, count):
                self._on_input(inputs.HeartbeatsRejected(source, reason, count))
            case ("paused", seconds):
                self._on_input(inputs.Paused(seconds))

    # -- the process ------------------------------------------------------------------------

    def _start(self) -> None:
        self._restarts.mark_started()
        self._process = process = HelperProcess(self._children, "ctdbpy.daemon.helpers.guard")
        # On a busy host a process with normal priority starts slowly, and no heartbeats are sent meanwhile.
        with suppress(OSError):
            os.setpriority(os.PRIO_PROCESS, process.pid, os.getpriority(os.PRIO_PROCESS, 0))
        self._received.clear()
        self._lease.guard_started()
        process.listen(self._on_data, self._on_exit, self._on_drained)
        fds = [self.memory_fd, self._udp_socket.fileno(), self.wake_fd]
        fds += [self._watchdog_fd] if self._watchdog_fd >= 0 else []
        process.send_fds(self._hello, fds)
        self._send_full_state()

    def _send_full_state(self) -> None:
        self._needs_resync = False
        peers_seen = guard_ipc.pack_guarded(sorted(self._peers_seen))
        self._send(self._keys + self._pack_peers() + self._pack_limits() + peers_seen + self._pack_state())

    def _on_exit(self, reason: str) -> None:
        """Restart the guard, the first time immediately."""
        self._close(kill=True)
        wait_s = self._restarts.schedule_restart()
        log.error(
            "the guard has ended (%s): other nodes get no heartbeats; restarting it in %g s",
            reason,
            wait_s,
        )

    def _check_for_hang(self) -> None:
        """Kill a hung guard. Counts calls instead of time, because the whole host may have been paused."""
        self._hang_timer = self._loop.call_later(1.0, self._check_for_hang)
        timestamp_us = load_acquire(self._page, _TIMESTAMP_OFFSET)
        self._hung_s = self._hung_s + 1 if timestamp_us == self._timestamp_us else 0
        self._timestamp_us = timestamp_us
        if not timestamp_us and self._watchdog_fd >= 0:
            # No guard has run yet, so this node has never had a lease, and must not be reset.
            disarm(self._watchdog_fd)
        timeout_s = HANG_TIMEOUT_S if timestamp_us else START_TIMEOUT_S
        if self._hung_s >= timeout_s and self._process is not None:
            self._hung_s = 0
            self._on_exit(f"it has hung for {timeout_s} s")

    def _close(self, *, kill: bool = False) -> None:
        if self._process is not None:
            self._process.close(kill=kill)
            self._process = None

    # -- the socket --------------------------------------------------------------------------

    def _pack_peers(self) -> bytes:
        return guard_ipc.pack_peers(sorted(self._addresses.items()))

    def _pack_limits(self) -> bytes:
        interval_ms, limit, stall_ms, unguarded_ms = self._limits
        return guard_ipc.pack_limits(interval_ms * 1000, limit, stall_ms * 1000, unguarded_ms * 1000)

    def _pack_state(self) -> bytes:
        state = self._state
        packed = guard_ipc.pack_update(
            state.needed, state.leader, state.linked, state.quiesced, state.generation, state.keeps_addresses
        )
        vote = guard_ipc.pack_vote(self._vote_until_us)
        return guard_ipc.pack_remote_peers(state.remote_peers) + vote + packed

    def _send(self, data: bytes) -> None:
        if self._process is None:
            return
        if self._process.has_backlog:
            # The guard is slow to read. When it has caught up, it gets the newest state; nothing piles up.
            self._needs_resync = True
            return
        self._process.send(data)

    def _on_drained(self) -> None:
        if self._needs_resync:
            self._send_full_state()

    def _on_data(self, data: bytes) -> None:
        self._run_ready_callbacks()
        self._received += data
        for frame in guard_ipc.pop_frames(self._received):
            self._handle_frame(frame)
