# SPDX-License-Identifier: GPL-3.0-or-later
"""Times the arbiter's writes. Only a failover needs the disk, so a write is also rehearsed regularly."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable
from typing import Final

from ctdbpy.arbiter.clusters import ClusterFiles
from ctdbpy.wire.arbiter import ReplyFlag

log = logging.getLogger("ctdbpy.arbiter")

#: The time from one write to the next rehearsal, and the same after a failure.
REHEARSAL_INTERVAL_S, REHEARSAL_RETRY_S = 45.0, 2.0
#: A write that has not ended after this time counts as failed.
HANG_S: Final = 45.0
#: A write that has taken longer is logged.
LOGGED_S: Final = 1.0


class DiskWatch:
    """Knows whether the last write has worked, and how long it took. That decides nothing: nodes warn."""

    def __init__(self, files: ClusterFiles) -> None:
        self._files = files
        self._rehearsal_s = 0.0
        #: By thread: when its write in progress began.
        self._began_s: dict[int, float] = {}
        self._took_s = 0.0
        self._has_failed = False

    def flags(self, lease_s: float) -> int:
        """What to tell a node whose votes last this long."""
        now_s = time.monotonic()
        waited_s = now_s - min(self._began_s.copy().values(), default=now_s)
        is_unwritable = self._has_failed or waited_s > HANG_S
        return ReplyFlag.UNWRITABLE * is_unwritable | ReplyFlag.SLOW * (max(waited_s, self._took_s) > lease_s)

    def rehearse_if_due(self) -> None:
        """Try a write as a failover would need it, in another thread."""
        if time.monotonic() >= self._rehearsal_s:
            self._rehearsal_s = math.inf
            threading.Thread(target=self.write, args=(self._files.try_write,), daemon=True).start()

    def write(self, work: Callable[[], None]) -> bool:
        """Run a write in this thread. Returns False if it raises OSError."""
        thread, state = threading.get_ident(), self._files.state
        self._began_s[thread] = time.monotonic()
        try:
            work()
        except OSError as error:
            if not self._has_failed:
                log.error("cannot write to '%s': %s; no failover works", state, error.strerror)
            has_failed = True
        else:
            has_failed = False
        took_s = time.monotonic() - self._began_s.pop(thread)
        if took_s > LOGGED_S:
            log.warning("a write to '%s' took %.1f s; a failover waits as long", state, took_s)
        self._took_s, self._has_failed = took_s, has_failed
        self._rehearsal_s = time.monotonic() + (REHEARSAL_RETRY_S if has_failed else REHEARSAL_INTERVAL_S)
        return not has_failed
