# SPDX-License-Identifier: GPL-3.0-or-later
"""Why each node has its flags, and which node or client requested them.

Nodes exchange two messages. A *status* (SRVID_ACCOUNT) is everything that a node reports about itself. It
goes to every connected node when it changes, and to a node whose link has come up. An *attribution*
(SRVID_ORDER) gives the requester and the reason of the control that follows it on the same link.

Upstream's daemons send neither and ignore both. This node knows about them what its own links show, and what
their leader says.

Source: docs/internals/protocol.md, "Own controls and messages".
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.inputs import PeerState
from ctdbpy.core.membership.risk_reports import RiskReports
from ctdbpy.core.messaging.requests import ControlRequest
from ctdbpy.core.model.node_history import SELF_REPORTED, new_reason
from ctdbpy.core.state import ALIVE, Client, State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.arbiter import ArbiterStatus
from ctdbpy.wire.constants import UNKNOWN_PNN, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import ACCOUNT_MAX, FLAGS, SUSPENDED, TROUBLE
from ctdbpy.wire.packets import ReqControl
from ctdbpy.wire.srvids import SRVID_ACCOUNT, SRVID_ORDER
from ctdbpy.wire.structures import Reason, ReasonReport, Reasons, reason_text

#: Controls by which another node or a client changes a node's flags, or gives it an address.
ATTRIBUTED_CONTROLS: Final = frozenset(
    {
        Control.SET_BAN_STATE,
        Control.STOP_NODE,
        Control.CONTINUE_NODE,
        Control.DISABLE_NODE,
        Control.ENABLE_NODE,
        Control.DRAIN_NODE,
        Control.TAKEOVER_IP,
        Control.MOVE_IP,
        Control.RETIRE,
        Control.FORCE_QUORUM,
    }
)

#: Flags that only other nodes can set. A node's own report of them is ignored.
_OBSERVER_FLAGS: Final = frozenset({int(NodeFlag.DISCONNECTED), int(NodeFlag.DELETED)})

#: Kind of an attribution that is no `BanCause`.
_ATTRIBUTION: Final = "order"
#: Kind of a reason: the node shuts down because it was asked to.
_LEAVING: Final = "leaving"
#: An attribution expires if its control does not follow within this time.
_ATTRIBUTION_TIMEOUT_S: Final = 10.0


class BanCause(StrEnum):
    """Why a daemon bans a node. The value is the kind of the attribution that precedes the ban."""

    #: The node loses its links, or makes recoveries or takeover runs fail.
    FAILURES = "wait"
    #: The disk of its databases is full or read-only.
    DISK = "disk"

    def condition(self, failure: str) -> Condition:
        """The reason for a ban after this failure."""
        return (codes.NODE_DISK_FAILING if self is BanCause.DISK else codes.NODE_CAUSES_FAILURES)(
            failure=failure
        )


@dataclass(frozen=True, slots=True)
class _Attribution:
    text: str
    until_s: float
    kind: str
    condition: Condition | None


class FlagReasons:
    """What nodes report about themselves, and the attributions of controls."""

    def __init__(self, state: State) -> None:
        self._state = state
        #: By pnn: what another node has last reported about itself.
        self._peer_status: dict[int, tuple[Reason, ...]] = {}
        #: Nodes that have received the current status.
        self._sent_to: set[int] = set()
        self._own_status: tuple[Reason, ...] = ()
        self._suspension: Condition | None = None
        self._suspended: Reason | None = None
        self._leaving: Reason | None = None
        #: By sending node: the attribution of its next control.
        self._attributions: dict[int, _Attribution] = {}
        self._risks = RiskReports(state)

    def begin(self) -> None:
        """Listen to other nodes, and note why this node starts with its flags."""
        state = self._state
        state.listen(SRVID_ACCOUNT, self._on_status)
        state.listen(SRVID_ORDER, self._on_attribution)
        self._risks.begin()
        state.history.flags_changed(
            state.wall_us, state.pnn, NodeFlag(0), state.own.flags, codes.NODE_STARTING()
        )
        for node in state.others():
            if not node.is_connected:
                state.history.set_initial_reason(
                    state.wall_us, node.pnn, NodeFlag.DISCONNECTED, codes.NEVER_REACHED()
                )

    # -- this node's own status ----------------------------------------------------------------

    def announce_shutdown(self, why: str) -> None:
        """Report that this node shuts down, so that others do not take its absence for a failure."""
        self._leaving = self._reason(_LEAVING, self._state.pnn, why)

    def reconcile(self) -> None:
        """Send the status to connected nodes that do not have it yet."""
        state = self._state
        suspension = state.lease.suspended and _explain_suspension(state, state.lease.suspended)
        if suspension != self._suspension:
            self._suspension = suspension
            self._suspended = self._reason(SUSPENDED, state.pnn, suspension) if suspension else None
            state.record_event(SUSPENDED, state.pnn, suspension or codes.RESUMED())
        status = tuple(state.history.flag_reasons(state.pnn).values())
        if self._suspended is not None:
            status += (self._suspended,)
        status += state.history.warnings
        if self._leaving is not None:
            status += (self._leaving,)
        if status != self._own_status:
            self._own_status = status
            self._sent_to.clear()
        if state.linked != self._sent_to:
            for pnn in sorted(state.linked - self._sent_to):
                state.send_message(pnn, SRVID_ACCOUNT, Reasons(status).pack())
            self._sent_to = set(state.linked)
        self._risks.reconcile()

    def set_clock(self, wall_offset_s: float) -> None:
        """The host's wall clock was set: move the times noted so far by the same amount."""
        state = self._state
        shift_us = round((wall_offset_s - state.wall_offset_s) * 1_000_000)
        state.wall_offset_s = wall_offset_s
        state.history.set_clock(shift_us)
        if self._suspended is not None:
            self._suspended = replace(self._suspended, wall_us=max(0, self._suspended.wall_us + shift_us))

    # -- statuses of other nodes ----------------------------------------------------------------

    def _on_status(self, pnn: int, data: bytes) -> None:
        status = self._decode(pnn, data)
        if status is None:
            return
        if len(status) > ACCOUNT_MAX or any(each.pnn != pnn or each.source != pnn for each in status):
            self._state.log(
                LogLevel.WARNING, f"status of node {pnn} dropped: it is too long, or about another node"
            )
            return
        status = tuple(_sanitize(each) for each in status)
        reported = {replace(each, wall_us=0): each for each in self._peer_status.get(pnn, ())}
        # Compare without times: they change when that node's clock is set.
        new = [each for each in status if replace(each, wall_us=0) not in reported]
        events = self._state.history.events
        if new and events and (events[-1].pnn, events[-1].condition) == (pnn, SELF_REPORTED):
            # The change of flags has been noted already. Replace it by the same event with its reason.
            events.pop()
        events.extend(new)
        before = self._peer_status.get(pnn, ())
        self._peer_status[pnn] = status
        if _is_suspended(status) and not _is_suspended(before):
            self._state.newly_suspended.add(pnn)
        if any(each.kind == _LEAVING for each in status):
            self._state.leaving.add(pnn)
        else:
            self._state.leaving.discard(pnn)

    def _decode(self, pnn: int, data: bytes) -> tuple[Reason, ...] | None:
        if self._state.peer(pnn) is None or pnn == self._state.pnn:
            return None
        try:
            return Reasons.unpack(data).entries
        except ProtocolError as reason:
            self._state.log(LogLevel.WARNING, f"reasons of node {pnn} dropped: {reason}")
            return None

    # -- attributions -----------------------------------------------------------------------------

    def send_attribution(
        self, pnn: int, text: str, kind: str = _ATTRIBUTION, condition: Condition | None = None
    ) -> None:
        """Send a node the reason for the control that is sent to it next.

        kind, condition: for a ban, its cause and its reason.
        """
        state = self._state
        if pnn == state.pnn:
            until_s = state.now_s + _ATTRIBUTION_TIMEOUT_S
            self._attributions[pnn] = _Attribution(reason_text(text), until_s, kind, condition)
        else:
            reason = replace(self._reason(str(kind), pnn, text), condition=condition)
            state.send_message(pnn, SRVID_ORDER, Reasons((reason,)).pack())

    def attribute_to_client(self, client: Client, control: ReqControl) -> None:
        """A client's control is about to be forwarded.

        If it is one of ATTRIBUTED_CONTROLS, tell its target which client sent it.
        """
        state = self._state
        if control.opcode not in ATTRIBUTED_CONTROLS:
            return
        for pnn in state.resolve_destination(control.destnode):
            peer = state.peer(pnn)
            if peer is not None and peer is not state.own and peer.is_connected:
                self.send_attribution(pnn, f"{_describe_client(client)} on node {state.pnn}")

    def _on_attribution(self, pnn: int, data: bytes) -> None:
        entries = self._decode(pnn, data) or ()
        if len(entries) == 1 and entries[0].pnn == self._state.pnn:
            text = reason_text(entries[0].text)
            until_s = self._state.now_s + _ATTRIBUTION_TIMEOUT_S
            self._attributions[pnn] = _Attribution(text, until_s, entries[0].kind, entries[0].condition)

    def ban_cause(self, pnn: int) -> tuple[BanCause, Condition | None]:
        """Why the daemon of node `pnn` bans this node. Earlier releases name no full disk, and no condition.

        Call this before `pop_attribution`, which removes the attribution.
        """
        attribution = self._attributions.get(pnn)
        is_disk = attribution is not None and attribution.kind == BanCause.DISK
        is_current = attribution is not None and attribution.until_s >= self._state.now_s
        condition = attribution.condition if attribution is not None and is_current else None
        return BanCause.DISK if is_disk else BanCause.FAILURES, condition

    def pop_attribution(self, request: ControlRequest) -> str:
        """Which client or node asks for this, and its reason if it has sent one."""
        if request.client is not None:
            return f"asked for by {_describe_client(request.client)} on this node"
        attribution = self._attributions.pop(request.pnn, None)
        if attribution is None or attribution.until_s < self._state.now_s:
            return f"asked for by node {request.pnn}"
        return f"asked for by {attribution.text}"

    # -- reports for administrators ---------------------------------------------------------------

    def report(self, pnn: int) -> ReasonReport:
        """Everything known about a node, or about all nodes if `pnn` is UNKNOWN_PNN."""
        state = self._state
        pnns = [each.pnn for each in state.nodes] if pnn == UNKNOWN_PNN else [pnn]
        current = tuple(reason for each in pnns for reason in self._current_reasons(each))
        events = tuple(each for each in state.history.events if pnn in (UNKNOWN_PNN, each.pnn))
        recovering_ms = 1 + int(1000 * (state.now_s - state.recovering_since_s)) if state.is_recovering else 0
        risks = self._risks.known() if pnn == UNKNOWN_PNN else ()
        return ReasonReport(Reasons(current), Reasons(events), recovering_ms, self._silent_ms(pnn), risks)

    def _silent_ms(self, pnn: int) -> int:
        """The time since the last heartbeat of a node that is late or has no link. 0 if it is not known."""
        liveness = self._state.liveness
        if (heard_s := liveness.quiet_since_s.get(pnn)) is None:
            is_heard = liveness.peers.get(pnn) in (*ALIVE, PeerState.STALLED)
            return int(is_heard and pnn not in self._state.linked)
        # A new link proves that the node runs, also if the guard has not heard it yet.
        heard_s = max(heard_s, liveness.linked_since_s.get(pnn, heard_s))
        return 1 + int(1000 * (self._state.now_s - heard_s))

    def _current_reasons(self, pnn: int) -> tuple[Reason, ...]:
        """Why a node has each of its flags. What the node itself says comes before what others say."""
        state = self._state
        if pnn == state.pnn:
            return tuple(each for each in self._own_status if each.kind != _LEAVING)
        flags = state.nodes[pnn].flags
        reasons = {int(flag): reason for flag, reason in state.history.flag_reasons(pnn).items()}
        reported = self._peer_status.get(pnn, ())
        reasons |= {
            each.flags: each for each in reported if each.kind == FLAGS and each.flags not in _OBSERVER_FLAGS
        }
        applicable = tuple(
            reasons[each]
            for each in (0, *NodeFlag)
            if each in reasons and (flags & each if each else not flags)
        )
        if flags & NodeFlag.DISCONNECTED:
            return applicable
        return applicable + tuple(each for each in reported if each.kind in (SUSPENDED, TROUBLE))

    def _reason(self, kind: str, pnn: int, what: Condition | str) -> Reason:
        state = self._state
        return new_reason(state.wall_us, pnn, state.pnn, state.nodes[pnn].flags, kind, what)


