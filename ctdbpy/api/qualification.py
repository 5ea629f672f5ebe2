# SPDX-License-Identifier: GPL-3.0-or-later
"""Adds the last result of `ctdbctl qualify` to the status that the API returns."""

from __future__ import annotations

import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Final

from ctdbpy.admin.commands.cluster import ClusterStatus
from ctdbpy.admin.qualify.drift import LastPass, last_pass, with_pass

#: The maximum age of the cached result.
_FRESH_S: Final = 2.0
#: The first status waits this long for the result.
_FIRST_S: Final = 1.0


class LastRun:
    """Caches the last report. A background thread reads it, so a hung disk cannot delay a status."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, "qualification")
        self._lock = threading.Lock()
        self._looking: Future[LastPass | None] | None = None
        self._looked_s = 0.0
        self._known: LastPass | None = None

    def add_to(self, status: ClusterStatus) -> ClusterStatus:
        """Return the status with its qualification filled in. Thread-safe."""
        nodes = {node.node: node.profile or {} for node in status.nodes}
        with self._lock:
            is_first = self._looking is None
            if self._looking is None or (
                self._looking.done() and time.monotonic() - self._looked_s >= _FRESH_S
            ):
                self._take()
                self._looking = self._thread.submit(last_pass, status.this_node, nodes)
                self._looked_s = time.monotonic()
            looking = self._looking
        if is_first:
            with suppress(Exception):
                looking.result(_FIRST_S)
        with self._lock:
            self._take()
            found = self._known
        return status if found is None else with_pass(status, found)

    def close(self) -> None:
        """Stop reading the files."""
        self._thread.shutdown(wait=False, cancel_futures=True)

    def _take(self) -> None:
        if self._looking is not None and self._looking.done() and not self._looking.cancelled():
            # A file that cannot be read, or changes meanwhile, is read again at the next refresh.
            with suppress(OSError):
                self._known = self._looking.result()
