# SPDX-License-Identifier: GPL-3.0-or-later
"""The Prometheus metrics of a mount."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from prometheus_client import CollectorRegistry, Metric, start_http_server
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from ctdbpy.cache.control import Message
from ctdbpy.errors import ServiceError

#: By the field of `status --json`: the name after `ctdbpy_cache_`, and the help text.
_METRICS: Final = {
    "is_told": ("told", "1 if the cluster reports all changes to the cache"),
    "is_cut": ("cut", "1 if the main site does not answer"),
    "cut_s": ("cut_seconds", "For how long the main site has not answered"),
    "cached_bytes": ("cached_bytes", "Content on the local disk"),
    "cached_files": ("cached_files", "Files with content on the local disk"),
    "limit_bytes": ("limit_bytes", "How much the cache may hold"),
    "unsent_bytes": ("unsent_bytes", "Written to open files, and only in memory"),
    "journal_names": ("journal_names", "Changed names that the main site has not got"),
    "journal_failing": ("journal_failing_names", "Names whose last delivery failed"),
    "journal_bytes": ("journal_bytes", "Content in the journal"),
    "journal_age_s": ("journal_age_seconds", "Age of the oldest change in the journal"),
    "conflicts": ("conflicts", "Entries in the list of conflicts"),
    "read_bytes": ("read_bytes_total", "Read by programs, apart from what the kernel had in memory"),
    "fetched_bytes": ("fetched_bytes_total", "Fetched from the main site"),
    "written_bytes": ("written_bytes_total", "Sent to the main site"),
    "copied_bytes": ("copied_bytes_total", "Always 0"),
    "calls": ("calls_total", "Calls to the main site"),
    "repeated_calls": ("repeated_calls_total", "Calls whose reply was lost with a connection"),
    "stale_answers": ("stale_answers_total", "Stale answers given during WAN outages"),
    "refused_locks": ("refused_locks_total", "Locks refused with ENOLCK"),
    "lost_locks": ("lost_locks_total", "Locks that the main site has given to another client"),
}


def serve(address: tuple[str, int], mount_point: str, status: Callable[[], Message]) -> None:
    """Serve the metrics over HTTP until the process exits. Raises ServiceError."""
    registry = CollectorRegistry()
    registry.register(_MountCollector(mount_point, status))
    try:
        start_http_server(address[1], address[0], registry)
    except OSError as error:
        raise ServiceError(f"cannot offer metrics at '{address[0]}:{address[1]}': {error.strerror}") from None


class _MountCollector(Collector):
    def __init__(self, mount_point: str, status: Callable[[], Message]) -> None:
        self._mount_point = mount_point.encode(errors="replace").decode()
        self._status = status

    def collect(self) -> Iterator[Metric]:
        status = self._status()
        for field, (name, text) in _METRICS.items():
            kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
            family = kind(f"ctdbpy_cache_{name}", text, labels=["mount"])
            family.add_metric([self._mount_point], status[field])
            yield family
