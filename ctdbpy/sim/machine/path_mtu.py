# SPDX-License-Identifier: GPL-3.0-or-later
"""Paths that carry only small packets, and the probes that find them, as in `net.links.path_mtu`."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Final, Protocol

from ctdbpy.conditions import codes
from ctdbpy.core import inputs
from ctdbpy.net.links.path_mtu import ACK_TIMEOUT_S, FAILURES, REPORT_TTL_S
from ctdbpy.sim.machine.base import Machine
from ctdbpy.sim.world import World
from ctdbpy.wire.mtu import MtuFault

#: The size of the packets that nodes report as lost.
FULL_BYTES: Final = 1500
#: How long after a lost packet a node sees that TCP retransmits without progress.
STALL_DETECTION_S: Final = (0.2, 0.35)


class _Network(Protocol):
    nodes: dict[int, Machine]

    def reaches(self, source: int, target: int) -> bool: ...

    def linked(self, local: int) -> list[int]: ...

    def drop(self, source: int, target: int, reason: str, *, forget: bool) -> None: ...


@dataclass(slots=True)
class _PathState:
    """What one daemon, in this `incarnation` of its node, knows about the path to another node."""

    incarnation: int
    fault: MtuFault = field(default_factory=MtuFault)
    failed_probes: int = 0
    is_probing: bool = False
    reported_s: float = 0.0


class PathMtus:
    """The paths of a network that lose large packets."""

    def __init__(self, world: World, network: _Network) -> None:
        self._world = world
        self._network = network
        #: By (source, target): the most bytes that arrive in one piece. Other paths have no limit.
        self.limits: dict[tuple[int, int], int] = {}
        self._paths: dict[tuple[int, int], _PathState] = {}

    def limit(self, paths: Iterable[tuple[int, int]], size: int) -> None:
        """From the first to the second node of each pair, packets of more than `size` bytes are lost."""
        paths = sorted(paths)
        self._world.log(f"only {size} bytes pass: {', '.join(f'n{one} -> n{other}' for one, other in paths)}")
        self.limits |= dict.fromkeys(paths, size)

    def limit_port(self, pnn: int, size: int) -> None:
        """A node's switch port loses larger packets: incoming ones, outgoing ones, or both."""
        others = [each for each in self._network.nodes if each != pnn]
        inbound, outbound = [(each, pnn) for each in others], [(pnn, each) for each in others]
        self.limit(self._world.random.choice((inbound, outbound, inbound + outbound)), size)

    # -- before a link ----------------------------------------------------------------------

    def admits(self, source: int, target: int) -> bool:
        """A node probes before it connects. False if its large packets are lost."""
        if not self.limits and not self._paths:
            return True
        if not self._probe_fails(source, target):
            return True
        if self._path(source, target).fault.outbound:
            is_alone = not self._network.linked(source)
            self._network.nodes[target].later(0.0, lambda: self._receive_report(target, source, is_alone))
        return False

    def link_up(self, local: int, peer: int) -> None:
        """A link is up, so both directions are in order."""
        if (local, peer) in self._paths:
            self._set_fault(local, peer, MtuFault())

    def _receive_report(self, local: int, peer: int, is_alone: bool) -> None:
        if peer in self._network.linked(local):
            return
        path = self._path(local, peer)
        path.reported_s = reported_s = self._world.now_s
        self._set_fault(local, peer, replace(path.fault, inbound=FULL_BYTES, is_alone=is_alone))

        def forget() -> None:
            if path.reported_s == reported_s:
                self._set_fault(local, peer, MtuFault(outbound=path.fault.outbound))

        self._network.nodes[local].later(REPORT_TTL_S, forget)

    # -- beside a link ----------------------------------------------------------------------

    def stalled(self, source: int, target: int) -> None:
        """A link has lost a large packet, and delivers nothing from now on."""
        delay_s = self._world.random.uniform(*STALL_DETECTION_S)
        self._network.nodes[source].later(delay_s, lambda: self._check(source, target, probe_others=True))

    def _check(self, source: int, target: int, *, probe_others: bool = False) -> None:
        node, path = self._network.nodes[source], self._path(source, target)

        def probe() -> None:
            path.is_probing = False
            if target not in self._network.linked(source) or not self._probe_fails(
                source, target, probe_others
            ):
                return
            if path.failed_probes < FAILURES:
                self._check(source, target, probe_others=probe_others)
            else:
                reason = codes.WRONG_MTU(
                    size=FULL_BYTES, direction=f"from node {source} to node {target}"
                ).text
                self._network.drop(source, target, reason, forget=False)

        if not path.is_probing:
            path.is_probing = True
            node.later(ACK_TIMEOUT_S, probe)

    # -- probes -----------------------------------------------------------------------------

    def _probe_fails(self, source: int, target: int, probe_others: bool = True) -> bool:
        path = self._path(source, target)
        if (source, target) not in self.limits or not self._network.reaches(source, target):
            path.failed_probes = 0
            self._set_fault(source, target, replace(path.fault, outbound=0))
            return False
        path.failed_probes += 1
        if path.failed_probes == 1 and probe_others:
            self._probe_other_paths(source, target)
        if path.failed_probes >= FAILURES:
            self._set_fault(source, target, replace(path.fault, outbound=FULL_BYTES))
        return True

    def _probe_other_paths(self, source: int, suspect: int) -> None:
        for pnn in self._network.linked(source):
            if pnn != suspect:
                self._check(source, pnn)
                if self._network.reaches(source, pnn):
                    self._check(pnn, suspect)

    def _path(self, local: int, peer: int) -> _PathState:
        incarnation = self._network.nodes[local].incarnation
        path = self._paths.get((local, peer))
        if path is None or path.incarnation != incarnation:
            path = self._paths[local, peer] = _PathState(incarnation)
        return path

    def _set_fault(self, local: int, peer: int, fault: MtuFault) -> None:
        path, node = self._path(local, peer), self._network.nodes[local]
        if fault != path.fault:
            path.fault = fault
            node.post(inputs.MtuFaultChanged(peer, fault if fault != MtuFault() else None))
