# SPDX-License-Identifier: GPL-3.0-or-later
"""The disk heartbeat process. Its argument is the descriptor of a stream socket to the daemon.

Only this process accesses the shared disk, so only it blocks if the disk hangs. The daemon notices the
missing reports. If the daemon is killed, this process tells the other nodes.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import select
import signal
import socket
import struct
import sys
import time
from typing import Final

from ctdbpy.core.fencing.disk_heartbeat import (
    READ_INTERVAL_S,
    DiskHeartbeatProtocol,
    Event,
    KillDaemon,
    PeerChanged,
    SelfFenceConfirmed,
    SlotConflict,
)
from ctdbpy.core.inputs import DiskPeerState
from ctdbpy.daemon.helpers.fencer.disk_file import DiskFile
from ctdbpy.daemon.helpers.fencer.handshake import receive
from ctdbpy.daemon.helpers.fencer.ipc import (
    TO_DAEMON,
    TO_FENCER,
    CancelRequest,
    DiskHello,
    DiskIoResult,
    DiskNodeState,
    DiskPeerChanged,
    DiskShutdown,
    FenceAction,
    FenceReply,
    FenceRequest,
    LogLine,
    Message,
    pack,
    pop_messages,
)
from ctdbpy.daemon.helpers.fencer.memory import reserve
from ctdbpy.daemon.helpers.fencer.shared_memory import MEMORY_BYTES, Mailbox
from ctdbpy.errors import HostError
from ctdbpy.host.process.realtime import URGENT, lock_memory, raise_priority, set_io_flusher

#: After the daemon was killed, this process confirms fence requests of other nodes for this long.
LINGER_S: Final = 30.0
_PR_SET_PDEATHSIG: Final = 1
#: The end of this node's lease, on the page that daemon and guard share (`net.lease_page`).
_LEASE: Final = struct.Struct("<8xq")
#: The power state that is reported for each state of a peer.
_POWER: Final = {
    DiskPeerState.ALIVE: "on",
    DiskPeerState.QUIESCED: "on",
    DiskPeerState.GONE: "off",
}


class DiskHeartbeatLoop:
    """Reads and writes the disk, until the daemon has exited and the others know it."""

    def __init__(
        self,
        hello: DiskHello,
        daemon: socket.socket,
        daemon_fd: int,
        lease: mmap.mmap,
        requests: Mailbox,
        replies: Mailbox,
    ) -> None:
        self._daemon = daemon
        #: A pidfd of the daemon.
        self._daemon_fd = daemon_fd
        self._lease = lease
        self._requests = requests
        self._replies = replies
        self._pnn = hello.pnn
        self._disk = DiskFile(hello.path)
        self._protocol = DiskHeartbeatProtocol(hello.pnn, int.from_bytes(os.urandom(8), "little"))
        self._node_count = hello.pnn + 1
        self._received = bytearray()
        self._exit_at_s: float | None = None

    def run(self) -> None:
        """Read and write the disk every READ_S, and immediately after a request from the daemon."""
        poll = select.poll()
        poll.register(self._daemon, select.POLLIN)
        poll.register(self._requests.wake_fd, select.POLLIN)
        while True:
            for fd, _events in poll.poll(READ_INTERVAL_S * 1000):
                if fd == self._daemon.fileno():
                    # The daemon sends nothing there, so it has ended.
                    poll.unregister(self._daemon)
                    self._protocol.mark_exited()
                    self._exit_at_s = self._exit_at_s or time.monotonic() + LINGER_S
            self._handle_requests()
            self._read_and_write()
            if self._exit_at_s is not None and time.monotonic() >= self._exit_at_s:
                return

    def _handle_requests(self) -> None:
        self._received += self._requests.read()
        for message in pop_messages(self._received):
            match message:
                case DiskNodeState(nodes, quiesced):
                    self._node_count = max(nodes, self._pnn + 1)
                    self._protocol.set_state(quiesced=quiesced)
                case FenceRequest(number, pnn, FenceAction.OFF):
                    self._protocol.request_self_fence(number, pnn)
                case FenceRequest(number, pnn):
                    self._send(self._state_of(number, pnn))
                case CancelRequest(number):
                    self._protocol.cancel_request(number)
                    self._send(FenceReply(number, error="it was cancelled"))
                case DiskShutdown():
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
            for event in self._protocol.read(
                now_s, self._disk.read(self._node_count), has_lease=self._has_lease()
            ):
                self._handle_event(event)
            if (slot := self._protocol.to_write(time.monotonic())) is not None:
                self._disk.write(slot)
        except HostError as error:
            self._send(DiskIoResult(str(error)))
        except OSError as error:
            self._disk.close()
            self._send(DiskIoResult(f"cannot use the shared disk: {error.strerror}"))
        else:
            if slot is not None:
                self._send(DiskIoResult())

    def _has_lease(self) -> bool:
        (until_us,) = _LEASE.unpack_from(self._lease)
        return bool(until_us == 0 or until_us > time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000)

    def _handle_event(self, event: Event) -> None:
        match event:
            case PeerChanged(pnn, peer_state):
                self._send(DiskPeerChanged(pnn, peer_state.value))
            case SelfFenceConfirmed(number):
                self._send(FenceReply(number, state="off"))
            case SlotConflict():
                self._send(
                    LogLine(
                        False,
                        f"another host writes into the block of node {self._pnn}: do two clusters use this "
                        "disk, or "
                        "do two nodes have one number?",
                    )
                )
            case KillDaemon():
                self._send(
                    LogLine(False, "killing the hung daemon, because other nodes ask this node to self-fence")
                )
                signal.pidfd_send_signal(self._daemon_fd, signal.SIGKILL)

    def _send(self, message: Message) -> None:
        # If the mailbox is full, the message is dropped: the heartbeat must not wait for the daemon.
        self._replies.write(pack(message))


def main(descriptor: int) -> int:
    """Serve until the daemon exits, and a little longer."""
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    daemon_fd = os.pidfd_open(os.getppid())
    # Helpers are normally killed when the daemon dies. This one must survive to tell the other nodes.
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, 0, 0, 0, 0)
    daemon = socket.socket(fileno=descriptor)
    received = receive(daemon, 4)
    if received is None:
        return 0
    hello, (memory_fd, requests_fd, replies_fd, lease_fd) = received
    assert isinstance(hello, DiskHello)
    memory = mmap.mmap(memory_fd, MEMORY_BYTES)
    requests = Mailbox(memory, TO_FENCER, requests_fd)
    replies = Mailbox(memory, TO_DAEMON, replies_fd)
    lease = mmap.mmap(lease_fd, mmap.PAGESIZE, prot=mmap.PROT_READ)
    heartbeat = DiskHeartbeatLoop(hello, daemon, daemon_fd, lease, requests, replies)
    reserve()
    if hello.realtime:
        for outcome in (lock_memory(), raise_priority(URGENT), set_io_flusher()):
            replies.write(pack(LogLine(outcome.succeeded, outcome.text)))
    heartbeat.run()
    return 0


if __name__ == "__main__":
    # Exit without the interpreter's clean-up: there is nothing left to write.
    os._exit(main(int(sys.argv[1])))
