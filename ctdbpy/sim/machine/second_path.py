# SPDX-License-Identifier: GPL-3.0-or-later
"""A second network between the nodes. The probes are modelled, and the real `PathChoice` sets the routes.

The faults here hit one of the two paths. Those of `network.Network` hit both.

Source: docs/decisions/036, `daemon.second_path`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from ctdbpy.net.links.path_choice import PathChoice
from ctdbpy.sim.machine.base import Machine
from ctdbpy.sim.machine.network import Network
from ctdbpy.sim.world import World

FIRST, SECOND = 0, 1
#: As in `daemon.second_path`.
INTERVAL_S: Final = 0.4
REHEARSAL_INTERVAL_S: Final = 10.0


class SecondPaths:
    """The cuts of both paths, and the routes of all nodes."""

    def __init__(self, world: World, network: Network) -> None:
        self._world = world
        self._network = network
        #: For each path: the (source, target) between which it carries nothing.
        self._cuts: tuple[set[tuple[int, int]], ...] = (set(), set())
        #: By node, then by peer. The routes of a killed daemon stay until the next one starts.
        self._choices: dict[int, dict[int, PathChoice]] = {}

    def cut(self, path: int, pairs: Iterable[tuple[int, int]]) -> None:
        """Cut one path from the first to the second node of each pair."""
        pairs = sorted(pairs)
        listed = ", ".join(f"n{one} -> n{other}" for one, other in pairs)
        self._world.log(f"path {path + 1} is cut: {listed}")
        self._cuts[path].update(pairs)
        self._reroute()

    def heal(self) -> None:
        if any(self._cuts):
            self._world.log("both paths are healed")
            self._cuts = (set(), set())
            self._reroute()

    def route(self, source: int, target: int) -> int:
        """The path that a node's packets to another one take."""
        choice = self._choices.get(source, {}).get(target)
        return SECOND if choice and choice.uses_second else FIRST

    def begin(self, node: Machine) -> None:
        """A daemon starts."""
        self._choices[node.pnn] = defaultdict(PathChoice)
        self._reroute()
        node.later(0.0, lambda: self._probe(node, 0.0))

    def _probe(self, node: Machine, rehearsal_s: float) -> None:
        choices, network = self._choices[node.pnn], self._network
        if is_rehearsal := self._world.now_s >= rehearsal_s:
            rehearsal_s = self._world.now_s + REHEARSAL_INTERVAL_S
        results = {
            peer: (self._answers(FIRST, node.pnn, peer), self._answers(SECOND, node.pnn, peer))
            for peer in node.peers
            # Second addresses have to be in one subnet.
            if peer in network.nodes and network.site_of(peer) == network.site_of(node.pnn)
            if is_rehearsal or choices[peer].is_in_doubt or not network.is_acknowledged(node.pnn, peer)
        }

        def evaluate() -> None:
            for peer, (first, second) in results.items():
                before = self.route(node.pnn, peer)
                choices[peer].add(first, second)
                if (path := self.route(node.pnn, peer)) != before:
                    self._world.log(f"n{node.pnn} routes to n{peer} by path {path + 1}")
                    self._reroute()
            self._probe(node, rehearsal_s)

        node.later(INTERVAL_S, evaluate)

    def _answers(self, path: int, source: int, target: int) -> bool:
        is_whole = self._cuts[path].isdisjoint(((source, target), (target, source)))
        return is_whole and self._network.answers_probe(source, target)

    def _reroute(self) -> None:
        self._network.set_dead_routes(
            {pair for path, pairs in enumerate(self._cuts) for pair in pairs if self.route(*pair) == path}
        )
