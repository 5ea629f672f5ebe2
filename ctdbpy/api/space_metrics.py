# SPDX-License-Identifier: GPL-3.0-or-later
"""Metrics of the space below shares, exports and this node's databases."""

from __future__ import annotations

import math
import shutil
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.metrics_core import Metric

from ctdbpy.admin.commands import exports, shares
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import CtdbpyError
from ctdbpy.wire.controls import Control
from ctdbpy.wire.text import printable

_INTERVAL_S: Final = 60.0

#: By kind and name: the size and the free space, in bytes.
_Spaces = dict[tuple[str, str], tuple[int | None, int | None]]


class SpaceMetrics:
    """A cluster file system may hang, so a thread measures it, and a scrape gets the last result."""

    def __init__(self, socket: str) -> None:
        self._socket = socket
        self._measuring = threading.Lock()
        self._due_s = -math.inf
        self._served: _Spaces = {}

    def collect(self, connection: Connection) -> Iterator[Metric]:
        """What cannot be measured has no sample. Raises ClientError."""
        if time.monotonic() >= self._due_s and self._measuring.acquire(blocking=False):
            threading.Thread(target=self._measure_served, daemon=True).start()
        labels = ["kind", "name"]
        size = GaugeMetricFamily(
            "ctdbpy_size_bytes", "Size of the file system of a share, an export or databases.", labels=labels
        )
        free = GaugeMetricFamily("ctdbpy_free_bytes", "Space that users can still fill there.", labels=labels)
        for (kind, name), (size_bytes, free_bytes) in (self._served | _database_spaces(connection)).items():
            if size_bytes and free_bytes is not None:
                size.add_metric([kind, printable(name)], size_bytes)
                free.add_metric([kind, printable(name)], free_bytes)
        yield size
        yield free

    def _measure_served(self) -> None:
        found: _Spaces = {}
        try:
            with suppress(CtdbpyError), Connection(self._socket) as connection:
                with suppress(CtdbpyError):
                    for share in shares.list_(Cluster(connection)).shares:
                        found["share", share.share] = share.size_bytes, share.free_bytes
                for export in exports.list_(Cluster(connection)).exports:
                    found["export", export.path] = export.size_bytes, export.free_bytes
        finally:
            self._served, self._due_s = found, time.monotonic() + _INTERVAL_S
            self._measuring.release()


def _database_spaces(connection: Connection) -> _Spaces:
    found: _Spaces = {}
    attached = connection.ask(Control.GET_DBMAP).entries
    for directory in {Path(connection.ask(Control.GETDBPATH, each.db_id)).parent for each in attached}:
        with suppress(OSError):
            usage = shutil.disk_usage(directory)
            found["databases", str(directory)] = usage.total, usage.free
    return found
