# SPDX-License-Identifier: GPL-3.0-or-later
"""Adds the last result of `ctdbctl qualify` to the status that the API returns."""

from __future__ import annotations

import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Final

from ctdbpy.admin.commands.cluster import ClusterStatus
from ctdbpy.admin.qualify.drift import LastQualification, add_qualification, last_qualification

#: The maximum age of the cached result.
_MAX_AGE_S: Final = 2.0
#: The first status waits this long for the result.
_FIRST_WAIT_S: Final = 1.0


class QualificationCache:
    """Caches the last report. A background thread reads it, so a hung disk cannot delay a status."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, "qualification")
        self._lock = threading.Lock()
        self._refresh: Future[LastQualification | None] | None = None
        self._refreshed_s = 0.0
        self._cached: LastQualification | None = None

    def add_to(self, status: ClusterStatus) -> ClusterStatus:
        """Return the status with its qualification filled in. Thread-safe."""
        nodes = {node.node: node.profile or {} for node in status.nodes}
        with self._lock:
            is_first = self._refresh is None
            if self._refresh is None or (
                self._refresh.done() and time.monotonic() - self._refreshed_s >= _MAX_AGE_S
            ):
                self._collect_result()
                self._refresh = self._thread.submit(last_qualification, status.this_node, nodes)
                self._refreshed_s = time.monotonic()
            refresh = self._refresh
        if is_first:
            with suppress(Exception):
                refresh.result(_FIRST_WAIT_S)
        with self._lock:
            self._collect_result()
            cached = self._cached
        return status if cached is None else add_qualification(status, cached)

    def close(self) -> None:
        """Stop reading the files."""
        self._thread.shutdown(wait=False, cancel_futures=True)

    def _collect_result(self) -> None:
        if self._refresh is not None and self._refresh.done() and not self._refresh.cancelled():
            # A file that cannot be read, or changes meanwhile, is read again at the next refresh.
            with suppress(OSError):
                self._cached = self._refresh.result()
