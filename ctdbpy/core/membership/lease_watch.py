# SPDX-License-Identifier: GPL-3.0-or-later
"""Tells the core when its lease is lost and when it is back. The daemon and the simulator both use it.

The record engine and the guard each notice the end of a lease. The guard reports a new one only if it had
noticed the loss itself. So after a loss this also polls the lease that the guard has written.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ctdbpy.conditions.condition import Condition
from ctdbpy.core.inputs import LeaseHeld, LeaseLost

#: While the core believes that there is no lease, check this often for a new one.
POLL_S: Final = 0.05


@dataclass(eq=False, repr=False)
class LeaseWatch:
    """Combines what the engine and the guard know of the lease.

    has_lease: reads the lease as the engine does. call_later: schedules a callback in the daemon's loop.
    """

    _has_lease: Callable[[], bool]
    _call_later: Callable[[float, Callable[[], None]], None]
    _notify: Callable[[LeaseHeld | LeaseLost], None]

    def __post_init__(self) -> None:
        #: The core waits to be told of a lease.
        self._core_lost = False
        #: The current guard has not reported a lease, or has reported its loss.
        self._guard_lost = True
        self._is_poll_scheduled = False

    def guard_started(self) -> None:
        """A new guard runs. Until it reports a lease, there is none."""
        self._guard_lost = True

    def not_needed(self) -> None:
        """The core needs no lease now, and so does not wait for one."""
        self._core_lost = False

    def expired(self, reason: str = "", cause: Condition | None = None) -> None:
        """The lease has expired. The engine has served nothing since."""
        self._core_lost = True
        self._schedule_poll()
        self._notify(LeaseLost(reason, cause))

    def guard_lost(self, reason: str, cause: Condition | None = None) -> None:
        """The guard reports that there is no lease."""
        self._guard_lost = True
        self.expired(reason, cause)

    def guard_held(self) -> None:
        """The guard reports a lease. It may have run out since."""
        self._guard_lost = False
        self._core_lost = True
        self._poll()

    def _poll(self) -> None:
        if not self._core_lost:
            return
        if self._guard_lost or not self._has_lease():
            self._schedule_poll()
            return
        self._core_lost = False
        self._notify(LeaseHeld())

    def _schedule_poll(self) -> None:
        if not self._is_poll_scheduled:
            self._is_poll_scheduled = True
            self._call_later(POLL_S, self._on_timer)

    def _on_timer(self) -> None:
        self._is_poll_scheduled = False
        self._poll()
