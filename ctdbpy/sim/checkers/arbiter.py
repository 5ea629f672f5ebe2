# SPDX-License-Identifier: GPL-3.0-or-later
"""The invariant of the arbiter's vote."""

from __future__ import annotations

from ctdbpy.sim.checkers.invariants import Checker
from ctdbpy.sim.machine.node import SimNode


class OneVote(Checker):
    """At no moment do two nodes count on the arbiter's vote."""

    def on_vote(self, node: SimNode) -> None:
        now_s = node.world.now_s
        holders = [each.pnn for each in self.history.nodes if each.is_up and each.guard.vote_until_s > now_s]
        if len(holders) > 1:
            raise self.fail(f"nodes {holders} have the arbiter's vote")
