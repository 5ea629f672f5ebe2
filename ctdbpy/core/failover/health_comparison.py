# SPDX-License-Identifier: GPL-3.0-or-later
"""Before an address leaves an unhealthy node, the leader verifies that the target is really healthier.

Nodes run `monitor` at different moments, so their flags may differ although they share a fault. The leader
therefore has the nodes checked (CHECK_HEALTH):

1. The healthy nodes that could take an address. A node qualifies only if its new check passes.
2. Then the unhealthy nodes that have addresses. A node loses them only if its new check fails. This step is
   skipped for a node that has only just failed, if the checks of step 1 took no longer than usual.

Neither is needed for a node that `leader.partial_failures` has found clearly worse already.

Any change of flags discards the result. For nodes without CHECK_HEALTH, the flags decide.

Source: docs/decisions/027.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import product, starmap
from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.failover.allocation import AddressState
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.model.parts import has_lost_to, parse_report
from ctdbpy.core.procedures import Procedure, Promise, Runner
from ctdbpy.core.quorum import format_ranges
from ctdbpy.core.state import State
from ctdbpy.policy.comparison import Report
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import CheckResult
from ctdbpy.wire.profiles import HEALTH_CHECKS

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


@dataclass(slots=True)
class _Round:
    """One comparison: the nodes that it is about, and those of them that checks have confirmed."""

    sources: frozenset[int]
    targets: frozenset[int]
    began_s: float
    worse: frozenset[int] = frozenset()
    better: frozenset[int] = frozenset()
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

    def flags_changed(self, old: Sequence[NodeFlag], new: Sequence[NodeFlag]) -> None:
        """The flags of all nodes, before and after a change. They are empty while this node does not lead."""
        self._discard()
        changes = list(zip(old, new, strict=False))
        if not changes or any(before & ~after & NodeFlag.UNHEALTHY for before, after in changes):
            self._failed_s.clear()
            return
        for pnn, (before, after) in enumerate(changes):
            if not before and after == NodeFlag.UNHEALTHY:
                self._failed_s[pnn] = self._state.now_s

    def distrust_last_checks(self, pnns: Iterable[int]) -> None:
        """These nodes may have failed for a fault that is over already. A comparison checks them again."""
        for pnn in pnns:
            self._failed_s.pop(pnn, None)

    def targets(self, addresses: Sequence[AddressState]) -> dict[str, frozenset[int]]:
        """For each of these addresses of unhealthy nodes, the nodes that are shown to be better.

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
        return {each.ip: current.better if each.pnn in current.worse else frozenset() for each in addresses}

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
        worse, better = current.sources, dict.fromkeys(current.targets, CheckResult.GOOD)
        if not await self._have_parts_decided(current):
            better = await self._check_until(current.targets, (CheckResult.GOOD, CheckResult.DELAYED))
            if CheckResult.DELAYED in better.values() or not current.sources <= just_failed:
                worse = frozenset(await self._check_until(current.sources, (CheckResult.BAD,)))
        current.worse, current.better = worse, frozenset(better)
        current.ended.resolve(True)
        self._request_run()
        await self._runner.sleep(RESULT_TTL_S)
        self._round = self._procedure = None
        if (current.worse, current.better) != (current.sources, current.targets):
            # Some addresses may depend on a node that was too slow.
            self._request_run()

    async def _have_parts_decided(self, current: _Round) -> bool:
        def reports(pnns: frozenset[int]) -> list[Report]:
            profiles = map(self._state.profiles.get, pnns)
            return [parse_report(each.get("parts")) if each else {} for each in profiles]

        if any(all(each.values()) for each in reports(current.sources)):
            return False
        await self._runner.sleep(REPORT_DELAY_S)
        return all(starmap(has_lost_to, product(reports(current.sources), reports(current.targets))))

    async def _check_until(
        self, pnns: frozenset[int], expected: tuple[CheckResult, ...]
    ) -> dict[int, CheckResult]:
        """Have these nodes checked until at least one gives an expected result. Returns those results."""
        results: dict[int, CheckResult] = {}
        enough: Promise[None] = Promise()

        async def poll(pnn: int) -> None:
            result = await self._check(pnn) if self._state.has_feature(pnn, HEALTH_CHECKS) else expected[0]
            is_late = result not in expected
            while result not in expected:
                await self._runner.sleep(RETRY_S)
                result = await self._check(pnn)
            results[pnn] = expected[-1] if is_late else result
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

    async def _check(self, pnn: int) -> CheckResult:
        # Other events may cancel the check, so the answer can take longer than one event may.
        timeout_s = 2 * self._state.tunables.script_timeout + RETRY_S
        reply = await self._routing.call(pnn, Control.CHECK_HEALTH, timeout_s=timeout_s)
        return _RESULTS.get(reply.data, CheckResult.UNKNOWN) if reply.is_good else CheckResult.UNKNOWN
