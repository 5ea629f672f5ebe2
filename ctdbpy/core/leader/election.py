# SPDX-License-Identifier: GPL-3.0-or-later
"""Elections: claims, leader broadcasts, and the timeout after which a silent leader is replaced.

The messages are upstream's. A leader broadcasts each second that it leads. If there is no leader, each node
that may lead sends a claim. All nodes compare claims in the same way, so no votes are counted. The best claim
wins when all linked nodes have sent theirs, or after ELECTION_S.

A better claim does not replace a live leader: the nodes that follow it tell the claimant about it. If there
is a cluster lock, the winner has to take it before it leads.

Source: docs/reference 7.11.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.inputs import LockOutcome
from ctdbpy.core.leader.cluster_lock import ClusterLock
from ctdbpy.core.moments import earliest
from ctdbpy.core.procedures import Promise
from ctdbpy.core.routing import Routing
from ctdbpy.core.state import DEAD, NOBODY, Quorum, State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import BROADCAST_ALL, BROADCAST_CONNECTED, Capability, NodeFlag, RecoveryMode
from ctdbpy.wire.srvids import SRVID_ELECTION, SRVID_LEADER
from ctdbpy.wire.structures import ElectionMessage, Timeval

#: How long an election waits for missing claims. Upstream's nodes do not send a claim that would lose.
ELECTION_S: Final = 0.25
BROADCAST_INTERVAL_S: Final = 1.0
#: A node that starts listens for a leader this long before it calls an election.
FIRST_WAIT_S: Final = 1.5
#: A node that has just become able to lead, or is linked to all others, listens this long: a leader tells it
#: at once.
SHORT_WAIT_S: Final = 0.2
#: How long a node accepts a leader that it has not heard itself. Another node has named that leader, or it
#: has won the election.
HEARSAY_S: Final = 1.0
#: Waits between attempts to take the cluster lock. The last one repeats.
LOCK_WAITS_S: Final = (0.05, 0.1, 0.2, 0.4, 0.8)
#: If the winner cannot take the cluster lock because its file system fails, others may try for this long.
YIELD_S: Final = 2.0
#: With a majority, the winner leads without the cluster lock if that is refused more often than this.
LOCK_REFUSALS: Final = 2
#: Priority time in the claim of a node that may not lead: later than any other.
NEVER: Final = Timeval(0x7FFFFFFF, 0)
#: Priority time of a node that only lacks a lease. It may get one soon, so the others wait for a new claim.
NOT_NOW: Final = Timeval(0x7FFFFFFE, 0)


class Election:
    """This node's part in elections.

    `state.leader` is the leader that this node knows. During an election, it is the node with the best claim.
    """

    def __init__(self, state: State, routing: Routing, lock: ClusterLock) -> None:
        self._state = state
        self._routing = routing
        self._lock = lock
        self._since = Timeval(0, 0)
        self._ends_s: float | None = None
        self._silence_s: float | None = None
        self._broadcast_s: float | None = None
        #: Claims of the other nodes in this election by pnn, and the nodes that have received this node's.
        self._claims: dict[int, ElectionMessage] = {}
        self._shown: set[int] = set()
        self._is_taking = False
        self._take_again_s: float | None = None
        self._refusals = 0
        self._yields_until_s = 0.0
        self._could_lead = False
        #: The node that named the present leader, if this node cannot reach that leader itself.
        self._teller: int | None = None
        #: The present leader had the best claim, but has not said yet that it leads. It may have given up.
        self._is_presumed = False
        self._said = ""

    @property
    def in_progress(self) -> bool:
        """True while claims are compared, and while this node, as the winner, takes the cluster lock."""
        return self._ends_s is not None or self._is_taking

    def begin(self) -> None:
        """Listen for a leader. Without one, `wake` calls an election; a node without others leads at once."""
        state = self._state
        self._since = state.timeval(state.now_s)
        state.listen(SRVID_LEADER, self._leader_heard)
        state.listen(SRVID_ELECTION, self._claim_heard)
        self._silence_s = state.now_s + FIRST_WAIT_S
        self._could_lead = state.can_lead()

    # -- what other nodes say -------------------------------------------------------------------

    def _leader_heard(self, source: int, data: bytes) -> None:
        try:
            leader = U32.unpack(data)
        except ProtocolError as reason:
            self._state.log(LogLevel.WARNING, f"ignored an invalid leader broadcast: {reason}")
            return
        state = self._state
        if source in state.sites.remote:
            return
        if state.own.is_remote:
            if source in (leader, state.leader):
                self.obey(source if source == leader else NOBODY)
        elif leader == NOBODY:
            self._nobody_heard(source)
        elif leader == state.pnn or state.peer(leader) is None:
            return
        elif source != leader:
            self._hearsay(source, leader)
        elif state.is_leader and not self.in_progress:
            self.force(f"node {leader} says that it leads, too")
        elif self._has_live_leader and leader != state.leader and not self._is_presumed:
            # Two nodes say that they lead. Tell the new one about our leader, and ask our leader whether it
            # still leads: it may have won here, but follow the new one itself.
            self._tell_leader(leader)
            state.send_message(state.leader, SRVID_LEADER, U32.pack(NOBODY))
        else:
            if leader != state.leader or self.in_progress:
                state.log(LogLevel.NOTICE, f"leader is node {leader}")
            self._end_round()
            self._follow(leader)

    def obey(self, leader: int) -> None:
        """Follow this leader, or none. A remote node takes no part in elections."""
        if leader not in (NOBODY, self._state.leader):
            self._state.log(LogLevel.NOTICE, f"leader is node {leader}")
        self._end_round()
        self._follow(leader)

    def _nobody_heard(self, source: int) -> None:
        """A node reports that it knows no leader: it has resigned, or is looking for one."""
        state = self._state
        if source == state.pnn:
            return
        if source == state.leader and not self.in_progress:
            state.log(LogLevel.NOTICE, f"leader {source} leads no more")
            self._forget_leader()
        elif self.in_progress:
            return
        elif self._has_live_leader:
            self._tell_leader(source)
            return
        elif self._goes_by_hearsay(source):
            return
        self._follow(NOBODY)
        self._begin_round()

    def _hearsay(self, source: int, leader: int) -> None:
        """Node `source` names its leader. A leader that is linked to this node would announce itself."""
        state = self._state
        if state.nodes[leader].is_connected:
            if source == state.leader and not self.in_progress:
                state.log(LogLevel.NOTICE, f"leader is node {leader}, says node {source}")
                self._follow(leader)
            return
        if state.is_leader and not self.in_progress:
            self.resign(f"node {source} follows leader {leader}, which this node cannot reach")
        self._say(f"this node cannot reach leader {leader}, which node {source} follows")
        self._end_round()
        self._follow(leader)
        self._teller = source
        self._silence_s = state.now_s + HEARSAY_S

    def _claim_heard(self, _source: int, data: bytes) -> None:
        try:
            theirs = ElectionMessage.unpack(data)
        except ProtocolError as reason:
            self._state.log(LogLevel.WARNING, f"ignored an invalid election message: {reason}")
            return
        state = self._state
        if theirs.pnn == state.pnn or state.peer(theirs.pnn) is None:
            return
        if state.own.is_remote or theirs.pnn in state.sites.remote:
            return
        if not self.in_progress:
            if self._has_live_leader and theirs.pnn != state.leader:
                self._tell_leader(theirs.pnn)
                return
            if self._goes_by_hearsay(theirs.pnn):
                return
            self._begin_round()
        self._claims[theirs.pnn] = theirs
        if theirs.pnn not in self._shown:
            self._shown.add(theirs.pnn)
            state.send_message(theirs.pnn, SRVID_ELECTION, self._claim().pack())
        self._judge()

    def link_up(self, pnn: int) -> None:
        """Tell a newly linked node at once about the leader, or send it our claim."""
        state = self._state
        if state.is_leader and not self.in_progress:
            self._tell_leader(pnn)
        elif self.in_progress and pnn not in self._shown:
            self._shown.add(pnn)
            state.send_message(pnn, SRVID_ELECTION, self._claim().pack())
        elif all(node.is_connected for node in state.main_others()):
            self._listen_for(SHORT_WAIT_S)

    def link_down(self, pnn: int) -> None:
        """If the leader's link broke, look for another leader at once, not only after `leader timeout`."""
        state = self._state
        self._claims.pop(pnn, None)
        if pnn == state.leader:
            self._forget_leader()
            if self.in_progress:
                self._judge()
            elif state.can_lead():
                self.force(f"leader {pnn} cannot be reached any more")
            elif not state.own.is_remote:
                # The old leader's silence ended this node's lease. It usually gets one without that leader
                # within moments, and can claim then.
                self._begin_round()
                state.send_message(BROADCAST_CONNECTED, SRVID_LEADER, U32.pack(NOBODY))
        elif self.in_progress:
            self._judge()

    # -- what this node does --------------------------------------------------------------------

    def force(self, reason: str) -> None:
        """Call an election. Does nothing while one is under way."""
        state = self._state
        if self.in_progress or state.own.is_remote:
            return
        self._say(f"election: {reason}")
        state.set_recmode(RecoveryMode.ACTIVE, "an election begins")
        self._begin_round()
        self._broadcast_s = None
        self._silence_s = None
        self._shown.update(node.pnn for node in state.main_others() if node.is_connected)
        state.send_message(BROADCAST_CONNECTED, SRVID_LEADER, U32.pack(NOBODY))
        state.send_message(BROADCAST_ALL, SRVID_ELECTION, self._claim().pack())
        self._judge()

    def settle(self) -> None:
        """Resign, claim or lead, if the facts that decide on it have changed."""
        state = self._state
        can_lead = state.can_lead()
        if can_lead and not self._could_lead:
            self._listen_for(SHORT_WAIT_S)
            if self._ends_s is not None:
                # This node can claim now, and the others wait for that since its last claim said NOT_NOW.
                self._shown.clear()
                self._show_claim()
                self._judge()
        self._could_lead = can_lead
        if not can_lead:
            if state.is_inactive:
                self._since = state.timeval(state.now_s)
            self.resign(
                state.lock.doubt or state.unfit or "it has no lease, is inactive, or is not allowed to lead"
            )
        elif not state.main_others():
            if not self._leads and not self._is_taking:
                state.leader = state.pnn
                self._take_lead()
        elif state.leader == NOBODY and not self.in_progress and self._silence_s is None:
            self._silence_s = state.now_s + state.config.leader_timeout_s
        state.is_electing = self.in_progress

    @property
    def deadline_s(self) -> float | None:
        """When to broadcast, to end an election, to replace a silent leader, or to try for the lock again."""
        return earliest(self._ends_s, self._silence_s, self._broadcast_s, self._take_again_s)

    def wake(self, now_s: float) -> None:
        """Broadcast, end an election, replace a silent leader, or try for the lock again."""
        if self._ends_s is not None and now_s >= self._ends_s:
            self._end()
        if self._take_again_s is not None and now_s >= self._take_again_s:
            self._take_again_s = None
            self._take_lead()
        if self._silence_s is not None and now_s >= self._silence_s:
            self._silence_s = None
            if not self.in_progress and not self._state.is_leader:
                self._forget_leader()
                if self._state.can_lead():
                    self.force("no leader was heard")
        if self._broadcast_s is not None and now_s >= self._broadcast_s:
            self._broadcast()

    def retake_lock(self) -> Promise[None]:
        """If this node leads without the cluster lock, try to take it: its holder may have died just now.

        Done when the attempt has ended, or at once if none is needed. In each recovery the other nodes check
        that the lock is held, and do not let the recovery end if it is free.
        """
        promise: Promise[None] = Promise()
        if not self._leads or not self._lock.is_needed or self._lock.is_held:
            promise.resolve(None)
            return promise

        def answered(outcome: LockOutcome, text: str) -> None:
            self._lock_answered(outcome, text)
            promise.resolve(None)

        self._take_again_s = None
        self._lock.take(answered)
        return promise

    def resign(self, reason: str) -> None:
        """Stop leading. Say so, and send a claim that loses to all others, so that they start an election."""
        state = self._state
        if self._is_taking or self._lock.is_trying or self._lock.is_held:
            self._stop_taking(reason)
        if not state.is_leader:
            return
        state.log(LogLevel.NOTICE, f"this node leads no more: {reason}")
        state.note("leader", state.pnn, f"leads no more: {reason}")
        self._forget_leader()
        self._end_round()
        self._broadcast_s = None
        self._silence_s = state.now_s + state.config.leader_timeout_s if state.main_others() else None
        self._send_worst_claim()

    # -- an election ----------------------------------------------------------------------------

    def _begin_round(self) -> None:
        self._teller = None
        self._claims.clear()
        self._shown.clear()
        self._ends_s = self._state.now_s + ELECTION_S

    def _end_round(self) -> None:
        self._ends_s = None
        self._claims.clear()
        if self._is_taking:
            self._stop_taking("another node leads")

    def _judge(self) -> None:
        """Find the best claim so far. If it is this node's, and all claims are known, end the election."""
        state = self._state
        if self._ends_s is None:
            return
        claims = [each for each in self._claims.values() if is_eligible(each)]
        if self._may_claim:
            claims.append(self._claim())
        leader = best(claims).pnn if claims else NOBODY
        state.leader = leader
        self._broadcast_s = None
        self._silence_s = None
        if leader != state.pnn:
            return
        self._show_claim()
        others = {node.pnn for node in state.main_others() if node.is_connected}
        if others <= {pnn for pnn, claim in self._claims.items() if claim.priority_time != NOT_NOW}:
            self._end()

    def _show_claim(self) -> None:
        """Send this node's claim to every linked node that has not received it."""
        state = self._state
        for node in state.main_others():
            if node.is_connected and node.pnn not in self._shown:
                self._shown.add(node.pnn)
                state.send_message(node.pnn, SRVID_ELECTION, self._claim().pack())

    def _end(self) -> None:
        state = self._state
        self._ends_s = None
        if state.is_leader:
            self._take_lead()
        elif state.leader == NOBODY and self._may_claim:
            self.force("no node claimed to lead")
        else:
            self._follow(state.leader)
            self._is_presumed = True
            if not self._lock.is_needed:
                # Without a cluster lock nothing delays the winner, so its broadcast has to come soon.
                self._silence_s = state.now_s + HEARSAY_S

    def _take_lead(self) -> None:
        """Lead. If there is a cluster lock, take it first."""
        if not self._lock.is_needed or self._lock.is_held:
            self._win()
            return
        self._is_taking = not self._leads
        self._lock.take(self._lock_answered)

    def _lock_answered(self, outcome: LockOutcome, text: str) -> None:
        state = self._state
        if not self._is_taking and not self._leads:
            return
        if outcome is LockOutcome.HELD:
            self._is_taking = False
            self._refusals = 0
            self._win()
            return
        wait_s = LOCK_WAITS_S[min(self._refusals, len(LOCK_WAITS_S) - 1)]
        self._refusals += 1
        self._take_again_s = state.now_s + wait_s
        if self._leads:
            return
        if outcome is not LockOutcome.CONTENDED and any(node.is_connected for node in state.main_others()):
            self._say(f"cannot lead without the cluster lock: {text or outcome.value}")
            self._yield()
        elif (
            state.quorum is not Quorum.MAJORITY or len(state.main_others()) < 2 or not state.agreement.number
        ):
            # Nodes that have never agreed on a quorum cannot know whether the lock holder uses the same one.
            self._say(f"cannot lead without the cluster lock: {text or outcome.value}")
        elif self._refusals > LOCK_REFUSALS:
            # The majority is on this side, so the node that holds the lock is paused or cut off.
            self._say(
                "leads without the cluster lock, which is held elsewhere: the majority is on this side; "
                "this node keeps trying to take it"
            )
            self._is_taking = False
            self._win()

    def _yield(self) -> None:
        """Let another node win the election: it may be able to take the lock."""
        state = self._state
        self._yields_until_s = state.now_s + YIELD_S
        self._end_round()
        self._follow(NOBODY)
        self._silence_s = self._yields_until_s
        self._send_worst_claim()

    def _stop_taking(self, reason: str) -> None:
        self._is_taking = False
        self._take_again_s = None
        self._refusals = 0
        self._lock.drop(reason)

    def _win(self) -> None:
        state = self._state
        self._ends_s = None
        self._silence_s = None
        is_new = not self._leads
        state.leader = state.pnn
        self._broadcast()
        if is_new:
            self._said = ""
            state.log(LogLevel.NOTICE, "this node leads")
            state.note("leader", state.pnn, "leads")
            state.want_recovery(f"node {state.pnn} has become the leader")

    # -- in detail ------------------------------------------------------------------------------

    @property
    def _leads(self) -> bool:
        return self._state.is_leader and self._broadcast_s is not None

    @property
    def _has_live_leader(self) -> bool:
        state = self._state
        if state.leader == NOBODY or self.in_progress:
            return False
        if state.is_leader:
            return True
        return state.nodes[state.leader].is_connected and state.hearing.peers.get(state.leader) not in DEAD

    def _follow(self, leader: int) -> None:
        state = self._state
        if leader not in (NOBODY, state.pnn):
            # If this node led until this election, it may still hold the lock, which the new leader needs.
            self._lock.drop(f"node {leader} leads")
        state.leader = leader
        self._is_presumed = False
        self._teller = None
        self._broadcast_s = None
        self._silence_s = state.now_s + state.config.leader_timeout_s

    def _goes_by_hearsay(self, source: int) -> bool:
        """True if this node should ignore an election that node `source` calls.

        That is so while this node cannot reach its leader, and knows it only through another node: `_teller`.
        """
        state = self._state
        if self._teller is None or state.leader == NOBODY or state.nodes[state.leader].is_connected:
            return False
        return source != self._teller and state.nodes[self._teller].is_connected

    def _forget_leader(self) -> None:
        self._state.leader = NOBODY
        self._teller = None
        # Nodes that the old leader left out may take part under the next one.
        self._state.membership.exclude((), self._state.now_s)

    def _listen_for(self, seconds: float) -> None:
        """If no leader is known, call an election after this time at the latest."""
        if self._silence_s is not None and self._state.leader == NOBODY:
            self._silence_s = min(self._silence_s, self._state.now_s + seconds)

    def _tell_leader(self, pnn: int) -> None:
        state = self._state
        if state.is_leader or not state.lease.suspended:
            # A suspended node names no leader: it may be the only one that still follows that leader.
            state.send_message(pnn, SRVID_LEADER, U32.pack(state.leader))

    def _broadcast(self) -> None:
        state = self._state
        state.send_message(BROADCAST_CONNECTED, SRVID_LEADER, U32.pack(state.pnn))
        self._broadcast_s = state.now_s + BROADCAST_INTERVAL_S

    def _send_worst_claim(self) -> None:
        """Say that there is no leader, and that this node will not lead. The other nodes then send claims."""
        state = self._state
        claim = ElectionMessage(0, NEVER, state.pnn, int(state.own.flags))
        state.send_message(BROADCAST_CONNECTED, SRVID_LEADER, U32.pack(NOBODY))
        state.send_message(BROADCAST_ALL, SRVID_ELECTION, claim.pack())

    @property
    def _may_claim(self) -> bool:
        return self._state.can_lead() and self._state.now_s >= self._yields_until_s

    def _claim(self) -> ElectionMessage:
        state = self._state
        is_fit = not (state.is_inactive or state.lock.doubt or state.unfit)
        may_soon = is_fit and bool(state.capabilities & Capability.RECMASTER)
        if self._may_claim:
            since = self._since
        else:
            since = NOT_NOW if may_soon and not state.lease.is_held else NEVER
        return ElectionMessage(len(state.connected()), since, state.pnn, int(state.own.flags))

    def _say(self, text: str) -> None:
        """Log a text, unless it is the same as last time."""
        if text != self._said:
            self._said = text
            self._state.log(LogLevel.NOTICE, text)


def is_eligible(claim: ElectionMessage) -> bool:
    """Whether the node that sent this claim may lead."""
    return not claim.node_flags & NodeFlag.INACTIVE and claim.priority_time not in (NEVER, NOT_NOW)


def best(claims: list[ElectionMessage]) -> ElectionMessage:
    """The winner among eligible claims: the earliest priority time, and among equal ones the highest pnn."""
    return min(claims, key=lambda claim: (claim.priority_time, -claim.pnn))
