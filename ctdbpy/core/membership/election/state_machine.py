# SPDX-License-Identifier: GPL-3.0-or-later
"""Elections: the state machine that changes this node's role.

The messages are upstream's. A leader announces itself each second. An announcement of no leader calls an
election, in which each node sends a claim. All nodes rank claims in the same way. Our nodes add terms, which
they send in their profiles.

Each role has one timer, and only `_enter` changes the role.

Source: docs/internals/membership.md; docs/reference 7.11.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.membership.election.cluster_lock import ClusterLock
from ctdbpy.core.model.policies import NO_MAJORITY
from ctdbpy.core.model.roles import ROLE_TRANSITIONS, Leadership, Role, Term
from ctdbpy.core.state import NOBODY, State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import BROADCAST_CONNECTED, NodeFlag, RecoveryMode
from ctdbpy.wire.srvids import SRVID_ELECTION, SRVID_LEADER
from ctdbpy.wire.structures import ElectionMessage, Timeval

#: How long an election waits for missing claims. Upstream's nodes do not send a claim that would lose.
ELECTION_S: Final = 0.25
ANNOUNCE_INTERVAL_S: Final = 1.0
#: A node that starts listens for a leader this long before it calls an election.
FIRST_WAIT_S: Final = 1.5
#: A node that has just become able to lead, or is linked to all others, listens this long: a leader tells it
#: at once.
SHORT_WAIT_S: Final = 0.2
#: How long a node accepts a leader without an announcement from that leader.
UNCONFIRMED_LEADER_S: Final = 1.0
#: How long a winner waits for an answer of a cluster lock that it can do without. An error should come first.
OPTIONAL_LOCK_S: Final = 0.75
BLOCKED_LOCK_S: Final = 0.05

#: A claim has no field for "I cannot lead". Such a node sends a priority time that loses to any other.
NEVER: Final = Timeval(0x7FFFFFFF, 0)
#: The same for a node that only lacks its leases. The election waits for its next claim.
NOT_NOW: Final = Timeval(0x7FFFFFFE, 0)

_LOCKING_ROLES: Final = (Role.ACQUIRING_LOCK, Role.LEADER)
_LEADERLESS_ROLES: Final = (Role.LEADERLESS, Role.ELECTING, Role.ACQUIRING_LOCK)


class Election:
    """This node's part in elections. It keeps `state.leadership`.

    send_profile: sends this node's profile to the nodes that lack it. They need the term in it before they
    receive an announcement.
    """

    def __init__(self, state: State, lock: ClusterLock, send_profile: Callable[[], None]) -> None:
        self._state = state
        self._lock = lock
        self._send_profile = send_profile
        #: When the current role's timer expires.
        self.deadline_s: float | None = None
        #: The priority time: the node that has been eligible to lead for longest wins.
        self._eligible_since = Timeval(0, 0)
        #: By pnn, this node included: the claims of the election in progress.
        self._claims: dict[int, ElectionMessage] = {}
        self._highest_term_number = 0
        #: What `reconcile` saw last.
        self._could_lead = False
        self._was_stale = False
        self._lock_failed = False
        #: Lines that were logged since this node last had a leader.
        self._logged: set[str] = set()

    def begin(self) -> None:
        """Listen for a leader."""
        state = self._state
        self._eligible_since = state.timeval(state.now_s)
        state.listen(SRVID_LEADER, self._on_announcement)
        state.listen(SRVID_ELECTION, self._on_claim)
        self._could_lead = state.can_lead()
        self._enter(Role.LEADERLESS, FIRST_WAIT_S)

    # -- inputs ---------------------------------------------------------------------------------

    def _on_announcement(self, source: int, data: bytes) -> None:
        state = self._state
        try:
            leader = U32.unpack(data)
        except ProtocolError as reason:
            state.log(LogLevel.WARNING, f"ignored an invalid leader broadcast: {reason}")
            return
        if not self._is_voter(source):
            if state.is_following and source == state.leader and leader == NOBODY:
                # It has heard that another site was promoted, and has stopped serving.
                self._call_election(f"leader {source} is at a remote site now")
            return
        if not state.policy.is_voter:
            if source == leader:
                self.follow(source)
            elif source == state.leader:
                self._enter(Role.LEADERLESS, state.config.leader_timeout_s)
        elif leader == NOBODY:
            if self._role in (Role.ELECTING, Role.ACQUIRING_LOCK):
                # The caller has dropped any claim that came while it still had a leader.
                self._send_claim([source])
            else:
                self._join_election(source)
        elif leader == source:
            self._on_direct_announcement(leader)
        elif self._is_voter(leader):
            self._on_indirect_announcement(source, leader)

    def _on_direct_announcement(self, leader: int) -> None:
        """A node says that it leads. It replaces a live leader only if its term is later."""
        state, former = self._state, self._state.leader
        if leader == former or not self._has_live_leader or self._role is Role.AWAITING_WINNER:
            self.follow(leader)
            return
        ours, theirs = state.leadership.term, self._term_of(leader)
        if ours is not None and theirs is not None:
            if not theirs.is_later_than(ours):
                self._send_leader(leader)
                return
            state.set_recmode(RecoveryMode.ACTIVE, f"node {leader} leads in a later term than node {former}")
            self.follow(leader)
            self._send_leader(BROADCAST_CONNECTED if former == state.pnn else former)
        elif self._role is Role.LEADER:
            # One of the two has no term, so only an election can decide.
            self._call_election(f"node {leader} says that it leads, too")
        else:
            # Ask our leader whether it still leads: it may follow the other one by now.
            self._send_leader(leader)
            state.send_message(former, SRVID_LEADER, U32.pack(NOBODY))

    def _on_indirect_announcement(self, source: int, leader: int) -> None:
        """Node `source` names its leader. If that leader is linked to this node, it announces itself."""
        state = self._state
        if leader in state.linked:
            if source == state.leader:
                self._enter(Role.AWAITING_WINNER, UNCONFIRMED_LEADER_S, leader)
            return
        ours, theirs = state.leadership.term, self._term_of(source)
        is_outdated = ours is not None and theirs is not None and ours.is_later_than(theirs)
        if self._has_live_leader and is_outdated and source != state.leader:
            return
        text = f"cannot reach leader {leader}, which node {source} follows"
        self._log_once(f"this node {text}")
        if self._role is Role.LEADER:
            self._announce_no_leader(f"it {text}")
        self._enter(Role.CUT_OFF, UNCONFIRMED_LEADER_S, leader, informant=source)

    def _on_claim(self, source: int, data: bytes) -> None:
        try:
            claim = ElectionMessage.unpack(data)
        except ProtocolError as reason:
            self._state.log(LogLevel.WARNING, f"ignored an invalid election message: {reason}")
            return
        if not self._state.policy.is_voter or not self._is_voter(claim.pnn):
            return
        if self._role not in (Role.ELECTING, Role.ACQUIRING_LOCK):
            self._join_election(claim.pnn)
        if self._role is Role.ELECTING:
            self._claims[claim.pnn] = claim

    def link_up(self, pnn: int) -> None:
        """Tell a newly linked node at once that this node leads, or send it the claim."""
        if self._role is Role.LEADER:
            self._send_leader(pnn)
        elif self._role in (Role.ELECTING, Role.ACQUIRING_LOCK):
            self._send_claim([pnn])
        elif all(node.is_connected for node in self._state.main_others()):
            self._shorten_timeout()

    def link_down(self, pnn: int) -> None:
        """If the leader's link broke, call an election at once, not only after `leader timeout`."""
        self._claims.pop(pnn, None)
        if pnn == self._state.leader:
            self._call_election(f"leader {pnn} cannot be reached any more")

    def wake(self, now_s: float) -> None:
        """The current role's timer has expired."""
        state = self._state
        match self._role:
            case Role.ELECTING:
                self._end_election()
            case Role.ACQUIRING_LOCK:
                self.deadline_s = None
            case Role.LEADER:
                self._announce()
            case Role.AWAITING_WINNER if state.cluster_lock and state.can_lead():
                # The winner's file system may hang or fail. The lock decides between the two, as with ctdbd.
                self._enter(Role.ACQUIRING_LOCK, OPTIONAL_LOCK_S)
            case Role.LEADERLESS | Role.AWAITING_WINNER | Role.FOLLOWER | Role.CUT_OFF:
                self._enter(Role.LEADERLESS, state.config.leader_timeout_s)
                if state.can_lead():
                    self._call_election("no leader has announced itself")

    def reconcile(self) -> None:
        """Make the transitions that follow from changed facts."""
        state = self._state
        obstacle = state.obstacle_to_leading()
        lock_fails_now, self._lock_failed = (
            state.lock.is_failing and not self._lock_failed,
            state.lock.is_failing,
        )
        if state.is_inactive or lock_fails_now:
            # Any node that has been eligible for longer wins the next election.
            self._eligible_since = state.timeval(state.now_s)
        if not obstacle and not self._could_lead:
            self._shorten_timeout()
        self._could_lead = not obstacle
        has_stopped_waiting, self._was_stale = self._was_stale and not obstacle, bool(state.stale_reason)

        lacks_lock = self._lock.is_lost or (state.policy.needs_lock and not self._lock.is_held)
        if self._role is Role.LEADER and lacks_lock:
            self.step_down((obstacle or codes.LOCK_LOST(why=self._lock.release_reason)).text)
        elif self._role in _LOCKING_ROLES and obstacle:
            self.step_down(obstacle.text)
        elif self._role is Role.ACQUIRING_LOCK and lock_fails_now and state.linked:
            self.step_down("it cannot take the cluster lock")
        elif self._role is Role.LEADERLESS and not obstacle and not state.main_others():
            self._begin_election()
        elif self._role is Role.LEADERLESS and has_stopped_waiting:
            self._call_election("the wait for newer databases has ended")

        if self._role is Role.ELECTING:
            if self._claims[state.pnn].priority_time != self._priority_time():
                self._send_claim()
            answered = {pnn for pnn, claim in self._claims.items() if claim.priority_time != NOT_NOW}
            if self._winner() == state.pnn and answered.issuperset(self._linked_voters()):
                self._end_election()
        if self._role is Role.ACQUIRING_LOCK and (self._lock.is_held or self._may_lead_without_lock):
            self._become_leader()

    # -- transitions ----------------------------------------------------------------------------

    def follow(self, leader: int) -> None:
        """Follow a node that has shown that it leads."""
        state = self._state
        if self._role is Role.LEADER:
            self._log_step_down(f"node {leader} leads")
        if (self._role, state.leader) != (Role.FOLLOWER, leader):
            state.log(LogLevel.NOTICE, f"leader is node {leader}")
        state.membership.note_leader(leader)
        term = self._term_of(leader)
        timeout_s = state.config.leader_timeout_s + state.link_allowance_s
        self._enter(Role.FOLLOWER, timeout_s, leader, term if _is_term_of(term, leader) else None)

    def step_down(self, reason: str) -> None:
        """Stop leading, or trying to, and call an election. Does nothing in other roles."""
        if self._role in _LOCKING_ROLES:
            self._announce_no_leader(reason)
            self._begin_election()

    def _call_election(self, reason: str) -> None:
        state = self._state
        if state.policy.is_voter:
            self._log_once(f"election: {reason}")
            state.set_recmode(RecoveryMode.ACTIVE, "an election begins")
            self._announce_no_leader(reason)
        self._begin_election()

    def _join_election(self, caller: int) -> None:
        """Another node has called an election. A node with a live leader names that leader instead."""
        state = self._state
        informant = state.leadership.informant
        if caller == state.leader:
            state.log(LogLevel.NOTICE, f"leader {caller} leads no more")
        elif self._has_live_leader:
            self._send_leader(caller)
            return
        elif informant != caller and informant in state.linked:
            # As far as this node knows, its informant still has a live leader.
            return
        self._begin_election()

    def _begin_election(self) -> None:
        if not self._state.policy.is_voter:
            self._enter(Role.LEADERLESS, self._state.config.leader_timeout_s)
            return
        self._enter(Role.ELECTING, ELECTION_S)
        self._send_claim()

    def _end_election(self) -> None:
        state, winner = self._state, self._winner()
        # A node with a live leader sends no claim. So a node cannot depose a leader that a majority follows.
        # Nodes without a profile may run ctdbd, which keeps a losing claim to itself.
        voters = self._claims.keys() | (state.linked - state.profiles.keys())
        if state.quorum_config.rule.voters.isdisjoint(self._linked_voters()):
            voters = set(state.arbiter.with_vote(voters))
        if winner not in (NOBODY, state.pnn):
            self._enter(Role.AWAITING_WINNER, UNCONFIRMED_LEADER_S, winner)
        elif winner == state.pnn and state.can_lead() and state.policy.is_elected_by(voters):
            # The file system answers only after a leader has had the lost node released.
            is_blocked = state.config.has_storage_driver and state.unreachable_contender() is not None
            self._enter(Role.ACQUIRING_LOCK, BLOCKED_LOCK_S if is_blocked else OPTIONAL_LOCK_S)
        else:
            self._enter(Role.LEADERLESS, SHORT_WAIT_S if state.can_lead() else state.config.leader_timeout_s)

    def _become_leader(self) -> None:
        state = self._state
        known = filter(None, map(self._term_of, state.linked))
        number = 1 + max(self._highest_term_number, *(term.number for term in known), 0)
        term = Term(number, self._eligible_since.sec * 1_000_000 + self._eligible_since.usec, state.pnn)
        self._enter(Role.LEADER, None, state.pnn, term)
        self._announce()
        state.log(LogLevel.NOTICE, f"this node leads, in term {number}")
        if state.cluster_lock and not self._lock.is_held:
            text = (
                "leads without the cluster lock, because a majority decides; it keeps trying to take the lock"
            )
            state.log(LogLevel.NOTICE, f"this node {text}")
        state.record_event("leader", state.pnn, "leads")
        state.request_recovery(f"node {state.pnn} has become the leader")

    def _enter(
        self,
        role: Role,
        timeout_s: float | None,
        leader: int = NOBODY,
        term: Term | None = None,
        informant: int | None = None,
    ) -> None:
        """Change the role, and start its timer."""
        state = self._state
        assert role in ROLE_TRANSITIONS[self._role], f"{self._role} cannot become {role}"
        if role in (Role.LEADER, Role.FOLLOWER):
            self._logged.clear()
            self._highest_term_number = max(self._highest_term_number, term.number if term else 0)
        else:
            term = state.leadership.term
        if leader != state.leader:
            # Nodes that the last leader left out may take part under the next one.
            state.membership.exclude((), state.now_s)
        state.set_leadership(Leadership(role, leader, term, informant))
        self.deadline_s = None if timeout_s is None else state.now_s + timeout_s
        self._claims.clear()
        if role not in _LOCKING_ROLES:
            self._lock.release("this node does not lead")
        elif state.cluster_lock:
            self._lock.acquire()

    def validate(self) -> None:
        """Assert the relations between the role and all other facts."""
        state, leadership = self._state, self._state.leadership
        role = leadership.role
        assert (state.leader == NOBODY) is (role in _LEADERLESS_ROLES), leadership
        assert state.is_leader is (role is Role.LEADER), leadership
        assert (leadership.informant is not None) is (role is Role.CUT_OFF), leadership
        assert (state.pnn in self._claims) is (role is Role.ELECTING), leadership
        assert self.deadline_s is not None or role is Role.ACQUIRING_LOCK, leadership
        assert self._lock.is_wanted is (role in _LOCKING_ROLES and bool(state.cluster_lock)), leadership
        assert role not in _LOCKING_ROLES or state.can_lead(), state.obstacle_to_leading()
        if role is Role.LEADER:
            assert self._lock.is_held or not state.policy.needs_lock
            assert _is_term_of(leadership.term, state.pnn), leadership

    # -- messages -------------------------------------------------------------------------------

    def _announce(self) -> None:
        self._send_leader(BROADCAST_CONNECTED)
        self.deadline_s = self._state.now_s + ANNOUNCE_INTERVAL_S

    def _announce_no_leader(self, reason: str) -> None:
        """Tell all nodes that this one knows no leader. That calls an election."""
        if self._role is Role.LEADER:
            self._log_step_down(reason)
        self._state.send_message(BROADCAST_CONNECTED, SRVID_LEADER, U32.pack(NOBODY))

    def _send_leader(self, destination: int) -> None:
        state = self._state
        # A suspended node names no leader: it may be the only one that still follows that leader.
        if state.is_leader or not state.lease.suspended:
            self._send_profile()
            state.send_message(destination, SRVID_LEADER, U32.pack(state.leader))

    def _send_claim(self, destinations: Iterable[int] | None = None) -> None:
        """Send this node's claim: to these nodes as it was, or a new one to all."""
        state = self._state
        claim = self._claims.get(state.pnn)
        if claim is None or destinations is None:
            since, flags = self._priority_time(), int(state.own.flags)
            claim = ElectionMessage(len(state.connected()), since, state.pnn, flags)
        if self._role is Role.ELECTING:
            self._claims[state.pnn] = claim
        for pnn in self._linked_voters() if destinations is None else destinations:
            state.send_message(pnn, SRVID_ELECTION, claim.pack())

    # -- facts ----------------------------------------------------------------------------------

    @property
    def _role(self) -> Role:
        return self._state.leadership.role

    @property
    def _has_live_leader(self) -> bool:
        """True if this node leads, or has a link to its leader or to the winner that it awaits."""
        return self._state.is_leader or self._state.leader in self._state.linked

    @property
    def _may_lead_without_lock(self) -> bool:
        """True if there is no lock, or a majority decides and the lock hangs or is held elsewhere.

        Not if the lock fails: as for ctdbd, that means that this node has no cluster file system.
        """
        state = self._state
        has_waited = self.deadline_s is None or self._lock.is_refused
        return not state.cluster_lock or (
            has_waited and not state.policy.needs_lock and not state.lock.is_failing
        )

    def _shorten_timeout(self) -> None:
        """If no leader is known, call an election soon."""
        if self._role is Role.LEADERLESS:
            self.deadline_s = earliest(self.deadline_s, self._state.now_s + SHORT_WAIT_S)

    def _is_voter(self, pnn: int) -> bool:
        """True for the other nodes of the main site."""
        return any(node.pnn == pnn for node in self._state.main_others())

    def _linked_voters(self) -> list[int]:
        return [node.pnn for node in self._state.main_others() if node.is_connected]

    def _term_of(self, pnn: int) -> Term | None:
        """The term of the last leader that this node was, or followed."""
        profile = self._state.profiles.get(pnn)
        return Term.parse(profile.get("term")) if profile is not None else None

    def _priority_time(self) -> Timeval:
        obstacle = self._state.obstacle_to_leading()
        return self._eligible_since if not obstacle else NOT_NOW if obstacle == NO_MAJORITY else NEVER

    def _winner(self) -> int:
        """The node with the best claim so far, NOBODY if no node may lead."""
        claims = [claim for claim in self._claims.values() if is_eligible(claim)]
        return best_claim(claims).pnn if claims else NOBODY

    def _log_step_down(self, reason: str) -> None:
        self._state.log(LogLevel.NOTICE, f"this node leads no more: {reason}")
        self._state.record_event("leader", self._state.pnn, f"leads no more: {reason}")

    def _log_once(self, text: str) -> None:
        if text not in self._logged:
            self._logged.add(text)
            self._state.log(LogLevel.NOTICE, text)


def is_eligible(claim: ElectionMessage) -> bool:
    """Whether the node that sent this claim may lead."""
    return not claim.node_flags & NodeFlag.INACTIVE and claim.priority_time not in (NEVER, NOT_NOW)


def best_claim(claims: list[ElectionMessage]) -> ElectionMessage:
    """The winner among eligible claims: the earliest priority time, and among equal ones the highest pnn."""
    return min(claims, key=lambda claim: (claim.priority_time, -claim.pnn))


def _is_term_of(term: Term | None, leader: int) -> bool:
    return term is not None and term.leader == leader
