# SPDX-License-Identifier: GPL-3.0-or-later
"""The watcher that stores a sample at each full minute, so that the samples of all nodes add up.

It sleeps unless a client's connection ends. It asks only the kernel, and touches no file system of a share.
"""

from __future__ import annotations

import logging
import select
import socket
import time
from contextlib import closing
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.runtime import jobs
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.servers.smb.clients.traffic import Meter, Reading
from ctdbpy.usage import file_systems, store
from ctdbpy.usage.samples import INTERVAL_S, Sample
from ctdbpy.usage.subject import MEASURE_FILE_SYSTEMS, TAKE_SAMPLES

log = logging.getLogger(__name__)

_SCRIPTS: Final = ("50.samba", "60.nfs", "70.iscsi")
#: A longer time between two samples means that the host was paused, or that its clock was set back.
_DURATION_MAX_S: Final = 1.5 * INTERVAL_S


def run(node: Node, _event: Event) -> None:
    """Handle a health check. A node without a file server takes no samples."""
    if _serves_files(node):
        jobs.follow(node, TAKE_SAMPLES)
        jobs.follow(node, MEASURE_FILE_SYSTEMS)


def watch(node: Node) -> None:
    """The job. It ends with the daemon, or when no file server's script is enabled."""
    with socket.socket(socket.AF_UNIX) as daemon, closing(Meter()) as meter:
        daemon.connect(str(node.daemon_socket))
        sampler = Sampler(node, meter)
        has_daemon = True
        while has_daemon and _serves_files(node):
            minute = int(time.time()) // INTERVAL_S + 1
            has_daemon = _wait_for(minute, daemon, meter)
            sampler.take(minute)


class Sampler:
    """Turns the meter's totals into samples. No method raises."""

    def __init__(self, node: Node, meter: Meter) -> None:
        self._node = node
        self._meter = meter
        self._last = self._read_meter()
        self._last_s = time.monotonic()
        self._has_warned = False

    def take(self, minute: int) -> None:
        """Store what has happened since the last sample."""
        before, now = self._last, self._read_meter()
        now_s = time.monotonic()
        elapsed_s = now_s - self._last_s
        self._last, self._last_s = now, now_s

        share = INTERVAL_S / elapsed_s if elapsed_s > _DURATION_MAX_S else 1.0
        sample = Sample(minute, round(1000 * elapsed_s * share))
        if before and now:
            sample = sample._replace(
                read_bytes=round(share * (now.read_bytes.total() - before.read_bytes.total())),
                written_bytes=round(share * (now.written_bytes.total() - before.written_bytes.total())),
                clients=now.connections,
            )
        self._store(file_systems.add_to(self._node, sample))

    def _read_meter(self) -> Reading | None:
        try:
            return self._meter.read()
        except (OSError, HostError):
            return None

    def _store(self, sample: Sample) -> None:
        path = store.path_of(self._node)
        try:
            store.add(path, sample)
        except OSError as error:
            if not self._has_warned:
                log.warning("cannot store samples in '%s': %s", path, error.strerror)
            self._has_warned = True
        else:
            self._has_warned = False


def _wait_for(minute: int, daemon: socket.socket, meter: Meter) -> bool:
    """Feed the meter until a minute begins. False if the daemon has ended before."""
    poll = select.poll()
    poll.register(daemon, select.POLLRDHUP)
    if meter.endings is not None:
        poll.register(meter.endings, select.POLLIN)
    # The second limit ends the wait if the clock is set back.
    while 0 < (left_s := minute * INTERVAL_S - time.time()) <= _DURATION_MAX_S:
        ready = dict(poll.poll(1000 * left_s))
        if daemon.fileno() in ready:
            return False
        meter.count_ended()
    return True


def _serves_files(node: Node) -> bool:
    return any(map(node.is_enabled, _SCRIPTS))
