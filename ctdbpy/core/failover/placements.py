# SPDX-License-Identifier: GPL-3.0-or-later
"""The reason why each public address is where it is, and its owner. Every node keeps these.

The leader sends the reason for each move to all connected nodes. If a tool moves an address, the node that
takes it sends the reason. The leader also sends all known reasons to each newly connected node. So any node
can answer `ctdbctl why ADDRESS`, also after the leader has failed.

The owner is the node that has the address, or that had to give it up and gets it back when it returns. A new
leader may have just started, so the other nodes tell it of addresses that are not on their owner.

Source: docs/internals/protocol.md, "Own controls and messages".
"""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace
from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.failover.allocation import AllocationPlan
from ctdbpy.core.failover.table import ADDRESSES_MAX
from ctdbpy.core.procedures import batches
from ctdbpy.core.state import NOBODY, State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.srvids import SRVID_PLACEMENTS
from ctdbpy.wire.structures import Placement, Placements, Reason, SockAddr, reason_text

KIND: Final = "address"
#: Maximum number of reasons in one message.
BATCH_SIZE: Final = 500
#: Follows the reason while an address stays on a node in trouble.
_WAITS_FOR: Final = "; it waits for "


class PlacementReasons:
    """The newest reason that this node knows for each address."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._reasons: dict[str, Reason] = {}
        #: Reasons from this node that the others have not been sent yet.
        self._unsent: dict[str, Reason] = {}
        #: Nodes to which this node, as leader, has sent all reasons.
        self._synced_nodes: set[int] = set()
        #: The leader that this node has told of addresses that are not on their owner.
        self._synced_leader = NOBODY

    def begin(self) -> None:
        """Listen for the reasons of other nodes."""
        self._state.listen(SRVID_PLACEMENTS, self._on_message)

    # -- reasons of this node -----------------------------------------------------------------------

    def record_plan(self, plan: AllocationPlan) -> None:
        """Record the reason for every address that this node's plan moves."""
        for address, placement in plan.placements.items():
            pnn = NOBODY if placement.pnn is None else placement.pnn
            known = self._reasons.get(address)
            owner = placement.address.pnn if known is None else _owner(known)
            if owner in placement.address.available_on and placement.pnn is not None:
                # The owner could have served it, so the address belongs where the plan puts it.
                owner = pnn
            is_move = known is None or known.pnn != pnn or placement.is_move
            if placement.waits_for is not None:
                # As its owner, that node gets the address in a later run, also of another leader.
                if known is None or (known.text, _owner(known)) != (placement.reason, placement.waits_for):
                    record = self.record_move if is_move else self._amend
                    record(address, pnn, placement.reason, placement.waits_for)
            elif known is None or is_move:
                self.record_move(address, pnn, placement.reason, owner)
            elif owner != _owner(known):
                self._amend(address, pnn, known.text, owner)

    def record_waits(self, waits: Mapping[str, str]) -> None:
        """Add to the reasons of these addresses what they wait for. All other addresses wait no longer."""
        for address, known in self._reasons.items():
            text = known.text.partition(_WAITS_FOR)[0]
            if address in waits:
                text = reason_text(text + _WAITS_FOR + waits[address])
            if text != known.text:
                self._reasons[address] = self._unsent[address] = replace(known, text=text)

    def record_move(self, address: str, pnn: int, why: str, owner: int | None = None) -> None:
        """Record why an address goes to node `pnn`, or to no node (`NOBODY`).

        By default that is its owner.
        """
        state = self._state
        reason = Reason(state.wall_us, pnn, state.pnn, _owner_flags(pnn, owner), KIND, reason_text(why))
        self._store(address, reason)
        self._unsent[address] = reason

    def _amend(self, address: str, pnn: int, why: str, owner: int | None) -> None:
        """Change the reason or the owner of an address that stays. It keeps the time of its last move."""
        known = self._reasons[address]
        # The microsecond makes this reason the newer one for a node that has missed it.
        reason = replace(
            known, wall_us=known.wall_us + 1, flags=_owner_flags(pnn, owner), text=reason_text(why)
        )
        self._reasons[address] = self._unsent[address] = reason

    def reconcile(self) -> None:
        """Send new reasons to all nodes, and all reasons to newly connected nodes."""
        state = self._state
        others = state.linked
        self._synced_nodes &= others
        unsynced = others - self._synced_nodes if state.is_leader else set()
        if unsynced:
            self._send(unsynced, self._reasons, is_news=False)
        self._synced_nodes |= unsynced
        if not state.is_leader:
            self._synced_nodes.clear()
        if state.leader != self._synced_leader:
            self._synced_leader = state.leader
            displaced = {address: reason for address, reason in self._reasons.items() if reason.flags}
            self._send(others & {state.leader}, displaced, is_news=False)
        if self._unsent:
            self._send(others - unsynced, self._unsent, is_news=True)
            self._unsent = {}

    def _send(self, pnns: AbstractSet[int], reasons: dict[str, Reason], *, is_news: bool) -> None:
        for batch in batches(reasons.items(), BATCH_SIZE):
            entries = tuple(Placement(SockAddr(address), reason) for address, reason in batch)
            data = Placements(is_news, entries).pack()
            for pnn in sorted(pnns):
                self._state.send_message(pnn, SRVID_PLACEMENTS, data)

    # -- reasons of other nodes -----------------------------------------------------------------------

    def _on_message(self, pnn: int, data: bytes) -> None:
        if self._state.peer(pnn) is None or pnn == self._state.pnn:
            return
        try:
            placements = Placements.unpack(data)
        except ProtocolError as error:
            self._state.log(LogLevel.WARNING, f"reasons of node {pnn} dropped: {error}")
            return
        for each in placements.entries:
            reason = replace(each.reason, kind=KIND, text=reason_text(each.reason.text))
            address = each.address.canonical().host
            known = self._reasons.get(address)
            if placements.is_news or known is None or known.wall_us < reason.wall_us:
                self._store(address, reason)

    def _store(self, address: str, reason: Reason) -> None:
        """Keep a reason as the newest. If there are too many, forget the oldest."""
        self._reasons.pop(address, None)
        if len(self._reasons) >= ADDRESSES_MAX:
            del self._reasons[next(iter(self._reasons))]
        self._reasons[address] = reason

    def set_clock(self, ahead_s: float) -> None:
        """This host's wall clock was set ahead by `ahead_s`: shift the times of this node's reasons."""
        ahead_us = round(ahead_s * 1_000_000)
        for address, reason in self._reasons.items():
            if reason.source == self._state.pnn:
                self._reasons[address] = replace(reason, wall_us=max(reason.wall_us + ahead_us, 0))

    # -- answers ----------------------------------------------------------------------------------------

    def owners(self) -> Mapping[str, int]:
        """By address, its owner, if one is known."""
        return {
            address: pnn for address, reason in self._reasons.items() if (pnn := _owner(reason)) is not None
        }

    def report(self, address: str | None) -> Placements:
        """The reason for one address, or for all (None)."""
        addresses = self._reasons if address is None else {address} & self._reasons.keys()
        return Placements(False, tuple(Placement(SockAddr(each), self._reasons[each]) for each in addresses))


def _owner_flags(pnn: int, owner: int | None) -> int:
    return 0 if owner is None or owner == pnn else owner + 1


def _owner(reason: Reason) -> int | None:
    if reason.flags:
        return reason.flags - 1
    return None if reason.pnn == NOBODY else reason.pnn
