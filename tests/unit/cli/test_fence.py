# SPDX-License-Identifier: GPL-3.0-or-later
"""What `ctdbctl fence status` and `fence test` make of the nodes' answers."""

from __future__ import annotations

from dataclasses import asdict
from types import SimpleNamespace
from unittest.mock import Mock, patch

from ctdbpy.admin.commands import fences
from ctdbpy.admin.commands.fences import _group_by_device
from ctdbpy.cli.ctdbctl.fence import _format_status
from ctdbpy.core.messaging.routing import TIMED_OUT
from ctdbpy.wire.controls import Control
from ctdbpy.wire.fences import FenceState, FenceStates, FenceTime

ON = FenceState(1, 2, 0, "fence_ipmilan 10.0.9.3", "on", "")
#: Older releases send no second list.
OLD = FenceStates((ON,)).pack()[:-4]


def took(milliseconds: int) -> bytes:
    return FenceStates((ON,), (FenceTime(milliseconds, 20_000),)).pack()


def shown(*answers: bytes) -> str:
    replies = {pnn: SimpleNamespace(status=0, data=data) for pnn, data in enumerate(answers)}
    devices = _group_by_device(Control.CHECK_FENCE, replies)
    return _format_status({"devices": [asdict(each) for each in devices], "watchdogs": []})


def test_the_time_of_the_slowest_answer_is_shown() -> None:
    assert shown(took(300), took(6600)).endswith(", took 6.6 s]\n")


def test_a_device_that_is_too_slow_for_its_timeout_gets_a_warning() -> None:
    assert shown(OLD, took(10_100)).endswith("the timeout is 20 s; raise it to more than 31 s\n")


def test_the_answer_of_an_older_release_has_no_time() -> None:
    assert ": on [asked by node 0, " in shown(OLD)
    assert "took" not in shown(OLD)


def test_an_agent_that_outlasts_the_control_timeout_is_not_left_out() -> None:
    nodes, cluster = [SimpleNamespace(pnn=pnn, flags=0) for pnn in (1, 2)], Mock()
    cluster.nodes.return_value = nodes
    cluster.connection.controls.side_effect = [
        {1: SimpleNamespace(status=-1, error=TIMED_OUT)},
        {1: SimpleNamespace(status=0, error="", data=took(70_000))},
    ]
    with patch.multiple(fences, nodes_of=lambda _connection: nodes, _watchdogs=lambda _connection: ()):
        assert [each.seconds for each in fences.test(cluster, node=2).devices] == [70]
