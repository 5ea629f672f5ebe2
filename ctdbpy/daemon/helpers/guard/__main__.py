# SPDX-License-Identifier: GPL-3.0-or-later
"""The guard's entry point. Its argument is the descriptor of a stream socket to the daemon.

The daemon first sends a hello (`guard_ipc`) with file descriptors: the memory that both share, the bound UDP
socket, an eventfd, and the watchdog device if there is one. The eventfd wakes the address helper when the
lease on public addresses becomes shorter. Everything that needs Python, the disk or more memory happens here,
before the loop begins. When the daemon exits, the guard tells the other nodes and exits.
"""

from __future__ import annotations

import gc
import mmap
import os
import signal
import socket
import sys

from ctdbpy.daemon.helpers.guard.loop import GuardLoop, survive_parent
from ctdbpy.host.process.realtime import URGENT, lock_memory, raise_priority, set_io_flusher
from ctdbpy.host.watchdog import disarm
from ctdbpy.net.heartbeats import guard_ipc
from ctdbpy.net.heartbeats.protocol import Heartbeats


def main(descriptor: int) -> int:
    """Exchange heartbeats until the daemon's end of the socket closes."""
    # The daemon's helpers are killed when it dies. The guard must stay to tell the other nodes.
    survive_parent()
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    control = socket.socket(fileno=descriptor)
    data, descriptors, _flags, _address = socket.recv_fds(control, guard_ipc.HELLO.size, 4)
    if len(data) < guard_ipc.HELLO.size or len(descriptors) not in (3, 4):
        # The daemon exited before it sent anything.
        return 0
    hello = guard_ipc.unpack_hello(data)
    page = mmap.mmap(descriptors[0], mmap.PAGESIZE)
    os.close(descriptors[0])
    udp_socket = socket.socket(fileno=descriptors[1])
    heartbeats = Heartbeats(hello.pnn, int.from_bytes(os.urandom(8), "little") | 1)
    watchdog_fd = descriptors[3] if len(descriptors) == 4 else -1
    loop = GuardLoop(
        heartbeats,
        control.fileno(),
        udp_socket.fileno(),
        page,
        hello.port,
        descriptors[2],
        watchdog_fd,
    )
    if not heartbeats.can_sign:
        guard_ipc.send_log_line(
            control, False, "heartbeats are not signed: OpenSSL on this host has neither BLAKE2s nor AES-CMAC"
        )
    gc.collect()
    gc.freeze()
    gc.disable()
    if hello.realtime:
        for outcome in (lock_memory(), raise_priority(URGENT), set_io_flusher()):
            guard_ipc.send_log_line(control, outcome.succeeded, outcome.text)
    guard_ipc.send_log_line(control, True, "running")
    loop.run()
    if watchdog_fd >= 0:
        # The daemon has exited, so this host is no danger to the other nodes and needs no reset.
        disarm(watchdog_fd)
    return 0


if __name__ == "__main__":
    # Exit without the interpreter's clean-up: there is nothing left to write.
    os._exit(main(int(sys.argv[1])))
