# SPDX-License-Identifier: GPL-3.0-or-later
"""A cluster of several nodes with public addresses."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ctdbpy.core.effects import Effect, ReplyToNode
from ctdbpy.core.inputs import (
    Input,
    MessageArrived,
    PublicAddressEntry,
)
from ctdbpy.core.state import Quorum
from ctdbpy.wire.constants import ControlFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.packets import ReqControl
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import Harness, of_kind

ADDRESSES = tuple(f"192.0.2.{number}" for number in range(1, 13))
LINES = tuple(PublicAddressEntry(each, 24, ("eth0", "eth1")) for each in ADDRESSES)
MAJORITY = {"quorum": Quorum.MAJORITY}


def order(opcode: Control, pnn: int) -> ReqControl:
    """A control for a node without a reply."""
    return ReqControl(0, pnn, pnn, 0, opcode, 0, 0, ControlFlag.NOREPLY, b"")


class Addressed(Cluster):
    """A cluster of healthy nodes with public addresses.

    Checks at every step that no address is on two nodes.
    """

    def __init__(self, count: int = 3, **changes: Any) -> None:
        #: After this many answers of the node `answering` to others, `interrupt` is called.
        self.answering, self.interrupted_after, self._answers = -1, 0, 0
        self.interrupt: Callable[[], object] = lambda: None
        super().__init__(count, **({"public_addresses": LINES} | MAJORITY | changes))
        for harness in self.nodes:
            harness.give(harness.host.seen())
        self.advance(10)

    def _send_all(self, harness: Harness, effects: list[Effect]) -> None:
        super()._send_all(harness, effects)
        if harness.config.pnn == self.answering and of_kind(effects, ReplyToNode):
            self._answers += 1
            if self._answers == self.interrupted_after:
                self.interrupt()
        twice = {address: pnns for address, pnns in self.holders().items() if len(pnns) > 1}
        assert not twice, twice

    def _look_at_leases(self) -> None:
        super()._look_at_leases()
        for pnn, told in self._told.items():
            harness = self.nodes[pnn]
            near = [other for one, other in self.links if one == pnn and pnn in self._told[other].linked]
            if (
                told.keeps_addresses
                and len(near) < told.needed
                and harness.host.carried
                and pnn not in self.dead
            ):
                # The helper that holds the addresses sees that the lease has ended.
                harness.host.carried.clear()
                self._queue.append((pnn, harness.host.seen()))

    def holders(self) -> dict[str, list[int]]:
        """By address: nodes that answer for it."""
        found: dict[str, list[int]] = {}
        for pnn, harness in enumerate(self.nodes):
            if pnn not in self.dead and not harness.host.is_silent:
                for address in harness.host.carried:
                    found.setdefault(address, []).append(pnn)
        return found

    def counts(self) -> list[int]:
        return [len(each.host.carried) if pnn not in self.dead else 0 for pnn, each in enumerate(self.nodes)]

    def check_hosted(self) -> None:
        """Check that every address is on one node, and that this node's table says so."""
        holders = self.holders()
        assert sorted(holders) == sorted(ADDRESSES)
        for address, (pnn,) in holders.items():
            assert self.nodes[pnn].node.components.addresses.table.entries[address].pnn == pnn

    def set_carrier(self, pnn: int, is_up: bool) -> None:
        """Plug or unplug all public interfaces of a node."""
        host = self.nodes[pnn].host
        host.links = dict.fromkeys(host.links, is_up)
        self.give(pnn, host.seen())

    def give_all(self, pnn: int, happened: list[Input]) -> None:
        """Give a node these inputs one right after the other. Their effects are carried out later."""
        self._queue += [(pnn, each) for each in happened]
        self._deliver()

    @property
    def leader(self) -> int:
        (leader,) = {
            each.node.state.leader
            for pnn, each in enumerate(self.nodes)
            if pnn not in self.dead and each.node.state.lease.is_held
        }
        return leader

    def tell(self, harness: Harness, effects: list[Effect]) -> None:
        """Carry out a node's effects that were held back."""
        self._send_all(harness, effects)
        self._deliver()

    def message(self, srvid: int, data: bytes) -> None:
        """Send a tool's message to all nodes."""
        for pnn in range(len(self.nodes)):
            self.give(pnn, MessageArrived(0, srvid, data))
