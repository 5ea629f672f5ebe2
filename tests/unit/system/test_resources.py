# SPDX-License-Identifier: GPL-3.0-or-later
"""05.system: limits of file systems, memory and load."""

from __future__ import annotations

import re
from pathlib import Path

import psutil
import pytest

from ctdbpy.runtime import checks
from tests.unit.runtime.stand import Stand

pytestmark = pytest.mark.release

FILE_SYSTEMS = "CTDB_MONITOR_FILESYSTEM_USAGE"
MEMORY = "CTDB_MONITOR_MEMORY_USAGE"
LOAD = "CTDB_MONITOR_LOAD"


@pytest.fixture
def stand(tmp_path: Path) -> Stand:
    return Stand(tmp_path)


def quiet(**options: str) -> dict[str, str]:
    """Options that check only the given limits."""
    return {FILE_SYSTEMS: "/:", MEMORY: ":", **options}


def test_other_events_do_nothing(stand: Stand) -> None:
    for event in ("init", "startup", "takeip eth0 10.0.0.1 24", "shutdown"):
        done = stand.run("05.system", *event.split(), **{MEMORY: "nonsense"})
        assert (done.status, done.said) == (0, "")


def test_without_options_databases_and_memory_are_checked(stand: Stand) -> None:
    directory = stand.directory / "databases"
    directory.mkdir()
    (stand.base / "ctdb.conf").write_text(
        "[database]\n"
        + "".join(
            f"{kind} database directory = {directory}\n" for kind in ("volatile", "persistent", "state")
        )
    )
    assert stand.run("05.system", "monitor").status == 0


@pytest.mark.parametrize(
    ("option", "value", "what"),
    [
        (FILE_SYSTEMS, "{directory}::0", "file system '{directory}' is at"),
        (FILE_SYSTEMS, "{directory}:0:0", "file system '{directory}' is at"),
        (MEMORY, ":0", "memory is at"),
        (LOAD, ":0", "the load per CPU (5 minutes) is at"),
    ],
)
def test_a_value_above_its_limit_makes_unhealthy(stand: Stand, option: str, value: str, what: str) -> None:
    given = value.format(directory=stand.directory)
    for _ in range(2):
        done = stand.run("05.system", "monitor", **quiet(**{option: given}))
        assert done.status == 1
        expected = re.escape(what.format(directory=stand.directory))
        assert re.match(rf"{expected} \d+ %, and the limit is 0 %(; the biggest .*)?\n$", done.said)


def test_the_biggest_processes_are_listed_once(stand: Stand) -> None:
    said = [stand.run("05.system", "monitor", **quiet(**{MEMORY: ":0"})).said for _ in range(2)]
    assert [
        bool(re.search(r"; the biggest processes are .*\[\d+\] with \d+ MiB, ", each)) for each in said
    ] == [
        True,
        False,
    ]


def test_a_warning_and_its_end_are_logged_once_and_it_stays_in_the_verdict(stand: Stand) -> None:
    told = [
        stand.run("05.system", "monitor", **quiet(**{FILE_SYSTEMS: f"{stand.directory}:{limit}"}))
        for limit in ("0", "0", "100", "100")
    ]
    assert [done.status for done in told] == [0] * 4
    name = re.escape(f"file system '{stand.directory}'")
    used = psutil.disk_usage(str(stand.directory)).percent
    if used < 99:
        repair = "repair: free some space on that file system"
        standing = f"TROUBLE: file system '{stand.directory}' is at 0 % or more; {repair}\n"
        assert re.match(
            rf"WARNING: {name} is at \d+ % \(warning from 0 % on\)\n{re.escape(standing)}$", told[0].said
        )
        assert re.match(rf"NOTICE: {name} is back at \d+ %\n$", told[2].said)
        assert [told[1].said, told[3].said] == [standing, ""]


def test_all_exceeded_limits_are_reported_at_once(stand: Stand) -> None:
    done = stand.run(
        "05.system", "monitor", **{FILE_SYSTEMS: f"{stand.directory}::0 /::0", MEMORY: "", LOAD: ":0"}
    )
    assert done.status == 1
    assert len(done.said.splitlines()) == 1
    assert done.said.count("the limit is") == 3


def test_a_missing_file_system_counts_if_it_has_a_limit(stand: Stand) -> None:
    gone = stand.directory / "gone"
    reason = f"cannot reach the directory '{gone}': No such file or directory\n"
    done = stand.run("05.system", "monitor", **quiet(**{FILE_SYSTEMS: f"{gone}:90"}))
    assert (done.status, done.said) == (0, f"TROUBLE: {reason}")
    done = stand.run("05.system", "monitor", **quiet(**{FILE_SYSTEMS: f"{gone}:90:95"}))
    assert (done.status, done.said) == (1, reason)


def test_a_file_system_that_hung_is_not_checked_again(stand: Stand) -> None:
    # The remains of an earlier event: a process that has not ended, and keeps its lock.
    keep = stand.state / "system" / str(stand.directory).strip("/").replace("/", "-")
    keep.mkdir(parents=True)
    with checks.locked(keep / "directory-check"):
        done = stand.run("05.system", "monitor", **quiet(**{FILE_SYSTEMS: f"{stand.directory}:90 /::0"}))
    trouble, reason = done.said.splitlines()
    assert trouble == f"TROUBLE: cannot reach the directory '{stand.directory}': its file system still hangs"
    # The other file system is checked nevertheless.
    assert (done.status, reason.startswith("file system '/' is at")) == (1, True)


@pytest.mark.parametrize(
    ("option", "value"),
    [
        (FILE_SYSTEMS, "/:ninety"),
        (FILE_SYSTEMS, "/:90:101"),
        (FILE_SYSTEMS, "/"),
        (FILE_SYSTEMS, "var:90"),
        (MEMORY, "80%"),
        (MEMORY, "80:90:95"),
        (LOAD, "-1"),
    ],
)
def test_a_broken_option_gives_one_clear_line(stand: Stand, option: str, value: str) -> None:
    done = stand.run("05.system", "monitor", **quiet(**{option: value}))
    assert done.status == 0
    assert re.match(
        rf"TROUBLE: cannot use {option}='{re.escape(value)}' of '.*/script.options': .*\n$", done.said
    )
