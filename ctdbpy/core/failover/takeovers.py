# SPDX-License-Identifier: GPL-3.0-or-later
"""When takeover runs happen: requests for them, pauses, and retries of failed runs.

The leader makes a run after every recovery, and at once when a node's flags change. No other node takes the
addresses of an unreachable node while that node could still serve them. If it took part in recoveries, the
recovery without it has made sure of that. Otherwise the leader waits until the node's last lease has ended.

Source: docs/reference 5.8 (TAKEOVER_RUN, REBALANCE_NODE, DISABLE_TAKEOVER_RUNS, DISABLE_IP_CHECK), 7.14.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.failover.carrier_wait import CarrierWait
from ctdbpy.core.failover.failback import FailbackWaits
from ctdbpy.core.failover.health_comparison import HealthComparison
from ctdbpy.core.failover.placements import PlacementReasons
from ctdbpy.core.failover.takeover_run import TakeoverRun
from ctdbpy.core.inputs import PeerState
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.wire.codecs import I32
from ctdbpy.wire.constants import BROADCAST_CONNECTED, NodeFlag, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.forwarding import KeptAddress
from ctdbpy.wire.profiles import FORWARDED_CLIENTS
from ctdbpy.wire.srvids import SRVID_SERVER_RANGE, SRVID_TAKEOVER_RUN, in_range, srvid_of_server
from ctdbpy.wire.structures import PublicIp, SrvidMessage

#: The answer to a request if the run failed: -EAGAIN.
_EAGAIN: Final = -11
_FAILED: Final = I32.pack(_EAGAIN)
#: Maximum number of requests that wait for an answer. Further ones are ignored: nodes and tools ask again.
REQUESTS_MAX: Final = 1000
#: A node that does not lead forgets a request after this time. By then an election and its recovery are over.
REQUEST_TTL_S: Final = 3.0
#: `ctdb moveip` disables runs for 20 s and never enables them. If a node changes meanwhile, the pause lasts
#: only this long.
SOFTLY_DISABLED_S: Final = 1.0
#: If a recovery stops a run, another run follows that recovery. If anything else stops it, another run
#: follows after this time.
STOPPED_RETRY_S: Final = 0.1
#: A failed run is retried after RecoverInterval. After this many failures in a row the wait doubles each
#: time, up to BACKOFF_FACTOR_MAX times RecoverInterval.
BACKOFF_AFTER_RUNS: Final = 5
BACKOFF_FACTOR_MAX: Final = 30.0
#: A node that shuts down repeats its request for a takeover run at this interval.
HAND_OVER_RETRY_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class _Request:
    message: SrvidMessage
    at_s: float
    is_forced: bool


@dataclass(eq=False, repr=False)
class Takeovers:
    """Decides when this node, as leader, makes a takeover run, and answers the requests for runs.

    Every node keeps the requests that it receives for a while, because it may become the leader.

    Args:
        blame: Gives ban credits to a node that makes a run fail.
        reasons: Knows the owners of addresses, and records the plan of each run of this node.
        homes: Reads the home nodes of addresses.
        kept: By pnn, the clients that the node keeps at addresses which it no longer has.
    """

    _state: State
    _runner: Runner
    _routing: ControlRouter
    _blame: Callable[[int, str], None]
    _reasons: PlacementReasons
    _homes: Callable[[], Awaitable[Mapping[str, int]]]
    _kept: Mapping[int, tuple[KeptAddress, ...]]

    def __post_init__(self) -> None:
        self._comparison = HealthComparison(self._state, self._runner, self._routing, self.schedule)
        self._carrier_wait = CarrierWait(self._state)
        self._failback = FailbackWaits(self._state, self._routing)
        self._awaiting_domain: frozenset[int] = frozenset()
        self._requests: deque[_Request] = deque()
        self._disabled_since_s = 0.0
        self._disabled_until_s: float | None = None
        self._is_softly_disabled = False
        #: Runs were disabled, and a tool may have moved addresses. Check that each is on one node.
        self._needs_verify = False
        self._retry_s: float | None = None
        self._lease_expiry_s: float | None = None
        #: Resolved when the current run has moved its addresses.
        self._moving: Promise[None] | None = None
        self._rebalance: set[int] = set()
        self._last_flags: tuple[NodeFlag, ...] = ()
        self._last_srvid = 0
        #: Number of failed runs in a row.
        self._failed_runs = 0
        #: By pnn: when the node last got ban credits for a failed run.
        self._blamed_s: dict[int, float] = {}
        self.is_scheduled = False

    # -- requests -------------------------------------------------------------------------------------

    def request(self, message: SrvidMessage, *, is_forced: bool = False) -> None:
        """Another node or a tool requests a run. With srvid 0 it expects no answer.

        is_forced: no failback of that run waits for locks or writers.
        """
        if len(self._requests) < REQUESTS_MAX:
            self._requests.append(_Request(message, self._state.now_s, is_forced))
        if self._retry_s is not None:
            # After many failures the next run may be far away. A new request waits RecoverInterval at most.
            soon_s = self._state.now_s + max(self._state.tunables.recover_interval, 1)
            self._retry_s = min(self._retry_s, soon_s)
        if in_range(message.srvid, SRVID_SERVER_RANGE):
            # The node shuts down, and waits for this run.
            self.schedule()
        elif not message.srvid:
            # Daemons ask without wanting an answer, when their interfaces or addresses have changed.
            self.is_scheduled = True

    def schedule(self) -> None:
        """Request a run at once, because addresses may be misplaced."""
        self._retry_s = None
        self.is_scheduled = True

    def rebalance(self, pnn: int) -> None:
        """A node has new addresses configured: the next run may move addresses to it although it has some."""
        self._rebalance.add(pnn)
        self.schedule()

    def disable(self, seconds: int, *, softly: bool = False) -> None:
        """Disable runs for this time; 0 enables them at once.

        With `softly`, the pause lasts only SOFTLY_DISABLED_S if a node, its interfaces or addresses change.
        """
        self._needs_verify |= not seconds and self._disabled_until_s is not None
        self._disabled_since_s = self._state.now_s
        self._disabled_until_s = self._state.now_s + seconds if seconds else None
        self._is_softly_disabled = softly

    @property
    def _reenable_s(self) -> float | None:
        """When disabled runs are enabled again; None if they are enabled."""
        if self._disabled_until_s is None or not (self.is_scheduled and self._is_softly_disabled):
            return self._disabled_until_s
        return min(self._disabled_until_s, self._disabled_since_s + SOFTLY_DISABLED_S)

    async def wait_for_run(self) -> None:
        """Wait until this node's current run, if any, has moved its addresses."""
        if self._moving is not None:
            await self._moving

    async def release_elsewhere(self, address: PublicIp, *, is_planned: bool = False) -> str:
        """Have all other nodes release an address that this node claims for a tool. Returns an error, or "".

        A run may have given it to another node since the tool had it released. So the leader is asked first,
        and answers when that run is over. Later runs see this node's claim.
        """
        state, timeout_s = self._state, 3.0 * max(self._state.tunables.takeover_timeout, 1)
        await self.wait_for_run()
        others = [pnn for pnn in state.active() if pnn != state.pnn]
        for nodes in ([p for p in others if p == state.leader], [p for p in others if p != state.leader]):
            calls = []
            for pnn in nodes:
                may_keep = is_planned and state.has_feature(pnn, FORWARDED_CLIENTS)
                opcode = Control.MOVE_IP if may_keep else Control.RELEASE_IP
                calls.append(self._routing.call(pnn, opcode, address.pack(), timeout_s=timeout_s))
            for pnn, call in zip(nodes, calls, strict=True):
                if not (reply := await call).is_good:
                    return f"node {pnn} has not released {address.address.host}: {reply.error}"
        return ""

    async def hand_over(self) -> None:
        """This node shuts down: have the leader move its addresses as planned, and serve them until then.

        Gives up after `shutdown failover timeout`. After the failover, this node keeps running for `shutdown
        extra timeout`, because clients reclaim their open files on the new node, which needs this node's
        records.
        """
        state = self._state
        deadline_s = state.now_s + state.config.shutdown_wait_s
        self._last_srvid += 1
        srvid = srvid_of_server(state.pnn, self._last_srvid)
        answer: Promise[bool] = Promise()

        def on_reply(_pnn: int, data: bytes) -> None:
            if data[: len(_FAILED)] != _FAILED:
                answer.resolve(True)

        state.listen(srvid, on_reply)
        while not answer.done and state.now_s < deadline_s and self._has_successor():
            run = SrvidMessage(state.pnn, srvid)
            state.send_message(BROADCAST_CONNECTED, SRVID_TAKEOVER_RUN, run.pack())
            again: Promise[bool] = Promise()
            answer.when_done(lambda again=again: again.resolve(True))  # type: ignore[misc]
            await self._runner.with_timeout(again, HAND_OVER_RETRY_S, False)
        state.unlisten(srvid)
        if answer.done and state.config.shutdown_extra_s:
            await self._runner.sleep(state.config.shutdown_extra_s)

    def _has_successor(self) -> bool:
        """True if another active node does not shut down."""
        state = self._state
        return any(pnn != state.pnn and pnn not in state.leaving for pnn in state.active())

    # -- when a run begins ------------------------------------------------------------------------------

    @property
    def deadline_s(self) -> float | None:
        """When `wake` is due: to enable runs, to retry a failed one, or because a lease or a wait ends."""
        return earliest(self._reenable_s, self._retry_s, self._lease_expiry_s, self._carrier_wait.deadline_s)

    def wake(self, now_s: float) -> None:
        """Enable runs again, and retry a failed one, if it is time."""
        self._reenable_if_due()
        if self._lease_expiry_s is not None and now_s >= self._lease_expiry_s:
            self._lease_expiry_s = None
        if self._retry_s is not None and now_s >= self._retry_s:
            self._retry_s = None
            self.is_scheduled = True
        if self._carrier_wait.deadline_s is not None and now_s >= self._carrier_wait.deadline_s:
            self._carrier_wait.deadline_s = None
            self.schedule()

    def _reenable_if_due(self) -> None:
        """Clear the pause completely once it is over.

        The run resets `is_scheduled`, and a remaining timeout would then stop the run itself.
        """
        if self._reenable_s is not None and self._state.now_s >= self._reenable_s:
            self._disabled_until_s = None
            self._needs_verify = True

    def reconcile(self) -> None:
        """As leader, start a run if one is scheduled and allowed. On other nodes, forget old requests."""
        state = self._state
        if not state.is_leader:
            self._reset_as_follower()
            return
        self._check_flags()
        self._check_domain()
        self._comparison.follow_faults()
        self._reenable_if_due()
        if self._moving is not None or self._retry_s is not None:
            return
        if not (self._requests or self.is_scheduled or self._needs_verify):
            return
        if not self._may_run() or state.runstate < RunState.STARTUP:
            return
        wait_s = self._lease_wait_s()
        if wait_s > 0:
            self._lease_expiry_s = state.now_s + wait_s
            return
        self._moving = Promise()
        self._runner.spawn("takeover run", self._run(self._moving))

    def _reset_as_follower(self) -> None:
        state = self._state
        self._retry_s = None
        self._lease_expiry_s = None
        self.is_scheduled = False
        self._needs_verify = False
        if self._last_flags:
            self._comparison.flags_changed((), ())
            self._carrier_wait = CarrierWait(state)
            self._failback.report(())
        self._last_flags = ()
        self._rebalance.clear()
        if not state.active():
            # No node is active, so there is no leader and no address can move. Answer at once.
            self._send_replies(self._requests, state.pnn)
            self._requests.clear()
            return
        # The leader may have failed before it answered a request. This node may lead next, and answers then.
        while self._requests and self._requests[0].at_s + REQUEST_TTL_S <= state.now_s:
            self._requests.popleft()

    def _check_flags(self) -> None:
        state = self._state
        flags = tuple(node.flags for node in state.nodes)
        if flags != self._last_flags:
            self._comparison.flags_changed(self._last_flags, flags)
            self._last_flags = flags
            self.schedule()

    def _check_domain(self) -> None:
        """A node that has reached a domain controller can get its addresses back."""
        awaiting = self._state.awaiting_domain()
        if self._awaiting_domain - awaiting:
            self.schedule()
        self._awaiting_domain = awaiting

    def _may_run(self) -> bool:
        """True if this node leads, runs are enabled, and the last recovery's map matches the active nodes."""
        state = self._state
        if not state.is_leader or state.is_recovering:
            return False
        if self._reenable_s is not None and state.now_s < self._reenable_s:
            return False
        active = {node.pnn for node in state.nodes if not node.flags & NodeFlag.INACTIVE}
        are_all_admitted = state.membership.admitted.issuperset(state.main_active())
        return are_all_admitted and active.issuperset(state.lmasters) and state.sites.members <= active

    def _lease_wait_s(self) -> float:
        """Seconds until no unreachable node can have a lease from this node any more."""
        state = self._state
        if not state.policy.uses_leases:
            return 0.0
        waits = [
            state.liveness.link_broken_since_s.get(node.pnn, 0.0) + state.heartbeat_timeout_s - state.now_s
            for node in state.main_others()
            if not node.is_connected and state.liveness.peers.get(node.pnn) is PeerState.LIVE
        ]
        waits += map(state.remote_lease_s, state.sites.remote - state.linked)
        return max(waits, default=0.0)

    # -- the run ------------------------------------------------------------------------------------------

    async def _run(self, moving: Promise[None]) -> None:
        state = self._state
        requests: list[_Request] = []
        rebalance: set[int] = set()

        def consume_requests() -> frozenset[int]:
            self.is_scheduled = False
            requests.extend(self._requests)
            self._requests.clear()
            rebalance.update(self._rebalance)
            return frozenset(rebalance)

        def has_new_requests() -> bool:
            return self.is_scheduled or bool(self._requests)

        verify_only = not (self.is_scheduled or self._requests)
        self._needs_verify = False
        consume_requests()
        run = TakeoverRun(
            state,
            self._runner,
            self._routing,
            self._may_run,
            consume_requests,
            has_new_requests,
            self._reasons,
            self._comparison,
            self._carrier_wait,
            self._failback,
            lambda: any(each.is_forced for each in requests),
            self._homes,
            self._kept,
            verify_only,
        )
        try:
            if state.config.moves_addresses:
                await run.move()
        finally:
            # The next run need not wait for the event scripts of this one.
            self._moving = None
            moving.resolve(None)
        if run.was_refused:
            self.schedule()
        if run.was_stopped:
            self._requests.extendleft(reversed(requests))
            if not self.is_scheduled:
                self._retry_s = state.now_s + STOPPED_RETRY_S
        else:
            if not run.failures:
                self._rebalance -= rebalance
            self._runner.spawn("end of takeover run", self._finish_run(run, requests))

    async def _finish_run(self, run: TakeoverRun, requests: list[_Request]) -> None:
        state = self._state
        # The event `ipreallocated` would cancel the checks that the nodes are running for the comparison.
        if not run.has_moves and not run.failures and await self._comparison.wait_for_result():
            self._requests.extendleft(reversed(requests))
            self.schedule()
            return
        if not run.survey_failed and not run.was_unnecessary:
            await run.send_ipreallocated()
        if run.failures:
            errors = "; ".join(f"node {pnn}: {why}" for pnn, why in sorted(run.failures.items()))
            state.log(LogLevel.ERROR, f"takeover run failed: {errors}")
            self._retry_s = state.now_s + self._retry_delay_s()
            self._failed_runs += 1
            self._blame_culprit(run)
        else:
            self._failed_runs = 0
            if run.troubles.suspended and not self.is_scheduled:
                self._retry_s = state.now_s + self._retry_delay_s()
        self._send_replies(requests, _EAGAIN if run.failures else state.pnn)

    def _retry_delay_s(self) -> float:
        """Seconds until a failed run is retried: longer after many failures in a row."""
        backoff = min(2.0 ** max(self._failed_runs - BACKOFF_AFTER_RUNS, 0), BACKOFF_FACTOR_MAX)
        return max(self._state.tunables.recover_interval, 1) * backoff

    def _blame_culprit(self, run: TakeoverRun) -> None:
        """Give ban credits to the node that made the run fail, at most once in each RecoverInterval."""
        state = self._state
        culprit = run.culprit()
        if culprit is None or not state.is_leader:
            return
        blamed_s = self._blamed_s.get(culprit)
        if blamed_s is None or state.now_s - blamed_s >= max(state.tunables.recover_interval, 1):
            self._blamed_s[culprit] = state.now_s
            self._blame(culprit, f"a takeover run failed: {run.failures[culprit]}")

    def _send_replies(self, requests: Iterable[_Request], result: int) -> None:
        for request in requests:
            if request.message.srvid:
                self._state.send_message(request.message.pnn, request.message.srvid, I32.pack(result))
