# SPDX-License-Identifier: GPL-3.0-or-later
"""The metric of the bytes that this node's clients read and write."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily
from prometheus_client.metrics_core import Metric

from ctdbpy.errors import HostError
from ctdbpy.servers.smb.clients import traffic
from ctdbpy.waiting import readable


class TrafficMetrics:
    """From the first scrape on, a thread counts the connections that end."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._meter: traffic.Meter | None = None

    def collect(self) -> Iterator[Metric]:
        """If the kernel does not tell, there is no sample."""
        metric = CounterMetricFamily(
            "ctdbpy_client_bytes",
            "Bytes that clients have read from this node, or written to it.",
            labels=["protocol", "direction"],
        )
        if reading := self._read():
            for protocol in dict.fromkeys(traffic.PROTOCOLS.values()):
                metric.add_metric([protocol, "read"], reading.read_bytes[protocol])
                metric.add_metric([protocol, "write"], reading.written_bytes[protocol])
        yield metric

    def _read(self) -> traffic.Reading | None:
        with self._lock:
            if self._meter is None:
                self._meter = meter = traffic.Meter()
                if meter.endings is not None:
                    threading.Thread(
                        target=self._count_ended, args=(meter, meter.endings), daemon=True
                    ).start()
            try:
                return self._meter.read()
            except (OSError, HostError):
                return None

    def _count_ended(self, meter: traffic.Meter, endings: socket.socket) -> None:
        while readable([endings]):
            with self._lock:
                meter.count_ended()
