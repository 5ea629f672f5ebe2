# SPDX-License-Identifier: GPL-3.0-or-later
"""The promise of the second path."""

from __future__ import annotations

from collections.abc import Collection
from math import inf
from typing import Final

from ctdbpy.sim.checkers.history import Generation
from ctdbpy.sim.checkers.invariants import Checker
from ctdbpy.wire.tunables import Tunables

#: By path: the faults of the simulator and of the search that leave the other path whole.
_ONE_PATH: Final = tuple(
    frozenset({f"cut_{path}", f"cut_{path}_one_way", f"{path}_switch", "revive", "repair"})
    for path in ("first", "second")
)


class OnePathSuffices(Checker):
    """At the default tolerance, the faults of one path cause no recovery, and suspend no node."""

    _since_s = inf

    def expect(self, faults: Collection[str]) -> None:
        """The cluster has been at rest, and only these faults happen."""
        node = self.history.nodes[0]
        is_tolerant = node.node.state.tunables.pause_tolerance >= Tunables().pause_tolerance
        applies = is_tolerant and faults and any(each.issuperset(faults) for each in _ONE_PATH)
        self._since_s = min(self._since_s, node.world.now_s) if applies else inf

    def on_recovered(self, generation: Generation) -> None:
        if self._since_s < inf:
            raise self.fail(f"n{generation.leader} has run a recovery, although one path was whole")

    def check_final_state(self) -> None:
        for node in self.history.nodes:
            if node.out_of_service_s > self._since_s:
                raise self.fail(f"n{node.pnn} was out of service, although one path was whole")
