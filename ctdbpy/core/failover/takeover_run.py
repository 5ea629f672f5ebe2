# SPDX-License-Identifier: GPL-3.0-or-later
"""One takeover run: ask every node for its addresses, plan, have each address released, then taken.

Addresses do not wait for each other: a node takes one as soon as the nodes that had it have released it.

Source: docs/reference 7.14; docs/internals/allocation.md.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import count
from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.failover.addresses import ADDRESS_REFUSED, IN_RECOVERY
from ctdbpy.core.failover.allocation import Algorithm, AllocationPlan, Rules, allocate
from ctdbpy.core.failover.carrier_wait import CarrierWait
from ctdbpy.core.failover.destinations import Destinations, Troubles
from ctdbpy.core.failover.failback import ADDRESS_HELD, FailbackWaits, balancing_moves
from ctdbpy.core.failover.health_comparison import HealthComparison
from ctdbpy.core.failover.moves import (
    NodeAddresses,
    Survey,
    Transfer,
    may_take,
    survey_of,
    transfers_of,
    unavailable_reasons,
)
from ctdbpy.core.failover.placements import PlacementReasons
from ctdbpy.core.failover.slices import DECODE_COST, REQUEST_COST, SLICE_BUDGET, Slicer
from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.core.messaging.routing import DISCONNECTED, NOT_CONNECTED, TIMED_OUT, ControlRouter
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.progress import with_work_timeout
from ctdbpy.core.state import State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.constants import ControlFlag, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.forwarding import CutRequest, KeptAddress
from ctdbpy.wire.profiles import FORWARDED_CLIENTS, HEALTH_CHECKS
from ctdbpy.wire.structures import IfaceList, PublicIp, PublicIpInfo, PublicIpList
from ctdbpy.wire.tunables import FAILBACK_WAITS

#: The node's history keeps the reasons for at most this many moved addresses of a run; the log has all.
HISTORY_MAX: Final = 20
#: At most this many surveys per run if something keeps changing. Later changes get their own run.
SURVEYS_MAX: Final = 3


@dataclass(frozen=True, slots=True)
class _Decision:
    """The nodes that were asked, their answers, the plan made from these, and what addresses wait for.

    cuts: The nodes whose kept clients have to leave, each with the address.
    """

    nodes: list[int]
    answers: list[NodeAddresses]
    survey: Survey
    plan: AllocationPlan
    waits: Mapping[str, str]
    cuts: list[tuple[int, KeptAddress]]


@dataclass(eq=False, repr=False)
class TakeoverRun:
    """One takeover run and its results.

    Args:
        may_continue: Called between the steps. If it returns False, for instance because this node no longer
            leads, the run stops and no node is told to take an address.
        consume_requests: Called before each survey. It marks all requests so far as served by this run, and
            returns the nodes to rebalance.
        has_new_requests: Returns True if a run was requested after the last `consume_requests`.
        reasons: Knows the owners of addresses, and records the plan.
        comparison: Says which nodes are better than an unhealthy one.
        carrier_wait: Says which addresses still wait for their carrier.
        failback: Says which moves for balance wait for locks or writers.
        is_forced: Returns True if a request that this run serves lets no such move wait.
        homes: Reads the home nodes of addresses.
        kept: By pnn, the clients that the node keeps at addresses which it no longer has.
        verify_only: Move addresses only if one is unserved, or is on several nodes.
    """

    _state: State
    _runner: Runner
    _routing: ControlRouter
    _may_continue: Callable[[], bool]
    _consume_requests: Callable[[], frozenset[int]]
    _has_new_requests: Callable[[], bool]
    _reasons: PlacementReasons
    _comparison: HealthComparison
    _carrier_wait: CarrierWait
    _failback: FailbackWaits
    _is_forced: Callable[[], bool]
    _homes: Callable[[], Awaitable[Mapping[str, int]]]
    _kept: Mapping[int, tuple[KeptAddress, ...]]
    _verify_only: bool

    def __post_init__(self) -> None:
        self._began_s = self._state.now_s
        self._notifications: list[tuple[int, Control, Promise[ControlReply]]] = []
        self._announcements: dict[int, Promise[ControlReply]] = {}
        #: The first error of each node that failed.
        self.failures: dict[int, str] = {}
        #: Nodes that refused individual addresses, or whose scripts failed for them. They get no ban credits.
        self._partly_failed: set[int] = set()
        self._slicer = Slicer(self._runner)
        self.was_stopped = False
        #: A node did not say which addresses it has, so none may move.
        self.survey_failed = False
        #: `verify_only` was set, and every address was where it should be.
        self.was_unnecessary = False
        #: The plan moves at least one address.
        self.has_moves = False
        self.troubles = Troubles()
        #: Addresses that move although their node could serve them, and whose SMB clients may stay there.
        self._planned: set[str] = set()
        #: Addresses that move only if their node finds no lock and no writer when it releases them.
        self._guarded: set[str] = set()
        #: A node has kept such an address. Another run has to tell the other nodes.
        self.was_refused = False

    # -- the run --------------------------------------------------------------------------------------

    async def move(self) -> None:
        """Plan, and have every address moved to its node.

        Nodes that fail are in `failures`.
        """
        decision = await self._survey_and_plan()
        if decision is None:
            return
        self._reasons.record_plan(decision.plan)
        self._reasons.record_waits(decision.waits)
        self._failback.report(decision.plan.waiting())
        for pnn, kept in decision.cuts:
            reason = "this node is unhealthy" if kept.has_link else "this node has lost its link"
            request = CutRequest(kept.address, f"{reason}, and another node is better")
            self._routing.send_noreply(pnn, Control.CUT_CLIENTS, request.pack())
        if decision.survey.is_idle:
            return
        transfers = await self._slicer.run(transfers_of(decision.survey, decision.plan))
        urgent = [each for each in transfers if each.is_urgent]
        if urgent:
            self.has_moves = True
            self._log_moves(urgent)
            await self._announce(
                decision.nodes, {pnn for each in urgent for pnn in (each.target, *each.holders)}
            )
        views: dict[int, dict[str, int]] = {}
        for answer in decision.answers:
            views[answer.pnn] = {ip.address.host: ip.pnn for ip in answer.known}
            await self._slicer.spend(len(answer.known))
        await self._run_transfers(transfers, views)
        await self._wait_until_ready(self._announcements)
        for pnn, opcode, promise in self._notifications:
            self._check_reply(pnn, opcode, await promise)

    async def _survey_and_plan(self) -> _Decision | None:
        """Ask all nodes, and plan.

        If a run was requested meanwhile, the answers may be outdated: ask again.
        """
        state = self._state
        for attempt in count(1):
            # Another round means that a run was requested, and that run may move addresses.
            self._verify_only &= attempt == 1
            rebalance = self._consume_requests()
            nodes = state.connected()
            homes = await self._homes()
            unhealthy = {pnn for pnn in nodes if state.nodes[pnn].flags & NodeFlag.UNHEALTHY}
            answers = await self._collect_addresses(nodes, unhealthy)
            if answers is None:
                self.survey_failed = True
                return None
            if not self._check_continue():
                return None
            is_last = attempt == SURVEYS_MAX
            if self._has_new_requests() and not is_last:
                continue
            flags = {node.pnn: node.flags for node in state.nodes}
            # A node that has recovered only after its answer has offered no address.
            flags |= {pnn: flags[pnn] | NodeFlag.UNHEALTHY for pnn in unhealthy & flags.keys()}
            survey = await self._slicer.run(survey_of(answers, flags))
            if self._verify_only and not survey.needs_repair:
                self.was_unnecessary = True
                return None
            destinations = Destinations(state, self._comparison, self._carrier_wait, self.troubles, flags)
            survey = destinations.restrict(survey, self._kept).avoiding(self._avoided())
            plan = await self._slicer.run(allocate(survey.addresses, self._rules(rebalance, homes, flags)))
            plan = await self._postpone_failback(survey, plan, nodes)
            if not self._check_continue():
                return None
            if is_last or not self._has_new_requests():
                return _Decision(nodes, answers, survey, plan, destinations.waits, destinations.cuts)
        raise AssertionError("the last survey always ends the loop")

    def _avoided(self) -> frozenset[int]:
        """The nodes at which clients would wait for a domain controller."""
        return frozenset() if self._is_forced() else self._state.awaiting_domain()

    async def _postpone_failback(
        self, survey: Survey, plan: AllocationPlan, nodes: list[int]
    ) -> AllocationPlan:
        """Take the moves for balance out of a plan if they could break locks or writers."""
        moves = [] if self._is_forced() else balancing_moves(survey, plan)
        self._planned, self._guarded = {each.address.ip for each in moves}, set()
        if self._state.tunables.no_ip_failback != FAILBACK_WAITS:
            return plan
        waiting = await self._failback.select_waiting(moves, nodes)
        self._guarded = self._planned - waiting
        return plan.postponed(waiting)

    async def _run_transfers(self, transfers: Iterable[Transfer], views: dict[int, dict[str, int]]) -> None:
        """Send the requests for all addresses concurrently. The daemon can do other work between batches."""
        batches = []
        for batch in _batches(transfers, views):
            if not self._check_continue():
                # No node would take an address that is released now.
                break
            coros = [self._transfer(transfer, unaware) for transfer, unaware in batch]
            batches.append(self._runner.spawn("transfers", self._runner.gather("transfer", coros)))
            await self._slicer.spend(sum(_cost(transfer, unaware) for transfer, unaware in batch))
        for each in batches:
            await each

    async def send_ipreallocated(self) -> None:
        """Tell the scripts and clients of every node that the run is over (IPREALLOCATED)."""
        nodes = self._state.connected()
        replies = [(pnn, self._call(pnn, Control.IPREALLOCATED)) for pnn in nodes]
        for pnn, promise in replies:
            reply = await promise
            # A node that shuts down has released its addresses, and may exit before it answers.
            if pnn not in self._state.leaving:
                self._check_reply(pnn, Control.IPREALLOCATED, reply)

    def _rules(
        self, rebalance: frozenset[int], homes: Mapping[str, int], flags: dict[int, NodeFlag]
    ) -> Rules:
        state = self._state
        return Rules(
            nodes=len(state.nodes),
            algorithm=Algorithm.of(state.tunables.ip_alloc_algorithm),
            no_takeover=bool(state.tunables.no_ip_takeover),
            no_failback=state.tunables.no_ip_failback not in (0, FAILBACK_WAITS),
            resumes_failback=state.tunables.no_ip_failback == FAILBACK_WAITS,
            rebalance=rebalance,
            homes=homes,
            unavailable_reasons=dict.fromkeys(self._avoided(), "waiting for a domain controller")
            | unavailable_reasons(flags)
            | dict.fromkeys(state.leaving, "shutting down"),
            owners=self._reasons.owners(),
        )

    # -- step by step -----------------------------------------------------------------------------------

    async def _collect_addresses(self, nodes: list[int], unhealthy: set[int]) -> list[NodeAddresses] | None:
        """Ask which addresses each node knows, has and could serve.

        Returns None if a node does not answer: it might have any address.
        """
        only_available = int(ControlFlag.PUBLIC_IP_ONLY_AVAILABLE)
        pending = [
            (
                pnn,
                self._call(pnn, Control.GET_PUBLIC_IPS),
                self._call(pnn, Control.GET_PUBLIC_IPS, flags=only_available),
            )
            for pnn in nodes
        ]
        answers = []
        self.troubles = Troubles()
        for pnn, known, available in pending:
            lists = [self._decode_ips(pnn, await each) for each in (known, available)]
            await self._slicer.spend(sum(DECODE_COST * len(each.ips) for each in lists if each is not None))
            if lists[0] is not None and lists[1] is not None:
                answers.append(NodeAddresses(pnn, lists[0].ips, lists[1].ips))
        if len(answers) < len(nodes):
            return None
        completed = await self._runner.gather(
            "fallback", [self._with_fallback(each, each.pnn in unhealthy) for each in answers]
        )
        answers = [each for each in completed if each is not None]
        return answers if len(answers) == len(nodes) else None

    async def _with_fallback(self, answer: NodeAddresses, is_unhealthy: bool) -> NodeAddresses | None:
        """If a node is unhealthy, or cannot serve an address that it has, ask what it would keep or take."""
        state, pnn = self._state, answer.pnn
        held = tuple(ip for ip in answer.known if ip.pnn == pnn)
        node = state.peer(pnn)
        if node is None or node.flags & ~NodeFlag.UNHEALTHY or not answer.known:
            return answer
        if not is_unhealthy and len(held) <= sum(ip.pnn == pnn for ip in answer.available):
            return answer
        if not self._state.has_feature(pnn, HEALTH_CHECKS):
            return replace(answer, fallback=held if node.flags or is_unhealthy else ())
        reply = await self._call(pnn, Control.GET_FALLBACK_IPS)
        if reply.error == IN_RECOVERY:
            if not held or pnn not in state.record_holders():
                return answer
            self.troubles.suspended.add(pnn)
            return replace(answer, fallback=held)
        fallback = self._decode_ips(pnn, reply, Control.GET_FALLBACK_IPS)
        if fallback is None:
            return None
        await self._slicer.spend(DECODE_COST * len(fallback.ips))
        if held and (not is_unhealthy or await self._has_interface_down(pnn)):
            self.troubles.without_carrier.add(pnn)
            await self._find_unreachable(pnn, held)
        return replace(answer, fallback=fallback.ips)

    async def _has_interface_down(self, pnn: int) -> bool:
        """10.interface marks an interface down before it fails, and up only in a later check."""
        reply = await self._call(pnn, Control.GET_IFACES)
        try:
            return not all(each.link_state for each in IfaceList.unpack(reply.data).ifaces)
        except ProtocolError:
            return False

    async def _find_unreachable(self, pnn: int, held: Iterable[PublicIp]) -> None:
        pending = []
        for ip in held:
            pending.append(self._call(pnn, Control.GET_PUBLIC_IP_INFO, ip.address.pack()))
            await self._slicer.spend(REQUEST_COST)
        for promise in pending:
            with suppress(ProtocolError):
                info = PublicIpInfo.unpack((await promise).data)
                if not any(each.link_state for each in info.ifaces):
                    self.troubles.unreachable.add(info.ip.address.host)

    def _decode_ips(
        self, pnn: int, reply: ControlReply, opcode: Control = Control.GET_PUBLIC_IPS
    ) -> PublicIpList | None:
        if not self._check_reply(pnn, opcode, reply):
            return None
        try:
            return PublicIpList.unpack(reply.data)
        except ProtocolError as error:
            self.failures.setdefault(pnn, f"{opcode.name}: {error}")
            return None

    async def _announce(self, nodes: list[int], involved: set[int | None]) -> None:
        """Tell all nodes that addresses are about to move, and wait until they are ready.

        With `scripts first` they run their event scripts before they answer. Remote nodes are waited for
        only if they are involved, and a straggler delays only the addresses that it takes or releases.
        """
        replies = [(pnn, self._call(pnn, Control.START_IPREALLOCATE)) for pnn in nodes]
        replies = [
            (pnn, each) for pnn, each in replies if pnn in involved or pnn not in self._state.sites.remote
        ]
        await self._routing.stragglers.wait(self._runner, replies)
        self._announcements = dict(replies)
        await self._wait_until_ready(pnn for pnn, each in replies if each.done)

    async def _wait_until_ready(self, nodes: Iterable[int | None]) -> None:
        for pnn in nodes:
            # Upstream's daemons before 4.21 do not know this control. They answer with a bad status and no
            # error text, which is no failure.
            if pnn in self._announcements and (reply := await self._announcements[pnn]).error:
                self._check_reply(pnn, Control.START_IPREALLOCATE, reply)

    async def _transfer(self, transfer: Transfer, unaware: list[int]) -> None:
        involved = (transfer.target, *transfer.holders)
        if late := [
            pnn for pnn in involved if pnn in self._announcements and not self._announcements[pnn].done
        ]:
            # The address stays in service for as long as a straggler could not complete its move.
            await self._wait_until_ready(late)
            if not self._check_continue():
                return
        request = transfer.request.pack()
        opcode = self._release_opcode(transfer)
        releases = [(pnn, self._call(pnn, opcode, request)) for pnn in transfer.holders]
        for pnn in unaware:
            self._notifications.append(
                (pnn, Control.RELEASE_IP, self._call(pnn, Control.RELEASE_IP, request))
            )
        released = []
        for pnn, promise in releases:
            reply = await promise
            if opcode is Control.FAIL_BACK_IP and reply.status == ADDRESS_HELD:
                self.was_refused = True
            elif self._check_reply(pnn, opcode, reply):
                released.append(pnn)
        if not may_take(transfer, released) or not self._check_continue():
            return
        assert transfer.target is not None
        reply = await self._call(transfer.target, Control.TAKEOVER_IP, request)
        self._check_reply(transfer.target, Control.TAKEOVER_IP, reply)

    def _release_opcode(self, transfer: Transfer) -> Control:
        address = transfer.request.address.host
        if address in self._guarded:
            return Control.FAIL_BACK_IP
        may_keep = all(self._state.has_feature(pnn, FORWARDED_CLIENTS) for pnn in transfer.holders)
        return Control.MOVE_IP if address in self._planned and may_keep else Control.RELEASE_IP

    # -- helpers ------------------------------------------------------------------------------------------

    def _call(self, pnn: int, opcode: Control, data: bytes = b"", *, flags: int = 0) -> Promise[ControlReply]:
        # Each request has the whole timeout, so that no node is blamed for the time that others took.
        timeout_s = 3.0 * max(self._state.tunables.takeover_timeout, 1)
        timed_out = ControlReply(-1, b"", TIMED_OUT)
        if pnn in self.failures:
            # A node that hangs delays a run only once.
            timeout_s = max(self._began_s + timeout_s - self._state.now_s, 0.1)
            promise = self._routing.call(pnn, opcode, data, flags=flags, timeout_s=timeout_s)
            return self._runner.with_timeout(promise, timeout_s, timed_out)
        promise = self._routing.call(pnn, opcode, data, flags=flags, timeout_s=timeout_s, is_work=True)
        # The timeout applies to this node's own scripts, too.
        return with_work_timeout(self._state, self._runner, promise, timeout_s, timed_out)

    def _check_continue(self) -> bool:
        if not self._may_continue():
            self.was_stopped = True
        return not self.was_stopped

    def _check_reply(self, pnn: int, opcode: Control, reply: ControlReply) -> bool:
        if reply.is_good:
            return True
        text = f"{opcode.name}: {reply.error or f'status {reply.status}'}"
        if reply.error in (DISCONNECTED, NOT_CONNECTED, IN_RECOVERY):
            # A recovery follows, and the leader makes another run after it.
            self.was_stopped = True
        if reply.status == ADDRESS_REFUSED or (opcode is Control.TAKEOVER_IP and reply.error != TIMED_OUT):
            self._partly_failed.add(pnn)
        self.failures.setdefault(pnn, text)
        return False

    def culprit(self) -> int | None:
        """The node that made the run fail and gets ban credits for it, or None.

        A node that only refused individual addresses is not blamed: a ban would also drop the addresses it
        serves. If the run failed on all active nodes, none is blamed: no node would serve them better.
        """
        state = self._state
        failed = [pnn for pnn in self.failures if pnn not in self._partly_failed]
        if self.was_stopped or state.is_recovering or set(failed) >= set(state.main_active()):
            return None
        return next(iter(failed), None)

    def _log_moves(self, urgent: Iterable[Transfer]) -> None:
        state = self._state
        for number, transfer in enumerate(urgent):
            source = " and ".join(f"node {pnn}" for pnn in transfer.holders) or "nowhere"
            target = "nowhere" if transfer.target is None else f"node {transfer.target}"
            text = f"{transfer.request.address.host} goes from {source} to {target}: {transfer.reason}"
            # A healthy node gives up an address that is deleted. If it has another reason, it logs an error.
            is_lost = transfer.target is None and any(state.nodes[pnn].flags for pnn in transfer.holders)
            state.log(LogLevel.ERROR if is_lost else LogLevel.NOTICE, text)
            if number < HISTORY_MAX:
                subject = (
                    transfer.target
                    if transfer.target is not None
                    else next(iter(transfer.holders), state.pnn)
                )
                state.record_event("address", subject, text)


def _batches(
    transfers: Iterable[Transfer], views: dict[int, dict[str, int]]
) -> Iterator[list[tuple[Transfer, list[int]]]]:
    """Split the transfers into batches, each about one slice of work.

    Each transfer comes with the nodes that do not know yet which node will have its address.
    """
    batch: list[tuple[Transfer, list[int]]] = []
    work = 0
    for transfer in transfers:
        host, target = transfer.request.address.host, transfer.request.pnn
        unaware = [pnn for pnn in transfer.others if views[pnn].get(host) != target]
        batch.append((transfer, unaware))
        work += _cost(transfer, unaware)
        if work >= SLICE_BUDGET:
            yield batch
            batch, work = [], 0
    if batch:
        yield batch


def _cost(transfer: Transfer, unaware: list[int]) -> int:
    return REQUEST_COST * (1 + len(transfer.holders) + len(unaware)) + len(transfer.others)
