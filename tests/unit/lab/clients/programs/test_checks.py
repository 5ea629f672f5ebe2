# SPDX-License-Identifier: GPL-3.0-or-later
"""The checks accept what the real programs have stored, and notice damage."""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing

import pytest

from ctdbpy.lab.clients.programs import worker
from ctdbpy.lab.clients.programs.checks import Evidence, wrong_data
from ctdbpy.lab.clients.programs.worker import AFFECTED, COMMON, OTHER, Step


def step(value="", error=""):
    return Step("", "", 0.0, error, value, False, False)


def punch_hole(path):
    path.chmod(0o600)
    with path.open("r+b") as file:
        file.write(bytes(20))


def delete_row(evidence):
    with closing(sqlite3.connect(evidence.common, isolation_level=None)) as database:
        database.execute("delete from rows where rowid = 1")


def forget_commit(evidence):
    worker._run("git", "-C", str(evidence.own("0")), "reset", "HEAD^")


def case(program, damage, words, *marks):
    needs = [pytest.mark.programs(program)] if program in ("git", "rsync", "fio") else []
    return pytest.param(program, damage, words, marks=[*needs, *marks], id=f"{program}-{words}")


@pytest.mark.parametrize(
    ("program", "damage", "words"),
    [
        case("git", lambda each: (each.own("0") / ".git/index.lock").touch(), "left behind"),
        case("git", lambda each: punch_hole(next(each.own("0").glob(".git/objects/??/*"))), "fsck"),
        case("git", forget_commit, "commits are lost"),
        case("sqlite3", delete_row, "rows are lost"),
        case("sqlite3", lambda each: punch_hole(each.common), "damaged"),
        case("tar", lambda each: punch_hole(each.own("1") / "sub/large"), "differs"),
        case("rsync", lambda each: (each.own("0") / "empty").unlink(), "differs"),
        case("rsync", lambda each: (each.own("0") / ".empty.a0UA49").touch(), "left behind"),
        case("cp", lambda each: (each.own("1") / "file7").unlink(), "differs"),
        case("fio", lambda each: punch_hole(each.own("0")), "hole", pytest.mark.release),
        case("dd", lambda each: punch_hole(each.own("0")), "hole"),
        case("dd", lambda each: os.truncate(each.own("0"), 8), "8 of"),
        case("counter", lambda each: each.common.write_text("1"), "last update"),
    ],
)
def test_a_check_accepts_its_programs_files_until_they_are_damaged(
    tmp_path, monkeypatch, program, damage, words
):
    monkeypatch.setattr(worker, "_SOURCE", str(tmp_path / "tree"))
    worker._make_source()
    for name in (AFFECTED, COMMON):
        (tmp_path / name).mkdir()
    running = worker.PROGRAMS[program](str(tmp_path), AFFECTED, lambda _flag: False)
    values = [running.step(0), running.step(1), running.finish()]
    evidence = Evidence(tmp_path, AFFECTED, {AFFECTED: list(map(step, values))})
    assert wrong_data(program, evidence) == []
    damage(evidence)
    (found,) = wrong_data(program, evidence)
    assert words in found


@pytest.mark.parametrize(
    ("program", "affected", "other", "found"),
    [
        ("counter", step("1"), step("1"), ["updates under a lock are lost: 1"]),
        ("holder", step(), step(), []),
        ("holder", step(), step("stolen"), ["the lock has two holders, and neither is told"]),
        ("holder", step(error="EIO"), step("stolen"), ["the lock is lost, and its holder has got an error"]),
    ],
)
def test_two_holders_of_a_lock_count_once(tmp_path, program, affected, other, found):
    steps = {AFFECTED: [affected], OTHER: [other]}
    assert [text for side in steps for text in wrong_data(program, Evidence(tmp_path, side, steps))] == found
