# SPDX-License-Identifier: GPL-3.0-or-later
"""Commit-confirm for the configuration: a change is confirmed only if the cluster still serves.

Each node rolls the change back by itself unless it gets the confirmation (`core.configuration.rollback`).
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Collection
from typing import Final

from ctdbpy.client.connection import TimeUp
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.diagnosis.health import snapshot
from ctdbpy.diagnosis.health.verdict import Snapshot, evaluate, why_unserved
from ctdbpy.errors import ClientError
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import SUSPENDED, TRIAL_S_MAX, TrialRequest, TrialStep

#: The default time in which the cluster has to serve again. A takeover run may take 27 s.
ROLLBACK_AFTER_S: Final = 30
ROLLBACK_AFTER_S_MAX: Final = TRIAL_S_MAX // 2
#: The cluster has to serve for this long without a recovery.
STABLE_S: Final = 3
#: Nodes wait this much longer than the command, so that a confirmation reaches all of them in time.
MARGIN_S: Final = 5


class UnconfirmedChange:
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
        self._before = _collect_snapshot(cluster)
        self._deadline_s = time.monotonic() + limit_s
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
        return evaluate(self._before, is_strict=True).outage is None

    @property
    def left_s(self) -> float:
        """Seconds until the deadline."""
        return self._deadline_s - time.monotonic()

    def extend(self, limit_s: int) -> list[str]:
        """Move the deadline to `limit_s` from now. Returns the errors."""
        self._deadline_s = time.monotonic() + limit_s
        return self._send_step(TrialStep.EXTEND, limit_s + MARGIN_S)

    def watch(self, calm_s: float = STABLE_S) -> str:
        """Wait until the cluster has served as before for `calm_s`. At the deadline, return why not."""
        regression = "the nodes did not answer in time"
        stable_since_s: float | None = None
        generation: int | None = None

        def is_stable() -> bool | None:
            nonlocal regression, stable_since_s, generation
            now_s = time.monotonic()
            found = find_regression(self._before, _collect_snapshot(self._cluster))
            last, generation = generation, self._cluster.connection.ask(Control.GETVNNMAP).generation
            if found or last not in (None, generation):
                regression, stable_since_s = found or "recoveries keep repeating", None
            elif stable_since_s is None:
                stable_since_s = now_s
            return (stable_since_s is not None and now_s - stable_since_s >= calm_s) or None

        limited = Cluster(self._cluster.connection, limit_s=self.left_s, progress=self._cluster.progress)
        try:
            limited.until("the cluster serves", is_stable)
        except TimeUp:
            return regression
        return ""

    def confirm(self) -> list[str]:
        """Have the nodes keep the change. Returns the errors."""
        return [f"{text}; apply the file again" for text in self._send_step(TrialStep.CONFIRM)]

    def roll_back(self) -> list[str]:
        """Have the nodes roll the change back, and wait until the cluster serves. Returns the errors."""
        self._send_step(TrialStep.ROLL_BACK)
        # Nodes that cannot be reached roll back by themselves, and then rejoin.
        self._deadline_s = time.monotonic() + MARGIN_S + ROLLBACK_AFTER_S
        regression = self.watch(0)
        # The reply to a repeated request has the result of the rollback.
        failures = self._send_step(TrialStep.ROLL_BACK)
        return [
            *failures,
            *([f"after the rollback, {regression}; see 'ctdbctl status'"] if regression else []),
        ]

    def _send_step(self, step: TrialStep, timeout_s: int = 0) -> list[str]:
        request = TrialRequest(step, self._id, timeout_s)
        replies = self._cluster.connection.controls(Control.TRY_CONFIGURATION, request, nodes=self._nodes)
        failures = []
        for pnn in self._nodes:
            reply = replies.get(pnn)
            if reply is not None and reply.status == TrialRequest.REFUSED:
                failures.append(f"node {pnn}: {reply.error}")
            elif reply is None or reply.status:
                failures.append(f"node {pnn} does not answer, and rolls the change back by itself")
        return failures


def find_regression(before: Snapshot, now: Snapshot) -> str:
    """What the cluster served before and does not now, "" if nothing. What was deleted does not count."""
    verdict = evaluate(now, is_strict=True)
    if verdict.outage is not None:
        return verdict.outage.text
    for pnn in sorted(_serving_nodes(before) & {node.pnn for node in now.nodes} - _serving_nodes(now)):
        reasons = (each.text for each in verdict.findings if each.node == pnn and not each.reporters)
        return next(reasons, f"node {pnn} does not serve")
    for address, holder in now.addresses.items():
        if holder is None and before.addresses.get(address) is not None:
            return f"{address} is served by no node: {why_unserved(now, address)[0]}"
    return ""


def _serving_nodes(state: Snapshot) -> set[int]:
    return {pnn for pnn in active(state.nodes) if not state.said(pnn, SUSPENDED)}


def _collect_snapshot(cluster: Cluster) -> Snapshot:
    return snapshot.collect(cluster.connection, patience_s=1.0)
