# SPDX-License-Identifier: GPL-3.0-or-later
"""What benchmarks/smb reads from its clients, and how tables compare with a limit and with bounds."""

from __future__ import annotations

import pytest

from benchmarks.report import LIMIT, Table
from benchmarks.scaling import BOUNDS
from benchmarks.small_files import check_smbclient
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


def test_a_failed_command_of_smbclient_counts_although_the_last_one_succeeded() -> None:
    check_smbclient(0, "putting file small as 1\n")
    with pytest.raises(LabError, match="NT_STATUS_DISK_FULL"):
        check_smbclient(0, "NT_STATUS_DISK_FULL opening remote file 1\nputting file small as 2\n")
    with pytest.raises(LabError, match="does not exist"):
        check_smbclient(1, "small does not exist\n")


def test_both_daemons_are_compared_with_the_limit() -> None:
    table = Table("small")
    figures = {"debian": (200, 40), "ctdbpy": (400, 10), LIMIT: (800, 0)}
    table.add({column: {"files/s": rate, "CPU us": cpu_us} for column, (rate, cpu_us) in figures.items()})
    assert [line.split() for line in table.render().splitlines()[4:]] == [
        ["limit", "800.0", "0.00"],
        ["x", "ctdbpy", "2.00x", "0.25x"],
        ["debian/limit", "0.25x", "-"],
        ["ctdbpy/limit", "0.50x", "-"],
    ]


def test_the_median_of_all_rounds_is_compared_with_its_bound() -> None:
    table = Table("scale", BOUNDS)
    for memory_mb in (60.0, 79.0, 400.0):
        table.add({"3 nodes": {"idle %": 1.6, "MB": memory_mb, "recovery s": 0.5}})
    verdicts = [line.rsplit(" ", 1)[1] for line in table.render().splitlines() if "wanted" in line]
    assert verdicts == ["MISSED", "met"]
