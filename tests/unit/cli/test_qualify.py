# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl qualify` refuses what it cannot do in one line, before it tests anything."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.cli.conftest import Run


@pytest.mark.release
@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        ([], 2, "name the directory where the cluster file system is mounted"),
        (["cluster"], 2, "'cluster' is not a full path"),
        (
            ["/", "--tests", "lock"],
            1,
            "there is no test 'lock'; the groups are places, nodes, network, locks",
        ),
        (
            ["/", "--spare-address", "192.0.2.9"],
            2,
            "'192.0.2.9' is not an IPv4 address with its prefix length",
        ),
        (["/", "--cut-off", "1"], 1, "cannot go on without a confirmation: node 1 will lose all its network"),
        (["/", "--cut-off", "0"], 1, "cannot cut node 0 off: this program runs there"),
        (["--last"], 1, "cannot show a report: this node has none; run 'ctdbctl qualify PATH'"),
        (["/nowhere", "--nodes", "0"], 1, "cannot test '/nowhere': node 0: 'names' failed: No such file"),
    ],
)
def test_what_cannot_be_done_is_refused(
    run: Run, tmp_path: Path, words: list[str], code: int, said: str
) -> None:
    (tmp_path / "nodes").write_text("127.0.0.1\n192.0.2.1\n")
    done = run("qualify", *words, CTDB_TEST_MODE="1", CTDB_BASE=str(tmp_path))
    assert (done.returncode, done.stdout) == (code, "")
    assert said in " ".join(done.stderr.split()), done.stderr


def test_one_node_is_tested_as_far_as_that_goes(run: Run, tmp_path: Path) -> None:
    (tmp_path / "nodes").write_text("127.0.0.1\n")
    where = {"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)}
    words = ("qualify", str(tmp_path), "--tests", "locks.woken,nodes.versions")
    done = run(*words, "--html", str(tmp_path / "page.html"), **where)
    assert done.returncode == 4, done.stderr
    assert "NOT TESTED: waiters are woken: it needs 2 nodes" in done.stdout
    assert "not tested" in (tmp_path / "page.html").read_text()
    assert run("qualify", "--last", **where).stdout == done.stdout
    again = run(*words, "--compare", **where)
    assert "No version, result or figure has changed." in again.stdout, again.stdout + again.stderr
