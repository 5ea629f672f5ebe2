# SPDX-License-Identifier: GPL-3.0-or-later
"""Checkers for failovers: beside a standing fault of all nodes, and with only two nodes."""

from __future__ import annotations

from typing import Final

from ctdbpy.sim.checkers.history import RunHistory
from ctdbpy.sim.checkers.invariants import Checker

#: So much longer a failover may take. Three checks may each have to wait for a script that hangs.
MARGIN_S: Final = 6.0


class SameFailover(Checker):
    """Addresses leave a node in trouble about as soon with a standing fault of all nodes as without it."""

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        #: By fault: how long its failover has taken without a standing fault.
        self._usual_s: dict[str, float] = {}

    def on_plain_failover(self, fault: str, seconds: float | None) -> None:
        """A failover without a standing fault has taken this long. None: there was none."""
        if seconds is None:
            raise self.fail(f"addresses stay on a node after {fault}")
        self._usual_s[fault] = seconds

    def on_failover_beside(self, standing: str, fault: str, seconds: float | None) -> None:
        """The same failover beside a standing fault has taken this long."""
        usual_s = self._usual_s[fault]
        if seconds is None or seconds > usual_s + MARGIN_S:
            outcome = "addresses stay" if seconds is None else f"the failover takes {seconds:.1f} s"
            raise self.fail(
                f"{outcome} after {fault} beside {standing}; without that, it takes {usual_s:.1f} s"
            )


class SurvivorServes(Checker):
    """Of two nodes, one serves when the other is lost, and again after its own restart, stop or drain.

    The same holds for the nodes that remain when a cluster shrinks.
    """

    def on_waited(self, after: str, *, has_worked: bool) -> None:
        """Clients have tried to commit for as long as a failover may take."""
        if not has_worked:
            raise self.fail(f"no client can commit after this: {after}")
