# SPDX-License-Identifier: GPL-3.0-or-later
"""Why each node has its flags, and which node or client requested them.

Nodes exchange two messages. A *status* (SRVID_ACCOUNT) is everything that a node reports about itself. It
goes to every connected node when it changes, and to a node whose link has come up. An *attribution*
(SRVID_ORDER) gives the requester and the reason of the control that follows it on the same link.

Upstream's daemons send neither and ignore both. This node knows about them what its own links show, and what
their leader says.

Source: docs/protocol.md, "Own controls and messages".
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.messaging.requests import Request
from ctdbpy.core.model.node_history import FLAGS, SAYS_SO, SUSPENDED, TROUBLE
from ctdbpy.core.state import Client, State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.constants import UNKNOWN_PNN, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import ACCOUNT_MAX
from ctdbpy.wire.packets import ReqControl
from ctdbpy.wire.srvids import SRVID_ACCOUNT, SRVID_ORDER
from ctdbpy.wire.structures import Reason, ReasonReport, Reasons, reason_text

#: Controls by which another node or a client changes a node's flags, or gives it an address.
ORDERS: Final = frozenset(
    {
        Control.SET_BAN_STATE,
        Control.STOP_NODE,
        Control.CONTINUE_NODE,
        Control.DISABLE_NODE,
        Control.ENABLE_NODE,
        Control.TAKEOVER_IP,
    }
)

#: Flags that only other nodes can set. A node's own report of them is ignored.
_OURS: Final = frozenset({int(NodeFlag.DISCONNECTED), int(NodeFlag.DELETED)})

NEVER_REACHED: Final = (
    "not reached since this node started: its daemon does not run, or TCP port 4379 is blocked"
)

_ORDER: Final = "order"
#: Kind of an attribution: a ban for flapping, which ends when its sender becomes unreachable.
_WAIT: Final = "wait"
#: Kind of a reason: the node shuts down because it was asked to.
_LEAVING: Final = "leaving"
#: An attribution expires if its control does not follow within this time.
_ORDER_LIMIT_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class _Order:
    text: str
    until_s: float
    waits: bool = False


class SelfReports:
    """What nodes report about themselves, and the attributions of controls."""

    def __init__(self, state: State) -> None:
        self._state = state
        #: By pnn: what another node has last reported about itself.
        self._told: dict[int, tuple[Reason, ...]] = {}
        #: Nodes that have received the current status.
        self._heard: set[int] = set()
        self._account: tuple[Reason, ...] = ()
        self._suspended: Reason | None = None
        self._leaving: Reason | None = None
        #: By sending node: the attribution of its next control.
        self._orders: dict[int, _Order] = {}

    def begin(self) -> None:
        """Listen to other nodes, and note why this node starts with its flags."""
        state = self._state
        state.listen(SRVID_ACCOUNT, self._account_heard)
        state.listen(SRVID_ORDER, self._order_heard)
        state.history.flags_changed(
            state.wall_us, state.pnn, NodeFlag(0), state.own.flags, "the node has just started"
        )
        for node in state.others():
            if not node.is_connected:
                state.history.suppose(state.wall_us, node.pnn, NodeFlag.DISCONNECTED, NEVER_REACHED)

    # -- this node's own status ----------------------------------------------------------------

    def leave(self, why: str) -> None:
        """Report that this node shuts down, so that others do not take its absence for a failure."""
        self._leaving = self._reason(_LEAVING, self._state.pnn, why)

    def settle(self) -> None:
        """Send the status to connected nodes that do not have it yet."""
        state = self._state
        suspended = reason_text(_why_suspended(state))
        if suspended != (self._suspended.text if self._suspended else ""):
            self._suspended = self._reason(SUSPENDED, state.pnn, suspended) if suspended else None
            state.note(SUSPENDED, state.pnn, suspended or "serves again")
        account = tuple(state.history.standing(state.pnn).values())
        if self._suspended is not None:
            account += (self._suspended,)
        account += state.history.troubles
        if self._leaving is not None:
            account += (self._leaving,)
        if account != self._account:
            self._account = account
            self._heard.clear()
        if state.linked != self._heard:
            for pnn in sorted(state.linked - self._heard):
                state.send_message(pnn, SRVID_ACCOUNT, Reasons(account).pack())
            self._heard = set(state.linked)

    def set_clock(self, wall_offset_s: float) -> None:
        """The host's wall clock was set: move the times noted so far by the same amount."""
        state = self._state
        ahead_us = round((wall_offset_s - state.wall_offset_s) * 1_000_000)
        state.wall_offset_s = wall_offset_s
        state.history.set_clock(ahead_us)
        if self._suspended is not None:
            self._suspended = replace(self._suspended, wall_us=max(0, self._suspended.wall_us + ahead_us))

    # -- statuses of other nodes ----------------------------------------------------------------

    def _account_heard(self, pnn: int, data: bytes) -> None:
        account = self._read(pnn, data)
        if account is None:
            return
        if len(account) > ACCOUNT_MAX or any(each.pnn != pnn or each.source != pnn for each in account):
            self._state.log(
                LogLevel.WARNING, f"status of node {pnn} dropped: it is too long, or about another node"
            )
            return
        account = tuple(_clean(each) for each in account)
        told = {replace(each, wall_us=0): each for each in self._told.get(pnn, ())}
        # Compare without times: they change when that node's clock is set.
        new = [each for each in account if replace(each, wall_us=0) not in told]
        events = self._state.history.events
        if new and events and (events[-1].pnn, events[-1].text) == (pnn, SAYS_SO):
            # The change of flags has been noted already. Replace it by the same event with its reason.
            events.pop()
        events.extend(new)
        before = self._told.get(pnn, ())
        self._told[pnn] = account
        if _is_suspended(account) and not _is_suspended(before):
            self._state.stumbled.add(pnn)
        if any(each.kind == _LEAVING for each in account):
            self._state.leaving.add(pnn)
        else:
            self._state.leaving.discard(pnn)

    def _read(self, pnn: int, data: bytes) -> tuple[Reason, ...] | None:
        if self._state.peer(pnn) is None or pnn == self._state.pnn:
            return None
        try:
            return Reasons.unpack(data).entries
        except ProtocolError as reason:
            self._state.log(LogLevel.WARNING, f"reasons of node {pnn} dropped: {reason}")
            return None

    # -- attributions -----------------------------------------------------------------------------

    def order(self, pnn: int, text: str, *, waits: bool = False) -> None:
        """Send a node the reason for the control that is sent to it next.

        is_damping: the control is a ban that ends when this node cannot be reached any more.
        """
        state = self._state
        if pnn == state.pnn:
            self._orders[pnn] = _Order(reason_text(text), state.now_s + _ORDER_LIMIT_S)
        else:
            reason = self._reason(_WAIT if waits else _ORDER, pnn, text)
            state.send_message(pnn, SRVID_ORDER, Reasons((reason,)).pack())

    def explain(self, client: Client, control: ReqControl) -> None:
        """A client's control is about to be forwarded.

        If it is one of ATTRIBUTED_CONTROLS, tell its target which client sent it.
        """
        state = self._state
        if control.opcode not in ORDERS:
            return
        for pnn in state.members(control.destnode):
            peer = state.peer(pnn)
            if peer is not None and peer is not state.own and peer.is_connected:
                self.order(pnn, f"{_program(client)} on node {state.pnn}")

    def _order_heard(self, pnn: int, data: bytes) -> None:
        entries = self._read(pnn, data) or ()
        if len(entries) == 1 and entries[0].pnn == self._state.pnn:
            text = reason_text(entries[0].text)
            until_s = self._state.now_s + _ORDER_LIMIT_S
            self._orders[pnn] = _Order(text, until_s, entries[0].kind == _WAIT)

    def has_to_wait(self, request: Request) -> bool:
        """True if the requested ban is for flap damping.

        Call this before `asked_by`, which removes the attribution.
        """
        order = self._orders.get(request.pnn) if request.client is None else None
        return order is not None and order.waits and order.until_s >= self._state.now_s

    def asked_by(self, request: Request) -> str:
        """Which client or node asks for this, and its reason if it has sent one."""
        if request.client is not None:
            return f"asked for by {_program(request.client)} on this node"
        order = self._orders.pop(request.pnn, None)
        if order is None or order.until_s < self._state.now_s:
            return f"asked for by node {request.pnn}"
        return f"asked for by {order.text}"

    # -- reports for administrators ---------------------------------------------------------------

    def report(self, pnn: int) -> ReasonReport:
        """Everything known about a node, or about all nodes if `pnn` is UNKNOWN_PNN."""
        state = self._state
        wanted = [each.pnn for each in state.nodes] if pnn == UNKNOWN_PNN else [pnn]
        standing = tuple(reason for each in wanted for reason in self._standing(each))
        events = tuple(each for each in state.history.events if pnn in (UNKNOWN_PNN, each.pnn))
        return ReasonReport(Reasons(standing), Reasons(events))

    def _standing(self, pnn: int) -> tuple[Reason, ...]:
        """Why a node has each of its flags. What the node itself says comes before what others say."""
        state = self._state
        if pnn == state.pnn:
            return tuple(each for each in self._account if each.kind != _LEAVING)
        flags = state.nodes[pnn].flags
        reasons = {int(flag): reason for flag, reason in state.history.standing(pnn).items()}
        told = self._told.get(pnn, ())
        reasons |= {each.flags: each for each in told if each.kind == FLAGS and each.flags not in _OURS}
        worn = tuple(
            reasons[each]
            for each in (0, *NodeFlag)
            if each in reasons and (flags & each if each else not flags)
        )
        if flags & NodeFlag.DISCONNECTED:
            return worn
        return worn + tuple(each for each in told if each.kind in (SUSPENDED, TROUBLE))

    def _reason(self, kind: str, pnn: int, text: str) -> Reason:
        state = self._state
        return Reason(state.wall_us, pnn, state.pnn, int(state.nodes[pnn].flags), kind, reason_text(text))


