# SPDX-License-Identifier: GPL-3.0-or-later
"""Paths that carry only small packets, and the probes that find them, as in `net.links.path_mtu`."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

from ctdbpy.core import inputs
from ctdbpy.net.links.path_mtu import ACKNOWLEDGED_S, FAILURES, REPORT_LASTS_S
from ctdbpy.sim.world import World
from ctdbpy.wire.mtu import MtuFault, loss_text

if TYPE_CHECKING:
    from ctdbpy.sim.machine.network import Network

#: The size of the packets that nodes report as lost.
FULL_BYTES: Final = 1500
#: How long after a lost packet a node sees that TCP retransmits without progress.
STALL_SEEN_S: Final = (0.2, 0.35)


@dataclass(slots=True)
class _Known:
    """What one daemon, in this `life` of its node, knows about the path to another node."""

    life: int
    fault: MtuFault = field(default_factory=MtuFault)
    failed_probes: int = 0
    is_probing: bool = False
    reported_s: float = 0.0


class PathMtus:
    """The paths of a network that lose large packets."""

    def __init__(self, world: World, network: Network) -> None:
        self._world = world
        self._network = network
        #: By (source, target): the most bytes that arrive in one piece. Other paths have no limit.
        self.limits: dict[tuple[int, int], int] = {}
        self._known: dict[tuple[int, int], _Known] = {}

    def limit(self, ways: Iterable[tuple[int, int]], size: int) -> None:
        """From the first to the second node of each pair, packets of more than `size` bytes are lost."""
        ways = sorted(ways)
        self._world.say(f"only {size} bytes pass: {', '.join(f'n{one} -> n{other}' for one, other in ways)}")
        self.limits |= dict.fromkeys(ways, size)

    def limit_port(self, pnn: int, size: int) -> None:
        """A node's switch port loses larger packets: incoming ones, outgoing ones, or both."""
        others = [each for each in self._network.nodes if each != pnn]
        inbound, outbound = [(each, pnn) for each in others], [(pnn, each) for each in others]
        self.limit(self._world.random.choice((inbound, outbound, inbound + outbound)), size)

    # -- before a link ----------------------------------------------------------------------

    def admits(self, source: int, target: int) -> bool:
        """A node probes before it connects. False if its large packets are lost."""
        if not self.limits and not self._known:
            return True
        if not self._fails(source, target):
            return True
        if self._of(source, target).fault.outbound:
            is_alone = not self._network.linked(source)
            self._network.nodes[target].later(0.0, lambda: self._hear(target, source, is_alone))
        return False

    def link_up(self, at: int, peer: int) -> None:
        """A link is up, so both directions are in order."""
        if (at, peer) in self._known:
            self._set(at, peer, MtuFault())

    def _hear(self, at: int, peer: int, is_alone: bool) -> None:
        if peer in self._network.linked(at):
            return
        known = self._of(at, peer)
        known.reported_s = reported_s = self._world.now_s
        self._set(at, peer, replace(known.fault, inbound=FULL_BYTES, is_alone=is_alone))

        def forget() -> None:
            if known.reported_s == reported_s:
                self._set(at, peer, MtuFault(outbound=known.fault.outbound))

        self._network.nodes[at].later(REPORT_LASTS_S, forget)

    # -- beside a link ----------------------------------------------------------------------

    def stalled(self, source: int, target: int) -> None:
        """A link has lost a large packet, and delivers nothing from now on."""
        delay_s = self._world.random.uniform(*STALL_SEEN_S)
        self._network.nodes[source].later(delay_s, lambda: self._check(source, target, spreads=True))

    def _check(self, source: int, target: int, *, spreads: bool = False) -> None:
        node, known = self._network.nodes[source], self._of(source, target)

        def probe() -> None:
            known.is_probing = False
            if target not in self._network.linked(source) or not self._fails(source, target, spreads):
                return
            if known.failed_probes < FAILURES:
                self._check(source, target, spreads=spreads)
            else:
                reason = loss_text(FULL_BYTES, f"from node {source} to node {target}")
                self._network.drop(source, target, reason, forget=False)

        if not known.is_probing:
            known.is_probing = True
            node.later(ACKNOWLEDGED_S, probe)

    # -- probes -----------------------------------------------------------------------------

    def _fails(self, source: int, target: int, spreads: bool = True) -> bool:
        known = self._of(source, target)
        if (source, target) not in self.limits or not self._network.reaches(source, target):
            known.failed_probes = 0
            self._set(source, target, replace(known.fault, outbound=0))
            return False
        known.failed_probes += 1
        if known.failed_probes == 1 and spreads:
            self._spread(source, target)
        if known.failed_probes >= FAILURES:
            self._set(source, target, replace(known.fault, outbound=FULL_BYTES))
        return True

    def _spread(self, source: int, suspect: int) -> None:
        for pnn in self._network.linked(source):
            if pnn != suspect:
                self._check(source, pnn)
                if self._network.reaches(source, pnn):
                    self._check(pnn, suspect)

    def _of(self, at: int, peer: int) -> _Known:
        life = self._network.nodes[at].life
        known = self._known.get((at, peer))
        if known is None or known.life != life:
            known = self._known[at, peer] = _Known(life)
        return known

    def _set(self, at: int, peer: int, fault: MtuFault) -> None:
        known, node = self._of(at, peer), self._network.nodes[at]
        if fault != known.fault:
            known.fault = fault
            node.later(
                0.0, lambda: node.step(inputs.MtuFaultSeen(peer, fault if fault != MtuFault() else None))
            )
