# SPDX-License-Identifier: GPL-3.0-or-later
"""Types of whole_lock.pyx, where the class is described."""

from __future__ import annotations

from ctdbpy.store.tdb import Tdb

class WholeLock:
    @staticmethod
    def of(tdb: Tdb) -> WholeLock | None: ...
    def lockall_nonblock(self) -> bool: ...
    def unlockall(self) -> None: ...