def _why_suspended(state: State) -> str:
    """Why this node is suspended, "" if it is not. The cause of a missing quorum comes first."""
    if state.lease.suspended and state.own.is_remote:
        if any(node.is_connected for node in state.main_others()):
            return state.lease.suspended
        return f"site '{state.own.site}' is cut off from the main site '{state.sites.main}'"
    needs_leader = state.lease.suspended and state.leader == UNKNOWN_PNN and not state.is_inactive
    if needs_leader and state.policy.lock_decides and (obstacle := state.obstacle_to_leading()):
        return f"this node may not lead: {obstacle} ({state.lease.suspended})"
    is_apart = not all(node.is_connected for node in state.main_others())
    if needs_leader and state.policy.lock_decides and state.lock.is_contended and is_apart:
        return f"a node that cannot be reached holds the cluster lock ({state.lease.suspended})"
    if not state.lease.suspended or not state.policy.leases_from_majority:
        return state.lease.suspended
    total, up = len(state.main_others()) + 1, sum(node.is_connected for node in state.main_others()) + 1
    needed = total // 2 + 1
    if up >= needed:
        return state.lease.suspended
    are, are_needed = ("is" if number == 1 else "are" for number in (up, needed))
    return f"{up} of {total} nodes {are} up, {needed} {are_needed} needed ({state.lease.suspended})"


def _is_suspended(account: tuple[Reason, ...]) -> bool:
    return any(each.kind == SUSPENDED for each in account)


def _program(client: Client) -> str:
    more = f", {client.program}" if client.program else ""
    return f"process {client.pid} (uid {client.uid}{more})"


def _clean(reason: Reason) -> Reason:
    return replace(reason, kind=reason_text(reason.kind), text=reason_text(reason.text))
