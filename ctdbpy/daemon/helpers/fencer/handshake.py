# SPDX-License-Identifier: GPL-3.0-or-later
"""How both fencing helpers start: they receive the daemon's hello, and set up the channel to it."""

from __future__ import annotations

import mmap
import socket
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.daemon.helpers.fencer.ipc import TO_DAEMON, TO_FENCER, Message, pack, pop_messages
from ctdbpy.daemon.helpers.fencer.shared_memory import MEMORY_BYTES, Mailbox

HELLO_BYTES_MAX: Final = 1 << 16


@dataclass(slots=True)
class DaemonChannel:
    """The helper's end of both mailboxes. `socket` becomes readable when the daemon has exited."""

    socket: socket.socket
    requests: Mailbox
    replies: Mailbox
    _received: bytearray = field(default_factory=bytearray)

    def read(self) -> Iterator[Message]:
        self._received += self.requests.read()
        return pop_messages(self._received)

    def send(self, message: Message) -> None:
        """If the mailbox is full, the message is dropped: a helper must not wait for the daemon."""
        self.replies.write(pack(message))


def receive(descriptor: int, count: int) -> tuple[DaemonChannel, Message, Sequence[int]] | None:
    """Wait for the hello and `count` descriptors; return the unused ones. None if the daemon has exited."""
    daemon = socket.socket(fileno=descriptor)
    data, descriptors, _flags, _address = socket.recv_fds(daemon, HELLO_BYTES_MAX, count)
    received = bytearray(data)
    while data and not received.endswith(b"\n"):
        data = daemon.recv(HELLO_BYTES_MAX)
        received += data
    if not data or len(descriptors) != count:
        return None
    (hello,) = pop_messages(received)
    memory_fd, requests_fd, replies_fd, *other_fds = descriptors
    memory = mmap.mmap(memory_fd, MEMORY_BYTES)
    requests, replies = Mailbox(memory, TO_FENCER, requests_fd), Mailbox(memory, TO_DAEMON, replies_fd)
    return DaemonChannel(daemon, requests, replies), hello, other_fds
