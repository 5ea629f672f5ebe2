# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl cluster pause`, with the shipped settings."""

from __future__ import annotations

import time

import pytest

from ctdbpy.lab.bed import Bed
from tests.cluster.smb_sessions import serves, session_kept, status, wait

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]


def test_a_paused_cluster_moves_nothing_for_a_dead_port_fails_over_a_power_loss_and_resumes():
    with Bed(3, ["smb"]) as bed:
        lab, holders = bed.lab, bed.holders()
        assert "is not paused" in bed.ctl("cluster resume")
        assert "paused until" in bed.ctl("cluster pause 30")
        with session_kept(bed, "n2"):
            lab.cut("n2", "public", manner="silent")
            wait(bed, "the node is unhealthy", lambda: "UNHEALTHY" in bed.ctl("node list"))
            assert "paused" in bed.ctl("ip distribute")
            time.sleep(5)
            assert bed.holders() == holders
            assert "cluster_paused" in status(bed) and "'pub0' has a link" in status(bed)
            lab.mend("n2")

        lab.power_off("n0")
        wait(bed, "the others serve all addresses", lambda: serves(bed))
        bed.ctl("cluster pause 1", "n1")
        bed.boot("n0")
        wait(bed, "the pause is over", lambda: "cluster_paused" not in status(bed), 120)
        bed.wait_balanced()
        assert bed.holders() == holders and serves(bed)
