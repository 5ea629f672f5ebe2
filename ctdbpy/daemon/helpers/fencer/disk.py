# SPDX-License-Identifier: GPL-3.0-or-later
"""The disk heartbeat process. Its argument is the descriptor of a stream socket to the daemon.

Only this process accesses the shared disk, so only it blocks if the disk hangs. The daemon notices the
missing reports. If the daemon is killed, this process tells the other nodes.

A node's block has one writer. This process writes nothing while a later daemon runs, and the process of that
daemon ends this one before its own first write.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import select
import signal
import sys
import time
from pathlib import Path
from typing import Final

from ctdbpy import syscalls
from ctdbpy.core.fencing import disk_heartbeat
from ctdbpy.core.fencing.disk_heartbeat import READ_INTERVAL_S, DiskHeartbeatProtocol
from ctdbpy.core.inputs import DiskPeerState
from ctdbpy.daemon.helpers.fencer import ipc
from ctdbpy.daemon.helpers.fencer.disk_file import DiskFile
from ctdbpy.daemon.helpers.fencer.handshake import DaemonChannel, receive
from ctdbpy.daemon.helpers.fencer.ipc import FenceReply, LogLine
from ctdbpy.daemon.helpers.fencer.memory import reserve
from ctdbpy.errors import HostError
from ctdbpy.host.atomics import load_acquire
from ctdbpy.host.process.pidfile import find_holder
from ctdbpy.host.process.realtime import URGENT, lock_memory, raise_priority, set_io_flusher
from ctdbpy.host.process.succession import take_over
from ctdbpy.waiting import readable

#: After the daemon was killed, this process confirms fence requests of other nodes for this long.
LINGER_S: Final = 30.0
_PR_SET_PDEATHSIG: Final = 1
#: The end of this node's lease, on the page that daemon and guard share (`net.lease_page`).
_LEASE_OFFSET: Final = 8
#: The power state that is reported for each state of a peer.
_POWER: Final = {
    DiskPeerState.ALIVE: "on",
    DiskPeerState.QUIESCED: "on",
    DiskPeerState.GONE: "off",
}


class DiskHeartbeatLoop:
    """Reads and writes the disk, until the daemon has exited and the others know it."""

    def __init__(self, hello: ipc.DiskHello, daemon: DaemonChannel, daemon_fd: int, lease: mmap.mmap) -> None:
        self._daemon = daemon
        #: A pidfd of the daemon.
        self._daemon_fd = daemon_fd
        self._lease = lease
        self._pnn = hello.pnn
        self._pidfile = Path(hello.pidfile)
        self._disk = DiskFile(hello.path)
        self._protocol = DiskHeartbeatProtocol(hello.pnn, int.from_bytes(os.urandom(8), "little"))
        self._node_count = hello.pnn + 1
        self._exit_at_s: float | None = None

    def run(self) -> None:
        """Read and write the disk every READ_INTERVAL_S, and immediately after a request from the daemon."""
        poll = select.poll()
        poll.register(self._daemon.socket, select.POLLIN)
        poll.register(self._daemon.requests.wake_fd, select.POLLIN)
        while True:
            for fd, _events in poll.poll(READ_INTERVAL_S * 1000):
                if fd == self._daemon.socket.fileno():
                    # The daemon sends nothing there, so it has ended.
                    poll.unregister(self._daemon.socket)
                    self._protocol.mark_exited()
                    self._exit_at_s = self._exit_at_s or time.monotonic() + LINGER_S
            self._handle_requests()
            self._read_and_write()
            if self._exit_at_s is not None and time.monotonic() >= self._exit_at_s:
                return

    def _handle_requests(self) -> None:
        for message in self._daemon.read():
            match message:
                case ipc.DiskNodeState(nodes, quiesced):
                    self._node_count = max(nodes, self._pnn + 1)
                    self._protocol.set_state(quiesced=quiesced)
                case ipc.FenceRequest(number, pnn, ipc.FenceAction.OFF):
                    self._protocol.request_self_fence(number, pnn)
                case ipc.FenceRequest(number, pnn):
                    self._daemon.send(self._state_of(number, pnn))
                case ipc.CancelRequest(number):
                    self._protocol.cancel_request(number)
                    self._daemon.send(FenceReply(number, error="it was cancelled"))
                case ipc.DiskShutdown():
                    self._protocol.mark_exited()
                    self._exit_at_s = time.monotonic()
                case _:
                    pass

    def _state_of(self, number: int, pnn: int) -> FenceReply:
        peer_state = self._protocol.peer_state(pnn)
        if (state := _POWER.get(peer_state)) is not None:
            return FenceReply(number, state=state)
        reason = (
            "no longer writes to it"
            if peer_state is DiskPeerState.SILENT
            else "has written nothing to it yet"
        )
        return FenceReply(number, error=f"node {pnn} {reason}")

    def _read_and_write(self) -> None:
        try:
            if not self._disk.is_open:
                self._disk.open()
            # The clock is read before the disk, because a slow disk shows old blocks.
            now_s = time.monotonic()
            slots = self._disk.read(self._node_count)
            # After the read: a request may be confirmed only if no daemon has run at some time since then.
            if self._is_superseded():
                return
            for event in self._protocol.read(now_s, slots, has_lease=self._has_lease()):
                self._handle_event(event)
            if (slot := self._protocol.to_write(time.monotonic())) is not None:
                self._disk.write(slot)
        except HostError as error:
            self._daemon.send(ipc.DiskIoResult(str(error)))
        except OSError as error:
            self._disk.close()
            self._daemon.send(ipc.DiskIoResult(f"cannot use the shared disk: {error.strerror}"))
        else:
            if slot is not None:
                self._daemon.send(ipc.DiskIoResult(is_path_lost=self._disk.is_path_lost()))

    def _is_superseded(self) -> bool:
        """True while another daemon runs. One that fails to start leaves the block to this process again."""
        return bool(readable([self._daemon_fd], 0)) and find_holder(self._pidfile) is not None

    def _has_lease(self) -> bool:
        until_us = load_acquire(self._lease, _LEASE_OFFSET)
        return bool(until_us == 0 or until_us > time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000)

    def _handle_event(self, event: disk_heartbeat.Event) -> None:
        match event:
            case disk_heartbeat.PeerChanged(pnn, peer_state):
                self._daemon.send(ipc.DiskPeerChanged(pnn, peer_state.value))
            case disk_heartbeat.SelfFenceConfirmed(number):
                self._daemon.send(FenceReply(number, state="off"))
            case disk_heartbeat.SlotConflict():
                problem = f"another host writes into the block of node {self._pnn}"
                causes = "do two clusters use this disk, or do two nodes have one number?"
                self._daemon.send(LogLine(False, f"{problem}: {causes}"))
            case disk_heartbeat.KillDaemon():
                text = "killing the hung daemon, because other nodes ask this node to self-fence"
                self._daemon.send(LogLine(False, text))
                syscalls.pidfd_send_signal(self._daemon_fd, signal.SIGKILL)


def main(descriptor: int) -> int:
    """Serve until the daemon exits, and a little longer."""
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    daemon_fd = syscalls.pidfd_open(os.getppid())
    # Helpers are normally killed when the daemon dies. This one must survive to tell the other nodes.
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, 0, 0, 0, 0)
    received = receive(descriptor, 4)
    if received is None:
        return 0
    daemon, hello, (lease_fd,) = received
    assert isinstance(hello, ipc.DiskHello)
    try:
        if not take_over(Path(hello.lock_file), daemon.socket):
            return 0
    except HostError as error:
        daemon.send(LogLine(False, f"{error}; the next daemon cannot end this process"))
    lease = mmap.mmap(lease_fd, mmap.PAGESIZE, prot=mmap.PROT_READ)
    heartbeat = DiskHeartbeatLoop(hello, daemon, daemon_fd, lease)
    reserve()
    if hello.realtime:
        for outcome in (lock_memory(), raise_priority(URGENT), set_io_flusher()):
            daemon.send(LogLine(outcome.succeeded, outcome.text))
    heartbeat.run()
    return 0


if __name__ == "__main__":
    # Exit without the interpreter's clean-up: there is nothing left to write.
    os._exit(main(int(sys.argv[1])))
