# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds out whether other hosts can be reached, all at once."""

from __future__ import annotations

import errno
import select
import socket
import time
from collections.abc import Collection
from contextlib import ExitStack

from ctdbpy.host.ip.announcements import format_address


def unreachable(peers: Collection[tuple[bytes, int]], timeout_s: float) -> set[tuple[bytes, int]]:
    """Those addresses with ports that neither accept nor refuse a connection in time."""
    found, poll, until_s = set(peers), select.poll(), time.monotonic() + timeout_s
    with ExitStack() as sockets:
        probes = {}
        for host, port in peers:
            probe = sockets.enter_context(
                socket.socket(socket.AF_INET if len(host) == 4 else socket.AF_INET6)
            )
            probe.setblocking(False)
            if probe.connect_ex((format_address(host), port)) == errno.EINPROGRESS:
                probes[probe.fileno()] = (probe, (host, port))
                poll.register(probe, select.POLLOUT)
        while probes and (ready := poll.poll(max(until_s - time.monotonic(), 0.0) * 1000)):
            for descriptor, _events in ready:
                poll.unregister(descriptor)
                probe, peer = probes.pop(descriptor)
                if probe.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) in (0, errno.ECONNREFUSED):
                    found.remove(peer)
    return found
