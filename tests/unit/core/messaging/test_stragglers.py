# SPDX-License-Identifier: GPL-3.0-or-later
"""The leader leaves a node behind only if that node alone hangs."""

from __future__ import annotations

import pytest

from ctdbpy.conditions import codes
from ctdbpy.core.inputs import TimeElapsed
from ctdbpy.core.messaging.requests import OK
from ctdbpy.core.messaging.stragglers import Stragglers
from ctdbpy.core.model.parts import Part
from ctdbpy.core.procedures import Promise
from tests.unit.core.clusters import Cluster


@pytest.mark.parametrize("excuse", ["", "all are late", "storage", "progress", "paused host"])
def test_a_straggler_without_an_excuse_gets_its_time_once(excuse):
    cluster = Cluster(3)
    cluster.advance(10)
    state, runner = cluster.nodes[0].node.state, cluster.nodes[0].node.components.runner
    stragglers, other = Stragglers(state), Promise()
    if excuse != "all are late":
        other.resolve(OK)
    if excuse == "storage":
        state.parts.probes[Part.STORAGE] = codes.STORAGE_HANGS(mount_point="/cluster")
    if excuse == "paused host":
        state.liveness.quiet_since_s[1] = state.now_s
    for seconds in (9, 2):
        wait = runner.spawn("wait", stragglers.wait(runner, [(0, other), (1, Promise())]))
        cluster.give(0, TimeElapsed())
        cluster.advance(seconds - 0.5)
        assert not wait.done
        if excuse == "progress":
            state.progress.last_s = state.now_s
        cluster.advance(1)
        assert wait.done == (not excuse)
