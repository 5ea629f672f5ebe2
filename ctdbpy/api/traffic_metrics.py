# SPDX-License-Identifier: GPL-3.0-or-later
"""The metric of the bytes that this node's clients read and write."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from prometheus_client.core import CounterMetricFamily
from prometheus_client.metrics_core import Metric

from ctdbpy.errors import HostError
from ctdbpy.host.ip.connections import TcpSocket
from ctdbpy.servers.smb.clients import traffic

#: The kernel forgets a connection's counters at its end, so the bytes of up to this time are missed.
_INTERVAL_S: Final = 2.0
#: Without a scrape for so long, the sampling stops.
_IDLE_S: Final = 600.0


class TrafficMetrics:
    """A thread adds up the counters of the connections between the scrapes."""

    def __init__(self) -> None:
        self._lock, self._sampling = threading.Lock(), threading.Lock()
        self._scraped_s = 0.0
        self._sockets: list[TcpSocket] | None = None
        self._totals = {(name, way): 0 for name in traffic.PROTOCOLS.values() for way in ("read", "write")}

    def collect(self) -> Iterator[Metric]:
        """If the kernel does not tell, there is no sample."""
        self._scraped_s = time.monotonic()
        self._sample()
        if self._sampling.acquire(blocking=False):
            threading.Thread(target=self._keep_sampling, daemon=True).start()
        metric = CounterMetricFamily(
            "ctdbpy_client_bytes",
            "Bytes that clients have read from this node, or written to it.",
            labels=["protocol", "direction"],
        )
        for labels, total in () if self._sockets is None else self._totals.items():
            metric.add_metric(labels, total)
        yield metric

    def _keep_sampling(self) -> None:
        while time.monotonic() - self._scraped_s < _IDLE_S:
            time.sleep(_INTERVAL_S)
            self._sample()
        self._sampling.release()

    def _sample(self) -> None:
        with self._lock, suppress(OSError, HostError):
            now = [e for e in traffic.read_sockets() if e.port in traffic.PROTOCOLS and e.client != e.address]
            for each in traffic.since(now if self._sockets is None else self._sockets, now):
                self._totals[traffic.PROTOCOLS[each.port], "read"] += each.sent_bytes
                self._totals[traffic.PROTOCOLS[each.port], "write"] += each.received_bytes
            self._sockets = now
