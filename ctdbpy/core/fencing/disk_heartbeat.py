# SPDX-License-Identifier: GPL-3.0-or-later
"""The disk heartbeat of one node: what it writes, and what it learns from the blocks of the others.

Each node writes its block every two seconds, and reads all others more often. So a node whose network is cut
can still report that it is alive, and that it has self-fenced: frozen its databases and stopped serving
addresses.

The leader asks a lost node to self-fence with a numbered request. The answer repeats the number. An old
answer, or one that a slow disk writes late, has another number and proves nothing.

Source: docs/decisions/016.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.core.inputs import DiskPeerState, DiskState
from ctdbpy.wire.disk_slots import GivenUp, GiveUp, Slot, SlotFlag

#: A node writes its block this often, as OCFS2's nodes do. It writes at once if the content changes.
WRITE_INTERVAL_S: Final = 2.0
READ_INTERVAL_S: Final = 0.5
#: A block that has not changed for this time belongs to a node that is off, hangs, or has lost the disk.
PEER_TIMEOUT_S: Final = 5.0
#: If a node that has no lease is asked to self-fence, and its daemon does not within this time, the daemon is
#: killed.
SELF_FENCE_TIMEOUT_S: Final = 3.0
#: Disk I/O that takes longer causes a warning.
SLOW_S: Final = 6.0


def disk_timeout_s(threshold: int) -> float:
    """How long a disk may take before it counts as lost, for a threshold as OCFS2 counts it."""
    return (threshold - 1) * WRITE_INTERVAL_S


def path_state(silent_s: float, threshold: int) -> DiskState:
    """The state of a node's own path to the disk, which has last worked `silent_s` ago."""
    if silent_s >= disk_timeout_s(threshold):
        return DiskState.LOST
    return DiskState.SLOW if silent_s >= SLOW_S else DiskState.WORKS


@dataclass(frozen=True, slots=True)
class PeerChanged:
    """Another node's state on the disk has changed."""

    pnn: int
    state: DiskPeerState


@dataclass(frozen=True, slots=True)
class SelfFenceConfirmed:
    """A node has self-fenced, as request `number` asked."""

    number: int


@dataclass(frozen=True, slots=True)
class SlotConflict:
    """Another host writes into this node's block."""


@dataclass(frozen=True, slots=True)
class KillDaemon:
    """Others have asked this node to self-fence, and its daemon does not."""


Event = PeerChanged | SelfFenceConfirmed | SlotConflict | KillDaemon


@dataclass(slots=True)
class _Peer:
    slot: Slot
    changed_s: float
    #: One sample does not show whether the node runs: its block may be years old.
    has_changed: bool = False
    state: DiskPeerState = DiskPeerState.UNKNOWN


