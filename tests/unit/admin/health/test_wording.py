# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's own texts, as an administrator reads them."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from ctdbpy.admin.health.wording import reword
from ctdbpy.cli.ctdbctl.framework.tables import format_findings
from ctdbpy.core.membership.lease import _NO_LEASE
from ctdbpy.net.heartbeats import notices


def lease_loss(reason):
    return "no lease: " + notices._describe_lease_loss(reason, 1, 1, 0, [(1, 410), (2, notices._NEVER_MS)])


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (
            notices._describe_state("silent", 0, 500_000, 500_000, [5, 100_000]),
            "its host is off or paused, or the private network is cut",
        ),
        (notices._describe_state("stalled", 0, 0, 500_000, [5, 100_000]), "its host runs, but ctdbpyd hangs"),
        (lease_loss(-1), "lost contact with the majority"),
        (lease_loss(notices._LEADER), "lost contact with the leader, node 1"),
        (lease_loss(notices._STALLED), "ctdbpyd hung, or its host was paused"),
        (_NO_LEASE, "lost contact with the other nodes"),
        (
            "node 1 gets its share from node 0 (cost 0 instead of 9)",
            "node 1 takes it to balance the addresses",
        ),
    ],
)
def test_a_reason_has_no_old_age_and_no_term_of_an_algorithm(text, shown):
    assert reword(f"before ({text}) after") == f"before ({shown}) after"


def test_the_age_of_a_finding_is_that_of_now():
    since_at = (datetime.now(UTC) - timedelta(days=2)).isoformat()
    finding = {"level": "WARNING", "text": "off", "repair": None, "since_at": since_at}
    assert format_findings([finding]) == "WARNING: off (for 2 d)\n"
