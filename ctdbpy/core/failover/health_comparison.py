# SPDX-License-Identifier: GPL-3.0-or-later
"""Before an address leaves an unhealthy node, the leader verifies that the target is really healthier.

Nodes run `monitor` at different moments, so their flags may differ although they share a fault. The leader
therefore has the nodes checked (CHECK_HEALTH):

1. The healthy nodes that could take an address. A node qualifies only if its new check passes.
2. Then the unhealthy nodes that have addresses. A node loses them only if its new check fails. This step is
   skipped for a node that has only just failed, if the checks of step 1 took no longer than usual.

Any change of flags discards the result. For nodes without CHECK_HEALTH, the flags decide.

Source: docs/decisions/027.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.failover.allocation import Address
from ctdbpy.core.failover.allocation.tables import ranges
from ctdbpy.core.messaging.routing import Routing
from ctdbpy.core.procedures import Procedure, Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import CheckResult

#: A node counts as "just failed" for this time after its flag has changed.
JUST_FAILED_S: Final = 1.0
#: After the first node has given the expected result, the others have this long. One may hang.
OTHERS_S: Final = 1.0
#: A node that has not given the expected result is asked again after this time.
ASK_AGAIN_S: Final = 1.0
#: Takeover runs use a result for this time.
VALID_S: Final = 5.0
#: The end of a run that has moved nothing waits this long at most for a comparison.
SOON_S: Final = 5.0

_RESULTS: Final = {U32.pack(each): each for each in CheckResult}


@dataclass(slots=True)
class _Case:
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


class Comparison:
    """Compares unhealthy nodes that have addresses with the nodes that could take them.

    supports_check(pnn): True if the node knows CHECK_HEALTH. request_run(): requests a takeover run.
    """

    def __init__(
        self,
        state: State,
        runner: Runner,
        routing: Routing,
        can_ask: Callable[[int], bool],
        want_run: Callable[[], None],
    ) -> None:
        self._state = state
        self._runner = runner
        self._routing = routing
        self.can_ask = can_ask
        self._want_run = want_run
        self._case: _Case | None = None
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

    def targets(self, addresses: Sequence[Address]) -> dict[str, frozenset[int]]:
        """For each of these addresses of unhealthy nodes, the nodes that are shown to be better.

        If that is not known yet, there are none. A comparison then begins, and requests a run when it ends.
        """
        if not addresses:
            self._discard()
            return {}
        sources = frozenset(each.pnn for each in addresses if each.pnn is not None)
        targets = frozenset[int]().union(*{each.available_on for each in addresses})
        case = self._case
        if case is None or not (sources <= case.sources and targets <= case.targets):
            self._discard()
            case = self._case = _Case(sources, targets, self._state.now_s)
            self._procedure = self._runner.spawn("comparison", self._compare(case))
        case.is_used = case.ended.done
        return {each.ip: case.better if each.pnn in case.worse else frozenset() for each in addresses}

    async def ends_soon(self) -> bool:
        """Wait for a result that no run has used yet. Returns False if none is pending, or on timeout."""
        case = self._case
        if case is None or case.is_used or self._state.now_s >= case.began_s + SOON_S:
            return False
        ended: Promise[bool] = Promise()
        case.ended.when_done(lambda: ended.resolve(True))
        return await self._runner.limit(ended, case.began_s + SOON_S - self._state.now_s, False)

    def _discard(self) -> None:
        if self._case is not None and self._procedure is not None:
            self._procedure.cancel()
            self._case.ended.resolve(False)
        self._case = self._procedure = None

    async def _compare(self, case: _Case) -> None:
        state = self._state
        text = f"checking nodes {ranges(sorted(case.targets))} before they take addresses of unhealthy nodes"
        state.log(LogLevel.INFO, text)
        fresh = {pnn for pnn, at_s in self._failed_s.items() if case.began_s - at_s <= JUST_FAILED_S}
        # Restarted checks, as after a recovery, would not show for how long they have hung already.
        self._failed_s = {}
        better = await self._ask(case.targets, (CheckResult.GOOD, CheckResult.DELAYED))
        if CheckResult.DELAYED in better.values() or not case.sources <= fresh:
            case.worse = frozenset(await self._ask(case.sources, (CheckResult.BAD,)))
        else:
            case.worse = case.sources
        case.better = frozenset(better)
        case.ended.resolve(True)
        self._want_run()
        await self._runner.sleep(VALID_S)
        self._case = self._procedure = None
        if (case.worse, case.better) != (case.sources, case.targets):
            # Some addresses may depend on a node that was too slow.
            self._want_run()

    async def _ask(self, pnns: frozenset[int], expected: tuple[CheckResult, ...]) -> dict[int, CheckResult]:
        """Have these nodes checked until at least one gives an expected result. Returns those results."""
        results: dict[int, CheckResult] = {}
        enough: Promise[None] = Promise()

        async def ask(pnn: int) -> None:
            result = await self._check(pnn) if self.can_ask(pnn) else expected[0]
            is_late = result not in expected
            while result not in expected:
                await self._runner.sleep(ASK_AGAIN_S)
                result = await self._check(pnn)
            results[pnn] = expected[-1] if is_late else result
            if len(results) == len(pnns):
                enough.resolve(None)
            elif len(results) == 1:
                self._runner.limit(enough, OTHERS_S, None)

        procedures = [self._runner.spawn(f"check node {pnn}", ask(pnn)) for pnn in sorted(pnns)]
        try:
            await enough
        finally:
            for procedure in procedures:
                procedure.cancel()
        return results

    async def _check(self, pnn: int) -> CheckResult:
        # Other events may cancel the check, so the answer can take longer than one event may.
        timeout_s = 2 * self._state.tunables.script_timeout + ASK_AGAIN_S
        reply = await self._routing.call(pnn, Control.CHECK_HEALTH, timeout_s=timeout_s)
        return _RESULTS.get(reply.data, CheckResult.UNKNOWN) if reply.is_good else CheckResult.UNKNOWN
