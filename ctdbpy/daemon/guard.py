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
import struct
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from ctdbpy.core import inputs
from ctdbpy.core.effects import UpdateGuard
from ctdbpy.core.inputs import PeerState
from ctdbpy.core.membership.lease_watch import LeaseWatch
from ctdbpy.core.state import NOBODY
from ctdbpy.daemon.loop.poller import Poller
from ctdbpy.daemon.processes.helper_process import HelperProcess, Restarts
from ctdbpy.host.process.children import Children
from ctdbpy.host.watchdog import disarm
from ctdbpy.net.heartbeats import guard_ipc
from ctdbpy.net.heartbeats.guard_ipc import Carried, Hello, Words
from ctdbpy.net.heartbeats.notices import decode
from ctdbpy.wire.cluster_keys import ClusterKey

log = logging.getLogger("ctdbpy.daemon")

#: The guard writes a timestamp ten times a second. After this many seconds without one, it counts as hung.
HANGS_S: Final = 5
#: The first guard has this long to start: a host that boots may be slow to read Python from its disk.
STARTS_S: Final = 60
#: `when_running` waits this long for the first guard.
AWAITED_S: Final = 2.0
#: The position of that timestamp in the page that guard and daemon share.
_LOOKED: Final = struct.Struct("<16xq")
#: Lower limits for the tunables. Below them, ordinary network delays would look like failed nodes.
INTERVAL_MS_MIN: Final = 10
LIMIT_MIN: Final = 2