class DiskHeartbeatProtocol:
    """Call `read` with all blocks every READ_INTERVAL_S, then write what `to_write` returns."""

    def __init__(self, pnn: int, boot_id: int) -> None:
        self._pnn = pnn
        self._boot_id = boot_id
        self._flags = SlotFlag(0)
        self._sequence = 0
        self._written: Slot | None = None
        self._written_s = 0.0
        self._peers: dict[int, _Peer] = {}
        #: By number: the node that was asked to self-fence.
        self._requests: dict[int, int] = {}
        #: Since when others ask this node, and it has not self-fenced.
        self._requested_s: float | None = None
        self._has_conflict = False

    # -- what the daemon says ---------------------------------------------------------------------------

    def set_state(self, *, quiesced: bool) -> None:
        """Publish whether this node is quiesced, that is, serves no records or addresses."""
        self._flags = SlotFlag.STILL if quiesced else SlotFlag(0)

    def mark_exited(self) -> None:
        """The daemon has exited."""
        self._flags |= SlotFlag.GONE

    def request_self_fence(self, number: int, pnn: int) -> None:
        """Ask a node to self-fence. `SelfFenceConfirmed` follows if it does."""
        self._requests[number] = pnn

    def cancel_request(self, number: int) -> None:
        """The answer is not needed any more."""
        self._requests.pop(number, None)

    # -- the disk -----------------------------------------------------------------------------------------

    def read(self, now_s: float, slots: Sequence[Slot | None], *, has_lease: bool) -> list[Event]:
        """Process the blocks of all nodes, indexed by pnn. None: it is empty, or cannot be read.

        has_lease: this node may serve.
        """
        events: list[Event] = []
        for pnn, slot in enumerate(slots):
            if pnn == self._pnn:
                events += self._check_own_slot(slot)
            else:
                events += self._check_peer_slot(now_s, pnn, slot)
        if not self._is_self_fence_requested(now_s) or has_lease or self._flags:
            self._requested_s = None
        elif self._requested_s is None:
            self._requested_s = now_s
        elif now_s - self._requested_s >= SELF_FENCE_TIMEOUT_S:
            self._requested_s = now_s
            events.append(KillDaemon())
        return events

    def to_write(self, now_s: float) -> Slot | None:
        """This node's block, if it has to be written now."""
        slot = Slot(
            self._pnn,
            self._boot_id,
            self._sequence,
            self._flags,
            tuple(GiveUp(target, number) for number, target in self._requests.items()),
            tuple(self._answers()),
        )
        if slot == self._written and now_s - self._written_s < WRITE_INTERVAL_S:
            return None
        self._sequence += 1
        self._written = replace(slot, sequence=self._sequence)
        self._written_s = now_s
        return self._written

    def peer_state(self, pnn: int) -> DiskPeerState:
        """Another node's state according to the disk."""
        peer = self._peers.get(pnn)
        return peer.state if peer is not None else DiskPeerState.UNKNOWN

    # -- helpers ------------------------------------------------------------------------------------------

    def _answers(self) -> list[GivenUp]:
        if not self._flags:
            return []
        return [
            GivenUp(pnn, request.number, peer.slot.boot)
            for pnn, peer in self._peers.items()
            for request in peer.slot.requests
            if request.target == self._pnn
        ]

    def _is_self_fence_requested(self, now_s: float) -> bool:
        """True if a node that still writes asks this one to self-fence.

        A dead one may have left its request.
        """
        return any(
            request.target == self._pnn
            for peer in self._peers.values()
            if now_s - peer.changed_s < PEER_TIMEOUT_S
            for request in peer.slot.requests
        )

    def _check_own_slot(self, slot: Slot | None) -> list[Event]:
        is_foreign = slot is not None and self._written is not None and slot.boot != self._boot_id
        # The first time, this may be a leftover of the previous process.
        had_conflict, self._has_conflict = self._has_conflict, is_foreign
        return [SlotConflict()] if is_foreign and had_conflict else []

    def _check_peer_slot(self, now_s: float, pnn: int, slot: Slot | None) -> list[Event]:
        peer = self._peers.get(pnn)
        if peer is None:
            if slot is None:
                return []
            peer = self._peers[pnn] = _Peer(slot, now_s)
        elif slot is not None and (slot.boot, slot.sequence) != (peer.slot.boot, peer.slot.sequence):
            peer.slot, peer.changed_s, peer.has_changed = slot, now_s, True
        before, peer.state = peer.state, self._evaluate(now_s, peer)
        events: list[Event] = [PeerChanged(pnn, peer.state)] if peer.state is not before else []
        for answer in peer.slot.answers:
            is_mine = (answer.asker, answer.boot) == (self._pnn, self._boot_id)
            if is_mine and self._requests.get(answer.number) == pnn:
                del self._requests[answer.number]
                events.append(SelfFenceConfirmed(answer.number))
        return events

    def _evaluate(self, now_s: float, peer: _Peer) -> DiskPeerState:
        is_quiet = now_s - peer.changed_s >= PEER_TIMEOUT_S
        if not (is_quiet or peer.has_changed):
            return DiskPeerState.UNKNOWN
        if peer.slot.flags & SlotFlag.GONE:
            return DiskPeerState.GONE
        if is_quiet:
            return DiskPeerState.SILENT
        return DiskPeerState.QUIESCED if peer.slot.flags else DiskPeerState.ALIVE
