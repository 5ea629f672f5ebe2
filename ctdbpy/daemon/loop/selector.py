# SPDX-License-Identifier: GPL-3.0-or-later
"""The asyncio selector: its `select` runs the record engine's wait loop.

Stock asyncio runs on top of it. asyncio's descriptors stay in their own epoll, which is nested in the
poller's. `select` returns for these descriptors and for upcalls of the engine. Records and messages never
reach Python.
"""

from __future__ import annotations

import os
import selectors

from ctdbpy.daemon.loop.poller import Poller


class EngineSelector(selectors.EpollSelector):
    """Waits inside the engine. If the engine has upcalls, `select` reports `upcalls_fd` as readable."""

    def __init__(self, poller: Poller) -> None:
        super().__init__()
        self._poller = poller
        poller.add_inner_epoll(self.fileno())
        #: For `add_reader`. It is never really readable: its key tells the loop that the engine has upcalls.
        self.upcalls_fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Serve records until asyncio or the core has something to do, or the time is up."""
        is_inner_ready, has_upcalls = self._poller.wait(-1.0 if timeout is None else max(timeout, 0.0))
        # Upcalls first: after a pause of this host, the core must learn that the lease is lost before it
        # handles anything that has arrived meanwhile.
        ready = [(self.get_key(self.upcalls_fd), selectors.EVENT_READ)] if has_upcalls else []
        return ready + super().select(0) if is_inner_ready else ready

    def close(self) -> None:
        """Close asyncio's epoll descriptor. The poller's owner closes the poller."""
        super().close()
        os.close(self.upcalls_fd)
