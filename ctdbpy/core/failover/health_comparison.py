# SPDX-License-Identifier: GPL-3.0-or-later
"""Before an address leaves an unhealthy node, the leader verifies that the target is really healthier.

Nodes run `monitor` at different moments, so their flags may differ although they share a fault. The leader
therefore has the nodes checked (CHECK_HEALTH, or CHECK_FAULTS beside a known fault):

1. The nodes that could take an address, and are healthy or have had fewer faults. A node qualifies only if
   its new check passes, or finds no fault that the unhealthy node lacks. So a fault of all nodes keeps no
   address back.
2. Then the unhealthy nodes that have addresses. A node loses them only if its new check fails, and finds more
   than that of the target. This step is skipped for a node that has only just failed, if the checks of step 1
   have passed and took no longer than usual.

Neither is needed for a node that `leader.partial_failures` has found clearly worse than faultless nodes.

Any change of flags, or of which nodes seem better, discards the result. For nodes without CHECK_HEALTH, the
flags decide.

Source: docs/decisions/027.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import product, starmap
from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.failover.allocation import AddressState
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.model.parts import has_lost_to, parse_report
from ctdbpy.core.procedures import Procedure, Promise, Runner
from ctdbpy.core.quorum import format_ranges
from ctdbpy.core.state import State
from ctdbpy.errors import ProtocolError
from ctdbpy.policy.comparison import Faults, Report
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import CheckedFaults, CheckResult
from ctdbpy.wire.profiles import HEALTH_CHECKS, NAMED_FAULTS, parse_faults

#: A node counts as "just failed" for this time after its flag has changed.
JUST_FAILED_S: Final = 1.0
#: After the first node has given the expected result, the others have this long. One may hang.
STRAGGLER_TIMEOUT_S: Final = 1.0
#: A node that has not given the expected result is asked again after this time.
RETRY_S: Final = 1.0
#: Takeover runs use a result for this time.
RESULT_TTL_S: Final = 5.0
#: The end of a run that has moved nothing waits this long at most for a comparison.
RESULT_TIMEOUT_S: Final = 5.0
#: A node's report of its parts follows its flags within this time.
REPORT_DELAY_S: Final = 0.2

_RESULTS: Final = {U32.pack(each): each for each in CheckResult}


@dataclass(frozen=True, slots=True)
class _Checked:
    """What a new check of a node has found. is_complete: `faults` has all that is wrong there."""

    result: CheckResult
    faults: Faults = field(default_factory=Faults)
    is_complete: bool = False

    @property
    def has_passed(self) -> bool:
        return self.result in (CheckResult.GOOD, CheckResult.DELAYED)

    def is_better_than(self, faults: Faults) -> bool:
        """Whether the node is better than an unhealthy one that has these faults."""
        return self.has_passed or (
            self.is_complete and bool(self.faults) and self.faults.are_fewer_than(faults)
        )


@dataclass(slots=True)
class _Round:
    """One comparison: the nodes that it is about, and those of them that checks have confirmed."""

    sources: frozenset[int]
    targets: frozenset[int]
    began_s: float
    #: By source: the targets that are better.
    better: Mapping[int, frozenset[int]] = field(default_factory=dict)
    #: Done when there is a result, or when the round is discarded.
    ended: Promise[bool] = field(default_factory=Promise)
    #: A run has planned with the result.
    is_used: bool = False


@dataclass(eq=False, repr=False)
class HealthComparison:
    """Compares unhealthy nodes that have addresses with the nodes that could take them.

    request_run(): requests a takeover run.
    """

    _state: State
    _runner: Runner
    _routing: ControlRouter
    _request_run: Callable[[], None]

    def __post_init__(self) -> None:
        self._round: _Round | None = None
        self._procedure: Procedure[None] | None = None
        #: By pnn: when the node became unhealthy, if no node has recovered and no comparison has begun since.
        self._failed_s: dict[int, float] = {}
        #: Each unhealthy node with each node that seems better.
        self._ranking: set[tuple[int, int]] = set()
        self._ranked_faults: list[Faults] | None = None

    def flags_changed(self, old: Sequence[NodeFlag], new: Sequence[NodeFlag]) -> None:
        """The flags of all nodes, before and after a change. They are empty while this node does not lead."""
        self._discard()
        self._ranked_faults = None
        changes = list(zip(old, new, strict=False))
        if not changes or any(before & ~after & NodeFlag.UNHEALTHY for before, after in changes):
            self._failed_s.clear()
            return
        for pnn, (before, after) in enumerate(changes):
            if not before and after == NodeFlag.UNHEALTHY:
                self._failed_s[pnn] = self._state.now_s

    def follow_faults(self) -> None:
        """Request a run if other nodes than before seem better than an unhealthy one."""
        state = self._state
        unhealthy = [each.pnn for each in state.nodes if each.flags == NodeFlag.UNHEALTHY]
        faults = [state.faults_of(each.pnn) for each in state.nodes] if unhealthy else []
        if faults == self._ranked_faults:
            return
        pairs = product(unhealthy, state.active())
        ranking = {(one, other) for one, other in pairs if self.seems_better(other, one)}
        # After a change of flags, a run is due anyway.
        if ranking != self._ranking and self._ranked_faults is not None:
            self._discard()
            self._request_run()
        self._ranking, self._ranked_faults = ranking, faults

    def seems_better(self, pnn: int, unhealthy: int) -> bool:
        """Whether a node may be better than an unhealthy one, according to their last checks.

        A healthy node always may: a script that seems to hang there can be merely slow.
        """
        state = self._state
        faults = state.faults_of(pnn)
        return not state.nodes[pnn].flags or (
            bool(faults) and faults.are_fewer_than(state.faults_of(unhealthy))
        )

    def distrust_last_checks(self, pnns: Iterable[int]) -> None:
        """These nodes may have failed for a fault that is over already. A comparison checks them again."""
        for pnn in pnns:
            self._failed_s.pop(pnn, None)

    def targets(self, addresses: Sequence[AddressState]) -> dict[str, frozenset[int]]:
        """For each of these addresses of unhealthy nodes, those of its nodes that are shown to be better.

        If that is not known yet, there are none. A comparison then begins, and requests a run when it ends.
        """
        if not addresses:
            self._discard()
            return {}
        sources = frozenset(each.pnn for each in addresses if each.pnn is not None)
        targets = frozenset[int]().union(*{each.available_on for each in addresses})
        current = self._round
        if current is None or not (sources <= current.sources and targets <= current.targets):
            self._discard()
            current = self._round = _Round(sources, targets, self._state.now_s)
            self._procedure = self._runner.spawn("comparison", self._compare(current))
        current.is_used = current.ended.done
        return {
            each.ip: each.available_on & current.better.get(each.pnn, frozenset())
            for each in addresses
            if each.pnn is not None
        }

    async def wait_for_result(self) -> bool:
        """Wait for a result that no run has used yet. Returns False if none is pending, or on timeout."""
        current = self._round
        if current is None or current.is_used or self._state.now_s >= current.began_s + RESULT_TIMEOUT_S:
            return False
        ended: Promise[bool] = Promise()
        current.ended.when_done(lambda: ended.resolve(True))
        return await self._runner.with_timeout(
            ended, current.began_s + RESULT_TIMEOUT_S - self._state.now_s, False
        )

    def _discard(self) -> None:
        if self._round is not None and self._procedure is not None:
            self._procedure.cancel()
            self._round.ended.resolve(False)
        self._round = self._procedure = None

    async def _compare(self, current: _Round) -> None:
        state = self._state
        targets = format_ranges(sorted(current.targets))
        state.log(LogLevel.INFO, f"checking nodes {targets} before they take addresses of unhealthy nodes")
        just_failed = {pnn for pnn, at_s in self._failed_s.items() if current.began_s - at_s <= JUST_FAILED_S}
        # Restarted checks, as after a recovery, would not show for how long they have hung already.
        self._failed_s = {}
        if await self._have_parts_decided(current):
            current.better = dict.fromkeys(current.sources, current.targets)
        else:
            current.better = await self._check_both_sides(current, just_failed)
        current.ended.resolve(True)
        self._request_run()
        await self._runner.sleep(RESULT_TTL_S)
        self._round = self._procedure = None
        if current.better != dict.fromkeys(current.sources, current.targets):
            # Some addresses may depend on a node that was too slow.
            self._request_run()

    async def _check_both_sides(self, current: _Round, just_failed: set[int]) -> dict[int, frozenset[int]]:
        better = await self._check_targets(current)
        if current.sources <= just_failed and all(
            each.result is CheckResult.GOOD for each in better.values()
        ):
            return dict.fromkeys(current.sources, frozenset(better))
        worse = await self._check_sources(
            current, needs_faults=not all(each.has_passed for each in better.values())
        )
        return {
            source: frozenset(pnn for pnn, each in better.items() if each.is_better_than(checked.faults))
            for source, checked in worse.items()
        }

    async def _check_targets(self, current: _Round) -> dict[int, _Checked]:
        state = self._state

        def is_better(checked: _Checked) -> bool:
            return any(checked.is_better_than(state.faults_of(pnn)) for pnn in current.sources)

        def names_faults(pnn: int, last: _Checked) -> bool:
            # A script of a healthy node may be merely slow. Only CHECK_HEALTH lets it run to its end.
            may_be_slow = last.is_complete and last.result is CheckResult.UNKNOWN
            return bool(state.faults_of(pnn)) and not may_be_slow

        return await self._check_until(current.targets, is_better, CheckResult.GOOD, names_faults)

    async def _check_sources(self, current: _Round, *, needs_faults: bool) -> dict[int, _Checked]:
        def is_bad(checked: _Checked) -> bool:
            return checked.result is CheckResult.BAD

        return await self._check_until(
            current.sources, is_bad, CheckResult.BAD, lambda _pnn, _last: needs_faults
        )

    async def _have_parts_decided(self, current: _Round) -> bool:
        def reports(pnns: frozenset[int]) -> list[Report]:
            profiles = map(self._state.profiles.get, pnns)
            return [parse_report(each.get("parts")) if each else {} for each in profiles]

        if not all(map(self._state.is_faultless, current.targets)):
            return False
        if any(all(each.values()) for each in reports(current.sources)):
            return False
        await self._runner.sleep(REPORT_DELAY_S)
        return all(starmap(has_lost_to, product(reports(current.sources), reports(current.targets))))

    async def _check_until(
        self,
        pnns: frozenset[int],
        is_expected: Callable[[_Checked], bool],
        presumed: CheckResult,
        names_faults: Callable[[int, _Checked], bool],
    ) -> dict[int, _Checked]:
        """Have these nodes checked until at least one gives an expected result. Returns those results.

        presumed: the result of a node that cannot be asked.
        names_faults(pnn, its last result): whether to ask that node with CHECK_FAULTS.
        """
        results: dict[int, _Checked] = {}
        enough: Promise[None] = Promise()

        async def poll(pnn: int) -> None:
            checked = _Checked(presumed)
            if self._state.has_feature(pnn, HEALTH_CHECKS):
                checked = await self._check(pnn, names_faults=names_faults(pnn, checked))
            while not is_expected(checked):
                await self._runner.sleep(RETRY_S)
                checked = await self._check(pnn, names_faults=names_faults(pnn, checked))
                if checked.has_passed:
                    checked = replace(checked, result=CheckResult.DELAYED)
            results[pnn] = checked
            if len(results) == len(pnns):
                enough.resolve(None)
            elif len(results) == 1:
                self._runner.with_timeout(enough, STRAGGLER_TIMEOUT_S, None)

        procedures = [self._runner.spawn(f"check node {pnn}", poll(pnn)) for pnn in sorted(pnns)]
        try:
            await enough
        finally:
            for procedure in procedures:
                procedure.cancel()
        return results

    async def _check(self, pnn: int, *, names_faults: bool) -> _Checked:
        # Other events may cancel the check, so the answer can take longer than one event may.
        timeout_s = 2 * self._state.tunables.script_timeout + RETRY_S
        if not (names_faults and self._state.has_feature(pnn, NAMED_FAULTS)):
            reply = await self._routing.call(pnn, Control.CHECK_HEALTH, timeout_s=timeout_s)
            return _Checked(
                _RESULTS.get(reply.data, CheckResult.UNKNOWN) if reply.is_good else CheckResult.UNKNOWN
            )
        reply = await self._routing.call(pnn, Control.CHECK_FAULTS, timeout_s=timeout_s)
        try:
            found = CheckedFaults.unpack(reply.data)
        except ProtocolError:  # A refusal or a timeout has no data.
            return _Checked(CheckResult.UNKNOWN)
        result = _RESULTS.get(U32.pack(found.result), CheckResult.UNKNOWN)
        return _Checked(result, parse_faults(found.failed, found.hung), found.is_complete)