class Guard:
    """Runs one guard process. Calls `on_input` from the loop with what the guard reports."""

    def __init__(
        self,
        pnn: int,
        port: int,
        datagrams: socket.socket,
        poller: Poller,
        children: Children,
        on_input: Callable[[inputs.Input], None],
        send: Callable[[int, bytes], None],
        *,
        realtime: bool,
        watchdog_fd: int = -1,
    ) -> None:
        """Prepare a guard, which `start` then starts.

        `datagrams`: the bound UDP socket; the caller closes it. `send`: sends a heartbeat over a node's link.
        `watchdog_fd`: an armed watchdog, which each guard feeds; -1 if there is none.
        """
        self._port = port
        self._send_by_link = send
        self._hello = guard_ipc.pack_hello(Hello(pnn, port, realtime))
        self._datagrams = datagrams
        self._watchdog_fd = watchdog_fd
        self._poller = poller
        self._children = children
        self._on_input = on_input
        self._loop = asyncio.get_running_loop()
        self._addresses: dict[int, str] = {}
        self._limits = (100, 5, 2000, 60_000)
        self._told = UpdateGuard(0, NOBODY, (), False, 0)
        self._keys = guard_ipc.pack_keys((), only_signed=False)
        self._heard: set[int] = set()
        #: Nodes from which no UDP heartbeats arrive.
        self._blocked: set[int] = set()
        self._process: HelperProcess | None = None
        self._restarts = Restarts(self._start)
        self._received = bytearray()
        #: True if an update was dropped because the guard reads slowly. The full state has to be resent.
        self._is_behind = False
        self._look: asyncio.TimerHandle | None = None
        self._check: asyncio.TimerHandle | None = None
        #: The guard's last timestamp, and for how many seconds it has not changed.
        self._looked_us = 0
        self._hung_s = 0
        #: Callbacks that wait for the first guard; None once they have run.
        self._awaiting: list[Callable[[], None]] | None = []
        self._awaited: asyncio.TimerHandle | None = None
        self._lease = LeaseWatch(lambda: poller.has_lease, self._later, self._tell_lease)
        #: Called with whether a lease is needed, and how many µs the guard has to write the first one.
        self.on_lease: list[Callable[[bool, int], None]] = [poller.want_lease]
        #: Shared memory to which the guard writes the lease.
        self.memory_fd = os.memfd_create("ctdbpy-guard", os.MFD_CLOEXEC)
        os.ftruncate(self.memory_fd, mmap.PAGESIZE)
        self._page = mmap.mmap(self.memory_fd, mmap.PAGESIZE)
        #: Eventfd that the guard signals when the lease on addresses became shorter.
        self.wake_fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        poller.set_page(self._page)

    @property
    def pid(self) -> int | None:
        """The guard's process id, None while none runs."""
        return self._process.pid if self._process is not None else None

    def start(self) -> None:
        """Start the process. Raises HostError if it cannot be started."""
        self._start()
        self._check = self._loop.call_later(1.0, self._check_again)
        self._awaited = self._loop.call_later(AWAITED_S, self._end_wait)

    def when_running(self, act: Callable[[], None]) -> None:
        """Call `callback` after the first message from the guard, or after READY_WAIT_S."""
        if self._awaiting is None:
            act()
        else:
            self._awaiting.append(act)

    def _end_wait(self) -> None:
        acts, self._awaiting = self._awaiting, None
        for act in acts or ():
            act()

    def stop(self) -> None:
        """Close the socket. The guard then announces the shutdown to the other nodes, and exits."""
        for timer in (self._look, self._check, self._awaited):
            if timer is not None:
                timer.cancel()
        self._look = self._check = None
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
        self._send(self._peers())

    def unwatch(self, pnn: int) -> None:
        """Stop exchanging heartbeats with a node that was deleted."""
        self._addresses.pop(pnn, None)
        self._heard.discard(pnn)
        self._set_blocked(pnn, False)
        self._send(self._peers())

    def set_limits(self, tunables: Mapping[str, int]) -> None:
        """Use new values of the tunables for heartbeats. Called whenever tunables change."""
        limits = (
            max(tunables["HeartbeatInterval"], INTERVAL_MS_MIN),
            max(tunables["HeartbeatLimit"], LIMIT_MIN),
            max(tunables["StallLimit"], INTERVAL_MS_MIN),
            # Twice the time after which keepalives have certainly noticed a dead link.
            2000 * tunables["KeepaliveInterval"] * (tunables["KeepaliveLimit"] + 1),
        )
        if limits != self._limits:
            self._limits = limits
            self._send(self._limits_order())

    def use_keys(self, keys: tuple[ClusterKey, ...], *, only_signed: bool) -> None:
        """Sign heartbeats with the first of these keys, and accept all. only_signed: ignore unsigned ones."""
        self._keys = guard_ipc.pack_keys(keys, only_signed=only_signed)
        self._send(self._keys)

    def tell(self, told: UpdateGuard) -> None:
        """Pass on what the core knows about the leader, the links and the quorum."""
        self._told = told
        interval_ms, limit, _stall_ms, _unguarded_ms = self._limits
        is_wanted = bool(told.needed or told.leader != NOBODY)
        for want_lease in self.on_lease:
            want_lease(is_wanted, interval_ms * limit * 1000)
        if not is_wanted:
            self._lease.not_needed()
        self._send(self._tell())

    def hear(self, pnn: int, data: bytes) -> None:
        """Pass on a heartbeat that came over a node's link. It is dropped if the guard is slow to read."""
        if self._process is not None and not self._process.is_behind:
            self._process.send(guard_ipc.pack_carried(Carried(pnn, data)))

    # -- from the guard to the daemon --------------------------------------------------------

    def expired(self) -> None:
        """The engine has found that the lease expired. It has served nothing since."""
        self._lease.expired()

    def _later(self, seconds: float, act: Callable[[], None]) -> None:
        self._look = self._loop.call_later(seconds, act)

    def _tell_lease(self, change: inputs.LeaseHeld | inputs.LeaseLost) -> None:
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

    def _take(self, frame: bytes | Words | Carried) -> None:
        if isinstance(frame, Carried):
            self._send_by_link(frame.pnn, frame.data)
            return
        if isinstance(frame, Words):
            log.log(logging.INFO if frame.done else logging.WARNING, "guard: %s", frame.text)
            return
        match decode(frame):
            case ("seen", pnn, sight, text):
                if pnn not in self._addresses:
                    return
                if sight == PeerState.UNKNOWN.value:
                    log.warning("node %d: %s", pnn, text)
                else:
                    self._heard.add(pnn)
                if sight == PeerState.GONE.value:
                    self._heard.discard(pnn)
                self._on_input(inputs.PeerStateChanged(pnn, PeerState(sight), text))
            case ("lease_lost", text):
                self._lease.guard_lost(text)
            case ("lease_held",):
                self._lease.guard_held()
            case ("blocked", pnn, is_blocked):
                if pnn in self._addresses:
                    self._set_blocked(pnn, is_blocked)
            case ("signatures", pnn, is_signed):
                self._on_input(inputs.SignaturesSeen(pnn, is_signed))
            case ("refused", source, reason, count):
                self._on_input(inputs.HeartbeatsRefused(source, reason, count))
            case ("paused", seconds):
                self._on_input(inputs.Paused(seconds))

    # -- the process ------------------------------------------------------------------------

    def _start(self) -> None:
        self._restarts.started()
        self._process = process = HelperProcess(self._children, "ctdbpy.daemon.helpers.guard")
        # On a busy host a process with normal priority starts slowly, and no heartbeats are sent meanwhile.
        with suppress(OSError):
            os.setpriority(os.PRIO_PROCESS, process.pid, os.getpriority(os.PRIO_PROCESS, 0))
        self._received.clear()
        self._lease.guard_started()
        process.listen(self._read, self._ended, self._caught_up)
        fds = [self.memory_fd, self._datagrams.fileno(), self.wake_fd]
        fds += [self._watchdog_fd] if self._watchdog_fd >= 0 else []
        process.send_with(self._hello, fds)
        self._say_all()

    def _say_all(self) -> None:
        self._is_behind = False
        heard = guard_ipc.pack_guarded(sorted(self._heard))
        self._send(self._keys + self._peers() + self._limits_order() + heard + self._tell())

    def _ended(self, reason: str) -> None:
        """Restart the guard, the first time immediately."""
        self._close(kill=True)
        wait_s = self._restarts.ended()
        log.error(
            "the guard has ended (%s): other nodes get no heartbeats; restarting it in %g s",
            reason,
            wait_s,
        )

    def _check_again(self) -> None:
        """Kill a hung guard. Counts calls instead of time, because the whole host may have been paused."""
        self._check = self._loop.call_later(1.0, self._check_again)
        (looked_us,) = _LOOKED.unpack_from(self._page)
        self._hung_s = self._hung_s + 1 if looked_us == self._looked_us else 0
        self._looked_us = looked_us
        if not looked_us and self._watchdog_fd >= 0:
            # No guard has run yet, so this node has never had a lease, and must not be reset.
            disarm(self._watchdog_fd)
        limit_s = HANGS_S if looked_us else STARTS_S
        if self._hung_s >= limit_s and self._process is not None:
            self._hung_s = 0
            self._ended(f"it has hung for {limit_s} s")

    def _close(self, *, kill: bool = False) -> None:
        if self._process is not None:
            self._process.close(kill=kill)
            self._process = None

    # -- the socket --------------------------------------------------------------------------

    def _peers(self) -> bytes:
        return guard_ipc.pack_peers(sorted(self._addresses.items()))

    def _limits_order(self) -> bytes:
        interval_ms, limit, stall_ms, unguarded_ms = self._limits
        return guard_ipc.pack_limits(interval_ms * 1000, limit, stall_ms * 1000, unguarded_ms * 1000)

    def _tell(self) -> bytes:
        told = self._told
        tell = guard_ipc.pack_tell(
            told.needed, told.leader, told.linked, told.still, told.generation, told.keeps
        )
        return guard_ipc.pack_far(told.far) + tell

    def _send(self, data: bytes) -> None:
        if self._process is None:
            return
        if self._process.is_behind:
            # The guard is slow to read. When it has caught up, it gets the newest state; nothing piles up.
            self._is_behind = True
            return
        self._process.send(data)

    def _caught_up(self) -> None:
        if self._is_behind:
            self._say_all()

    def _read(self, data: bytes) -> None:
        self._end_wait()
        self._received += data
        for frame in guard_ipc.take_frames(self._received):
            self._take(frame)
