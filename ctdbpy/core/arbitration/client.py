# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's side of the arbiter: when it asks for the vote, and what it has the arbiter record.

While both nodes serve, neither has the vote, and nothing depends on the arbiter. A node asks as soon as it
may have to go on without the other one. The vote then counts like that node's lease.

Source: docs/decisions/034.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import AskArbiter, LogLevel
from ctdbpy.core.inputs import ArbiterAnswered, PeerState
from ctdbpy.core.model.facts import ArbiterFacts
from ctdbpy.core.model.policies import NO_MAJORITY
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.wire.arbiter import ReplyFlag, RequestFlag, VoteReply, VoteRequest
from ctdbpy.wire.constants import INVALID_GENERATION, NodeFlag

#: How often a node sends a request, and how often while it waits for an answer that it needs.
POLL_S: Final = 1.0
RETRY_S: Final = 0.2
#: A vote is renewed at least so many times while it lasts.
RENEWALS: Final = 5
#: A new term is confirmed in a later turn of the daemon's loop, which first checks the lease.
NEXT_TURN_S: Final = 0.02
#: A node that serves no clients lets the other one ask first for this long.
HEAD_START_S: Final = 1.0
#: Without a reply for this time, the arbiter counts as unreachable.
UNREACHABLE_S: Final = 5.0

_OUT_OF_SERVICE: Final = NodeFlag.UNHEALTHY | NodeFlag.PERMANENTLY_DISABLED
_RECORD_FLAGS: Final = ReplyFlag.GRANTED | ReplyFlag.RECORDING


@dataclass(frozen=True, slots=True)
class _Request:
    """A request that has no reply yet. alone_in: the generation that it calls this node's own, if any."""

    vote_until_s: float
    alone_in: int | None


