# SPDX-License-Identifier: GPL-3.0-or-later
"""Commit-confirm for the configuration: a change is confirmed only if the cluster still serves.

Each node rolls the change back by itself unless it gets the confirmation (`core.configuration.rollback`).
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Collection
from typing import Final

from ctdbpy.admin.health import snapshot
from ctdbpy.admin.health.verdict import SUSPENDED, Cause, Level, Sight, judge, why_nowhere
from ctdbpy.client.connection import TimeUp
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import ClientError
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import TRIAL_S_MAX, TrialRequest, TrialStep

#: The default time in which the cluster has to serve again. A takeover run may take 27 s.
ROLLBACK_AFTER_S: Final = 30
ROLLBACK_AFTER_S_MAX: Final = TRIAL_S_MAX // 2
#: The cluster has to serve for this long without a recovery.
CALM_S: Final = 3
#: Nodes wait this much longer than the command, so that a confirmation reaches all of them in time.
MARGIN_S: Final = 5


class Trial:
    """A change that the nodes roll back unless it is confirmed before a deadline.

    unguarded: Nodes that take no part: their release is older, or they accept no change over a plain link.
    """

    def __init__(self, cluster: Cluster, nodes: Collection[int], limit_s: int) -> None:
        """Start the rollback timer of `limit_s`. Raises ClientError if another change is unconfirmed."""
        self._cluster = cluster
        self._id = 1 + secrets.randbelow(0xFFFFFFFF)
        self._nodes: list[int] = []
        self.unguarded: list[int] = []
        #: What the cluster served before the change.
        self._before = _look(cluster)
        self._until_s = time.monotonic() + limit_s
        request = TrialRequest(TrialStep.BEGIN, self._id, limit_s + MARGIN_S)
        # In order, so that the first node refuses one of two administrators before the others are asked.
        for pnn in sorted(nodes):
            reply = cluster.connection.controls(Control.TRY_CONFIGURATION, request, nodes=[pnn]).get(pnn)
            if reply is None or reply.status == TrialRequest.REFUSED:
                self.confirm()
                why = "it does not answer" if reply is None else reply.error
                raise ClientError(f"cannot apply it, nothing was changed: node {pnn}: {why}")
            (self.unguarded if reply.status else self._nodes).append(pnn)

    @property
    def was_serving(self) -> bool:
        """Whether the cluster served before the change. If not, the change may be a repair."""
        return judge(self._before).level is not Level.ERROR

    @property
    def left_s(self) -> float:
        """Seconds until the deadline."""
        return self._until_s - time.monotonic()

    def extend(self, limit_s: int) -> list[str]:
        """Move the deadline to `limit_s` from now. Returns the errors."""
        self._until_s = time.monotonic() + limit_s
        return self._tell(TrialStep.EXTEND, limit_s + MARGIN_S)

    def watch(self, calm_s: float = CALM_S) -> str:
        """Wait until the cluster has served as before for `calm_s`. At the deadline, return why not."""
        harm = "the nodes did not answer in time"
        calm_since_s: float | None = None
        generation: int | None = None

        def is_calm() -> bool | None:
            nonlocal harm, calm_since_s, generation
            now_s = time.monotonic()
            found = harm_between(self._before, _look(self._cluster))
            last, generation = generation, self._cluster.connection.ask(Control.GETVNNMAP).generation
            if found or last not in (None, generation):
                harm, calm_since_s = found or "recoveries keep repeating", None
            elif calm_since_s is None:
                calm_since_s = now_s
            return (calm_since_s is not None and now_s - calm_since_s >= calm_s) or None

        limited = Cluster(self._cluster.connection, limit_s=self.left_s, progress=self._cluster.progress)
        try:
            limited.until("the cluster serves", is_calm)
        except TimeUp:
            return harm
        return ""

    def confirm(self) -> list[str]:
        """Have the nodes keep the change. Returns the errors."""
        return [f"{text}; apply the file again" for text in self._tell(TrialStep.CONFIRM)]

    def roll_back(self) -> list[str]:
        """Have the nodes roll the change back, and wait until the cluster serves. Returns the errors."""
        self._tell(TrialStep.ROLL_BACK)
        # Nodes that cannot be reached roll back by themselves, and then rejoin.
        self._until_s = time.monotonic() + MARGIN_S + ROLLBACK_AFTER_S
        harm = self.watch(0)
        # The reply to a repeated request has the result of the rollback.
        failures = self._tell(TrialStep.ROLL_BACK)
        return [*failures, *([f"after the rollback, {harm}; see 'ctdbctl status'"] if harm else [])]

    def _tell(self, step: TrialStep, limit_s: int = 0) -> list[str]:
        request = TrialRequest(step, self._id, limit_s)
        replies = self._cluster.connection.controls(Control.TRY_CONFIGURATION, request, nodes=self._nodes)
        failures = []
        for pnn in self._nodes:
            reply = replies.get(pnn)
            if reply is not None and reply.status == TrialRequest.REFUSED:
                failures.append(f"node {pnn}: {reply.error}")
            elif reply is None or reply.status:
                failures.append(f"node {pnn} does not answer, and rolls the change back by itself")
        return failures


def harm_between(before: Sight, now: Sight) -> str:
    """What the cluster served before and does not now, "" if nothing. What was deleted does not count."""
    verdict = judge(now)
    if verdict.level is Level.ERROR:
        return verdict.findings[0].text
    for pnn in sorted(_serving(before) & {node.pnn for node in now.nodes} - _serving(now)):
        said = (
            each.text for each in verdict.findings if each.node == pnn and each.cause is not Cause.TROUBLE
        )
        return next(said, f"node {pnn} does not serve")
    for address, holder in now.addresses.items():
        if holder is None and before.addresses.get(address) is not None:
            return f"{address} is served by no node: {why_nowhere(now, address)[0]}"
    return ""


def _serving(seen: Sight) -> set[int]:
    return {pnn for pnn in active(seen.nodes) if not seen.said(pnn, SUSPENDED)}


def _look(cluster: Cluster) -> Sight:
    return snapshot.look(cluster.connection, patience_s=1.0)
