# SPDX-License-Identifier: GPL-3.0-or-later
"""Receives the daemon's first message, which carries file descriptors."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from typing import Final

from ctdbpy.daemon.helpers.fencer.ipc import Message, pop_messages

HELLO_BYTES_MAX: Final = 1 << 16


def receive(daemon: socket.socket, count: int) -> tuple[Message, Sequence[int]] | None:
    """Wait for the message and this many descriptors. None if the daemon has exited before."""
    data, descriptors, _flags, _address = socket.recv_fds(daemon, HELLO_BYTES_MAX, count)
    received = bytearray(data)
    while data and not received.endswith(b"\n"):
        data = daemon.recv(HELLO_BYTES_MAX)
        received += data
    if not data or len(descriptors) != count:
        return None
    (hello,) = pop_messages(received)
    return hello, descriptors