class ArbiterClient:
    """Keeps `state.arbiter`. is_stale: whether the other node may have commits that this one lacks."""

    def __init__(self, state: State, runner: Runner, is_stale: Callable[[], bool]) -> None:
        self._state = state
        self._runner = runner
        self._is_stale = is_stale
        #: The arbiter and the other node. None if this node has no arbiter.
        self._target: tuple[str, int] | None = None
        self._session = self._sequence = self._ticket = 0
        self._requests: dict[int, _Request] = {}
        self._flags = RequestFlag(0)
        self._send_s: float | None = None
        self._replied_s = 0.0
        self._error = ""
        #: The arbiter's last term, and the last one in which this node has served with the other node.
        self._term = self._paired_term = 0
        self._was_paired = False
        #: The generation for which the arbiter has recorded that this node is alone.
        self._alone_in = INVALID_GENERATION
        #: A generation whose recovery has lost its quorum. The other node may have served alone since.
        self._abandoned = INVALID_GENERATION
        #: From when this node asks for the vote. None while it needs none.
        self._asks_from_s: float | None = None
        self._reply: Promise[None] = Promise()

    def reconcile(self) -> None:
        """Ask for the vote or give it back, as soon as the facts call for it."""
        state = self._state
        if self._target is None and not state.quorum_config.arbiter:
            return
        self._retarget()
        if self._target is None:
            return
        has_quorum = state.arbiter.has_vote or self._peer in state.linked
        if state.is_recovering and not (state.is_leader and has_quorum):
            self._abandoned = state.generation
        state.arbiter.unrecorded = self._peer if self._is_unrecorded else None
        is_paired = self._is_paired
        if is_paired and not self._was_paired and self._paired_term != self._term:
            self._send_s = state.now_s
        self._was_paired = is_paired
        if not self._needs_vote:
            self._asks_from_s = None
        elif self._asks_from_s is None or self._asks_from_s > state.now_s:
            self._asks_from_s = earliest(self._asks_from_s, state.now_s + self._head_start_s)
        if self._request_flags() & ~RequestFlag.HOLDS != self._flags & ~RequestFlag.HOLDS or (
            self._send_s is not None and self._send_s <= state.now_s
        ):
            self._send()

    async def record_alone(self) -> str:
        """Wait until the arbiter knows that the new map omits the other node. Returns why it does not, or "".

        A node that is stopped or banned, but connected, learns that by itself. Only commits wait for that.
        """
        state = self._state
        while self._target is not None and self._is_unrecorded:
            peer = state.peer(self._peer)
            if peer is not None and peer.is_connected:
                return f"node {peer.pnn} has returned" if peer.is_active else ""
            if not state.arbiter.has_vote:
                return "the arbiter's vote has ended"
            self._reply = Promise()
            await self._runner.with_timeout(self._reply, RETRY_S, None)
        return ""

    def on_answer(self, answer: ArbiterAnswered) -> None:
        """A reply has arrived, or a request could not be sent."""
        state, reply = self._state, answer.reply
        if reply is None:
            self._error = answer.error
            return
        request = self._requests.get(reply.sequence) if reply.session == self._session else None
        if request is None or state.now_s >= request.vote_until_s + UNREACHABLE_S:
            return
        self._requests = {number: each for number, each in self._requests.items() if number > reply.sequence}
        state.arbiter.is_unwritable = bool(reply.flags & ReplyFlag.UNWRITABLE)
        state.arbiter.is_slow = bool(reply.flags & ReplyFlag.SLOW)
        if reply.flags & ReplyFlag.ACCEPTED:
            self._apply(reply, request)
        elif reply.ticket != self._ticket:
            self._ticket, self._send_s = reply.ticket, state.now_s
        self._reply.resolve(None)

    def on_paused(self, seconds: float) -> None:
        """After a long pause, the core's clock may not show that the vote has ended."""
        if seconds >= self._state.heartbeat_timeout_s:
            self._drop_vote("this host was paused")

    @property
    def deadline_s(self) -> float | None:
        """When a request is due, or the vote ends."""
        if self._target is None:
            return None
        asks_from_s = None if self._flags & RequestFlag.WANTS else self._asks_from_s
        return earliest(self._send_s, self._state.arbiter.vote_until_s or None, asks_from_s)

    def wake(self, now_s: float) -> None:
        """End a vote that was not renewed, and report a silent arbiter. `reconcile` sends what is due."""
        facts = self._state.arbiter
        if facts.has_vote and now_s >= facts.vote_until_s:
            self._end_vote("it was not renewed in time")
        if now_s - self._replied_s >= UNREACHABLE_S:
            facts.reachable_since_s = None
            self._warn(codes.ARBITER_UNREACHABLE(address=self._address, error=self._error or "no reply"))

    def validate(self) -> None:
        """Assert that only a node with an arbiter has a vote, and none that has ended."""
        state = self._state
        assert not state.arbiter.has_vote or (self._target and state.now_s < state.arbiter.vote_until_s)

    # -- requests and replies ---------------------------------------------------------------------

    def _retarget(self) -> None:
        state, config = self._state, self._state.quorum_config
        others = config.rule.voters - {state.pnn}
        target = (config.arbiter, min(others)) if config.arbiter and len(others) == 1 else None
        if target != self._target:
            self._drop_vote("the quorum has changed")
            self._target, state.arbiter = target, ArbiterFacts()
            self._warn(None)
            self._session, self._replied_s, self._send_s = state.wall_us, state.now_s, state.now_s
            self._term = self._paired_term = 0

    def _send(self) -> None:
        state, flags = self._state, self._request_flags()
        assert self._target is not None
        if not flags & RequestFlag.WANTS:
            # This request gives the vote back, so no reply to an earlier one may bring it again.
            if self._flags & RequestFlag.WANTS or state.arbiter.has_vote:
                self._drop_vote("")
            flags = RequestFlag(0)
        if self._is_paired:
            self._paired_term = self._term
        interval_ms = state.tunables.heartbeat_interval
        lease_ms = interval_ms * state.tunables.heartbeat_limit
        self._flags, self._sequence = flags, self._sequence + 1
        self._requests = {
            number: each
            for number, each in self._requests.items()
            if state.now_s < each.vote_until_s + UNREACHABLE_S
        }
        # As between nodes, the holder counts from its request, and one interval less than the grantor.
        alone_in = state.generation if flags & RequestFlag.ALONE else None
        self._requests[self._sequence] = _Request(state.now_s + (lease_ms - interval_ms) / 1000, alone_in)
        is_waiting = flags & RequestFlag.ALONE or (
            flags and not flags & (RequestFlag.HOLDS | RequestFlag.YIELDS)
        )
        wait_s = min(RETRY_S if is_waiting else POLL_S, lease_ms / 1000 / RENEWALS if flags else POLL_S)
        self._send_s = state.now_s + wait_s
        request = VoteRequest(
            self._session,
            self._sequence,
            self._ticket,
            self._paired_term,
            state.quorum_config.version,
            state.pnn,
            self._target[1],
            lease_ms,
            flags,
            alone_in or 0,
        )
        state.emit(AskArbiter(self._address, request))

    def _apply(self, reply: VoteReply, request: _Request) -> None:
        state, facts = self._state, self._state.arbiter
        self._replied_s, self._error = state.now_s, ""
        if facts.reachable_since_s is None:
            facts.reachable_since_s = state.now_s
        facts.release = reply.release_text
        facts.is_member = bool(reply.flags & ReplyFlag.MEMBER)
        facts.is_enrolled = bool(reply.flags & ReplyFlag.ENROLLED)
        if state.now_s < request.vote_until_s:
            # A later reply may tell of a term that began after this node's lease had ended.
            if reply.term != self._term and self._is_paired:
                self._send_s = earliest(self._send_s, state.now_s + NEXT_TURN_S)
            self._term = reply.term
        if reply.flags & ReplyFlag.GRANTED and state.now_s < request.vote_until_s:
            self._take_vote(request)
        if request.alone_in is not None and reply.flags & _RECORD_FLAGS == ReplyFlag.GRANTED:
            # The record stays true, however late the reply is.
            self._alone_in = request.alone_in
        if reply.flags & ReplyFlag.PEER_MEMBER or (facts.is_enrolled and not facts.is_member):
            # If this node is alone, the arbiter has returned with an older disk.
            self._alone_in = INVALID_GENERATION
        is_new = state.now_s - facts.reachable_since_s < UNREACHABLE_S
        self._warn(None if facts.is_enrolled or is_new else codes.ARBITER_NOT_ENROLLED(address=self._address))

    def _take_vote(self, request: _Request) -> None:
        state, facts = self._state, self._state.arbiter
        if not facts.has_vote:
            facts.vote_since_s = state.now_s
            state.log(LogLevel.NOTICE, "this node has the arbiter's vote")
            state.record_event("quorum", state.pnn, "has the arbiter's vote")
        facts.vote_until_s = max(facts.vote_until_s, request.vote_until_s)

    def _drop_vote(self, why: str) -> None:
        self._requests.clear()
        self._end_vote(why)

    def _end_vote(self, why: str) -> None:
        state = self._state
        if state.arbiter.has_vote:
            state.arbiter.vote_until_s = 0.0
            text = f"has lost the arbiter's vote: {why}" if why else "has given the arbiter's vote back"
            state.log(LogLevel.WARNING if why else LogLevel.NOTICE, f"this node {text}")
            state.record_event("quorum", state.pnn, text)

    def _warn(self, condition: Condition | None) -> None:
        if self._state.arbiter.is_unwritable and self._target:
            condition = codes.ARBITER_UNWRITABLE(address=self._address)
        elif self._state.arbiter.is_slow and self._target and condition is None:
            condition = codes.ARBITER_SLOW(address=self._address)
        self._state.set_warning("arbiter", condition)

    # -- facts ------------------------------------------------------------------------------------

    def _request_flags(self) -> RequestFlag:
        state = self._state
        if self._asks_from_s is None or state.now_s < self._asks_from_s:
            return RequestFlag(0)
        cannot_serve = state.is_recovering and (
            (state.lock.is_failing and not state.is_leader) or self._is_stale()
        )
        return (
            RequestFlag.WANTS
            | RequestFlag.HOLDS * state.arbiter.has_vote
            | RequestFlag.YIELDS * (cannot_serve and not self._is_alone)
            | RequestFlag.ALONE * self._is_unrecorded
        )

    @property
    def _address(self) -> str:
        return self._target[0] if self._target else ""

    @property
    def _peer(self) -> int:
        assert self._target is not None
        return self._target[1]

    @property
    def _needs_vote(self) -> bool:
        """True if this node may have to lead alone. It keeps a vote until both nodes serve again."""
        state, peer = self._state, self._state.peer(self._peer)
        if state.obstacle_to_leading() not in (None, NO_MAJORITY):
            return False
        is_doubtful = (
            peer is None or not peer.is_active or self._peer in (*state.leaving, *state.liveness.late)
        )
        return is_doubtful or (state.arbiter.has_vote and not self._is_paired)

    @property
    def _head_start_s(self) -> float:
        """How long this node waits before it asks. It does not wait for a node that cannot ask."""
        state, peer = self._state, self._state.peer(self._peer)
        has_left = (
            peer is None
            or (peer.is_connected and not peer.is_active)
            or peer.pnn in (*state.leaving, *state.liveness.powered_off)
            or state.liveness.peers.get(peer.pnn) is PeerState.GONE
        )
        is_in_service = state.liveness.reaches_clients and not state.own.flags & _OUT_OF_SERVICE
        return 0.0 if has_left or is_in_service else HEAD_START_S

    @property
    def _is_paired(self) -> bool:
        """True while this node serves together with the other one."""
        state = self._state
        return not state.is_recovering and self._peer in state.membership.members

    @property
    def _is_alone(self) -> bool:
        """True from the moment at which this node has a map without the other one."""
        state, membership = self._state, self._state.membership
        has_map = not state.is_recovering or (membership.map_is_new and state.generation != self._abandoned)
        return has_map and state.pnn in membership.members and self._peer not in membership.members

    @property
    def _is_unrecorded(self) -> bool:
        return self._is_alone and self._alone_in != self._state.generation