_WHY_NO_VOTE: Final = {
    ArbiterStatus.UNREACHABLE: "does not answer",
    ArbiterStatus.NOT_ENROLLED: "is not enrolled",
    ArbiterStatus.UNWRITABLE: "cannot write to its disk",
    ArbiterStatus.READY: "has not given it the vote",
}


def _explain_suspension(state: State, suspension: Condition) -> Condition:
    """Why this node is still suspended. `suspension` only says what began that."""
    if state.own.is_remote:
        if any(node.is_connected for node in state.main_others()):
            return suspension
        return codes.SITE_CUT_OFF(site=state.own.site, main=state.sites.main)
    needs_lock = state.leader == UNKNOWN_PNN and not state.is_inactive and state.policy.lock_is_quorum
    if needs_lock and (obstacle := state.obstacle_to_leading()):
        return codes.MAY_NOT_LEAD(because=obstacle, suspension=suspension)
    absent = [node.pnn for node in state.main_others() if not node.is_connected]
    if needs_lock and state.lock.is_contended and absent:
        return codes.LOCK_HELD_ELSEWHERE(suspension=suspension)
    if state.quorum_config.arbiter and absent:
        if state.arbiter.has_vote:
            return suspension
        return codes.NO_VOTE(absent=absent, why=_WHY_NO_VOTE[state.arbiter.status], suspension=suspension)
    total = len(state.main_others()) + 1
    up, needed = total - len(absent), total // 2 + 1
    if up >= needed or not state.policy.leases_from_majority:
        return suspension
    return codes.NO_QUORUM(
        up=up, total=total, needed=needed, node=state.pnn, absent=absent, suspension=suspension
    )


def _is_suspended(status: tuple[Reason, ...]) -> bool:
    return any(each.kind == SUSPENDED for each in status)


def _describe_client(client: Client) -> str:
    more = f", {client.program}" if client.program else ""
    return client.requester or f"process {client.pid} (uid {client.uid}{more})"


def _sanitize(reason: Reason) -> Reason:
    return replace(reason, kind=reason_text(reason.kind), text=reason_text(reason.text))
