# SPDX-License-Identifier: GPL-3.0-or-later
"""Which of Pacemaker's fences count for a lost node."""

from __future__ import annotations

import pytest

from ctdbpy.services.pacemaker import (
    FenceEvent,
    PacemakerStatus,
    is_fencing,
    last_heard_s,
    parse_status,
    was_fenced,
)
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.extensions import FLAGS, Reason, ReasonReport, Reasons

#: The last heartbeat was at 1000 s. The pause tolerance has delayed the flag.
DISCONNECTED = Reasons((Reason(1_011_500_000, 2, 0, NodeFlag.DISCONNECTED, FLAGS, "silent"),))


@pytest.mark.parametrize(
    ("target", "completed_s", "counts"),
    [("n2", 1004, True), ("n2", 999, True), ("n2", 996, False), ("n1", 1004, False)],
    ids=["before the flag", "rounded down", "an earlier boot", "another node"],
)
def test_a_fence_counts_from_the_last_heartbeat(target: str, completed_s: float, counts: bool) -> None:
    heard_s = last_heard_s(ReasonReport(DISCONNECTED, silent_ms=20_000), now_s=1020)
    cluster = PacemakerStatus({"n1": False, "n2": False}, True, (FenceEvent(target, completed_s),))
    assert was_fenced(cluster, "n2", heard_s) is counts


def test_without_heartbeats_a_node_was_last_heard_when_its_link_broke() -> None:
    assert last_heard_s(ReasonReport(DISCONNECTED), now_s=1020) == 1011.5
    assert last_heard_s(ReasonReport(), now_s=1020) is None


@pytest.mark.parametrize(
    ("unclean", "stonith", "since_s", "expected"),
    [
        ("true", "true", 200, True),
        ("true", "false", 200, False),
        ("false", "true", 50, True),
        ("false", "true", 200, False),
    ],
)
def test_pacemaker_is_fencing_from_the_loss_of_a_node_until_after_its_fence(
    unclean, stonith, since_s, expected
):
    cluster = parse_status(f"""
        <pacemaker-result>
          <summary><cluster_options stonith-enabled="{stonith}"/></summary>
          <nodes><node name="n2" online="false" unclean="{unclean}"/></nodes>
          <fence_history>
            <fence_event action="reboot" target="n2" status="success" completed="1970-01-01 00:01:40Z"/>
          </fence_history>
          <status code="0"/>
        </pacemaker-result>""")
    assert is_fencing(cluster, since_s) is expected
