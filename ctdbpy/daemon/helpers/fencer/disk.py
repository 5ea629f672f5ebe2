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

from ctdbpy.core.fencing.disk_heartbeat import READ_S, Confirmed, DiskBeats, EndDaemon, Event, Rival, Seen
from ctdbpy.core.inputs import DiskSight
from ctdbpy.daemon.helpers.fencer.disk_file import DiskFile
from ctdbpy.daemon.helpers.fencer.handshake import receive
from ctdbpy.daemon.helpers.fencer.ipc import (
    TO_DAEMON,
    TO_FENCER,
    Answer,
    Deed,
    DiskEnd,
    DiskHello,
    DiskSaw,
    DiskTell,
    DiskWorked,
    Message,
    Note,
    Order,
    Stop,
    pack,
    take,
)
from ctdbpy.daemon.helpers.fencer.memory import reserve
from ctdbpy.daemon.helpers.fencer.shared_memory import MEMORY_BYTES, Mailbox
from ctdbpy.errors import HostError
from ctdbpy.host.process.realtime import URGENT, lock_memory, raise_priority, write_back_free

#: After the daemon was killed, this process confirms fence requests of other nodes for this long.
LINGER_S: Final = 30.0
_PR_SET_PDEATHSIG: Final = 1
#: The end of this node's lease, on the page that daemon and guard share (`net.lease_page`).
_LEASE: Final = struct.Struct("<8xq")
#: The power state that is reported for each state of a peer.
_POWER: Final = {
    DiskSight.ALIVE: "on",
    DiskSight.STILL: "on",
    DiskSight.GONE: "off",
}


class Heartbeat:
    """Reads and writes the disk, until the daemon has exited and the others know it."""

    def __init__(
        self,
        hello: DiskHello,
        daemon: socket.socket,
        daemon_fd: int,
        lease: mmap.mmap,
        orders: Mailbox,
        answers: Mailbox,
    ) -> None:
        self._daemon = daemon
        #: A pidfd of the daemon.
        self._daemon_fd = daemon_fd
        self._lease = lease
        self._orders = orders
        self._answers = answers
        self._pnn = hello.pnn
        self._disk = DiskFile(hello.path)
        self._beats = DiskBeats(hello.pnn, int.from_bytes(os.urandom(8), "little"))
        self._nodes = hello.pnn + 1
        self._received = bytearray()
        self._ends_s: float | None = None

    def run(self) -> None:
        """Read and write the disk every READ_S, and immediately after a request from the daemon."""
        poll = select.poll()
        poll.register(self._daemon, select.POLLIN)
        poll.register(self._orders.wake_fd, select.POLLIN)
        while True:
            for fd, _events in poll.poll(READ_S * 1000):
                if fd == self._daemon.fileno():
                    # The daemon sends nothing there, so it has ended.
                    poll.unregister(self._daemon)
                    self._beats.end()
                    self._ends_s = self._ends_s or time.monotonic() + LINGER_S
            self._take_orders()
            self._take_turn()
            if self._ends_s is not None and time.monotonic() >= self._ends_s:
                return

    def _take_orders(self) -> None:
        self._received += self._orders.read()
        for message in take(self._received):
            match message:
                case DiskTell(nodes, still):
                    self._nodes = max(nodes, self._pnn + 1)
                    self._beats.tell(still=still)
                case Order(number, pnn, Deed.OFF):
                    self._beats.ask(number, pnn)
                case Order(number, pnn):
                    self._tell(self._state_of(number, pnn))
                case Stop(number):
                    self._beats.drop(number)
                    self._tell(Answer(number, error="it was cancelled"))
                case DiskEnd():
                    self._beats.end()
                    self._ends_s = time.monotonic()
                case _:
                    pass

    def _state_of(self, number: int, pnn: int) -> Answer:
        sight = self._beats.sight(pnn)
        if (state := _POWER.get(sight)) is not None:
            return Answer(number, state=state)
        why = "no longer writes to it" if sight is DiskSight.SILENT else "has written nothing to it yet"
        return Answer(number, error=f"node {pnn} {why}")

    def _take_turn(self) -> None:
        try:
            if not self._disk.is_open:
                self._disk.open()
            # The clock is read before the disk, because a slow disk shows old blocks.
            now_s = time.monotonic()
            for event in self._beats.read(now_s, self._disk.read(self._nodes), has_lease=self._has_lease()):
                self._pass_on(event)
            if (slot := self._beats.to_write(time.monotonic())) is not None:
                self._disk.write(slot)
        except HostError as error:
            self._tell(DiskWorked(str(error)))
        except OSError as error:
            self._disk.close()
            self._tell(DiskWorked(f"cannot use the shared disk: {error.strerror}"))
        else:
            if slot is not None:
                self._tell(DiskWorked())

    def _has_lease(self) -> bool:
        (until_us,) = _LEASE.unpack_from(self._lease)
        return bool(until_us == 0 or until_us > time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000)

    def _pass_on(self, event: Event) -> None:
        match event:
            case Seen(pnn, sight):
                self._tell(DiskSaw(pnn, sight.value))
            case Confirmed(number):
                self._tell(Answer(number, state="off"))
            case Rival():
                self._tell(
                    Note(
                        False,
                        f"another host writes into the block of node {self._pnn}: do two clusters use this "
                        "disk, or "
                        "do two nodes have one number?",
                    )
                )
            case EndDaemon():
                self._tell(
                    Note(False, "killing the hung daemon, because other nodes ask this node to self-fence")
                )
                signal.pidfd_send_signal(self._daemon_fd, signal.SIGKILL)

    def _tell(self, message: Message) -> None:
        # If the mailbox is full, the message is dropped: the heartbeat must not wait for the daemon.
        self._answers.write(pack(message))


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
    hello, (memory_fd, orders_fd, answers_fd, lease_fd) = received
    assert isinstance(hello, DiskHello)
    memory = mmap.mmap(memory_fd, MEMORY_BYTES)
    orders = Mailbox(memory, TO_FENCER, orders_fd)
    answers = Mailbox(memory, TO_DAEMON, answers_fd)
    lease = mmap.mmap(lease_fd, mmap.PAGESIZE, prot=mmap.PROT_READ)
    heartbeat = Heartbeat(hello, daemon, daemon_fd, lease, orders, answers)
    reserve()
    if hello.realtime:
        for outcome in (lock_memory(), raise_priority(URGENT), write_back_free()):
            answers.write(pack(Note(outcome.done, outcome.text)))
    heartbeat.run()
    return 0


if __name__ == "__main__":
    # Exit without the interpreter's clean-up: there is nothing left to write.
    os._exit(main(int(sys.argv[1])))
