# SPDX-License-Identifier: GPL-3.0-or-later
"""Which of Pacemaker's fences count for a lost node."""

from __future__ import annotations

import pytest

from ctdbpy.daemon.helpers.storage_drivers import dlm
from ctdbpy.diagnosis.checks import pacemaker as check
from ctdbpy.system.pacemaker import (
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
@pytest.mark.parametrize("option", ["stonith-enabled", "fencing-enabled"])
def test_pacemaker_is_fencing_from_the_loss_of_a_node_until_after_its_fence(
    option, unclean, stonith, since_s, expected
):
    cluster = parse_status(f"""
        <pacemaker-result>
          <summary><cluster_options {option}="{stonith}"/></summary>
          <nodes><node name="n2" online="false" unclean="{unclean}"/></nodes>
          <fence_history>
            <fence_event action="reboot" target="n2" status="success" completed="1970-01-01 00:01:40Z"/>
          </fence_history>
          <status code="0"/>
        </pacemaker-result>""")
    assert is_fencing(cluster, since_s) is expected


@pytest.mark.parametrize(
    ("options", "is_enabled"),
    [
        ({}, True),
        ({"stonith-enabled": "false"}, False),
        ({"fencing-enabled": "false"}, False),
        ({"stonith-enabled": "false", "fencing-enabled": "true"}, True),
    ],
)
def test_the_newer_name_of_the_option_for_fencing_counts(monkeypatch, tmp_path, options, is_enabled):
    def answer(argv):
        return options.get(argv[argv.index("--name") + 1], argv[-1]) if "--name" in argv else ""

    monkeypatch.setattr(dlm, "_ask", lambda *argv: answer(argv))
    monkeypatch.setattr(check, "output_of", answer)
    monkeypatch.setattr(check, "_CIB", tmp_path)
    assert check.is_stonith_enabled() is is_enabled
    assert ("fences no hosts" not in dlm._why_no_fencing()) is is_enabled
