# SPDX-License-Identifier: GPL-3.0-or-later
"""What benchmarks/smb reads from smbtorture, and what benchmarks/scale says about its bounds."""

from __future__ import annotations

import pytest

from benchmarks.report import Table
from benchmarks.scaling import BOUNDS
from benchmarks.smb_questions import torture_result
from ctdbpy.errors import LabError

SAID = """Opened 4 connections with qdepth=1 => 4 loops
1.00 second: open[num/s=9,avslat=0.1,minlat=0.1,maxlat=0.1] close[num/s=9,avslat=0.1,minlat=0.1,maxlat=0.1]\r\
2.00 second: open[num/s=1,176,avslat=0.013332,minlat=0.000191,maxlat=0.137572] close[num/s=1,176,avslat=0.01]
2.00 seconds
"""


@pytest.mark.parametrize("separator", [",", ";"])
def test_the_last_line_of_smbtorture_counts(separator: str) -> None:
    said = SAID.replace(",avslat", f"{separator}avslat")
    assert torture_result(said) == (1176, 0.013332)


def test_a_failed_smbtorture_is_quoted() -> None:
    with pytest.raises(LabError, match="NT_STATUS_LOGON_FAILURE"):
        torture_result("Failed to connect: NT_STATUS_LOGON_FAILURE\n")


def test_the_median_of_all_rounds_is_compared_with_its_bound() -> None:
    table = Table("scale", BOUNDS)
    for start_s in (2.0, 2.4, 9.0):
        table.add({"3 nodes": {"cold start s": start_s, "idle %": 1.6, "MB": 79.0, "recovery s": 0.5}})
    verdicts = [line.rsplit(" ", 1)[1] for line in table.render().splitlines() if "wanted" in line]
    assert verdicts == ["met", "MISSED", "met"]
