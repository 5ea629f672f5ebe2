# SPDX-License-Identifier: GPL-3.0-or-later
"""Seeds of `access_seeds`, and for each of its checkers a command with a deliberate fault."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from functools import partial

import pytest

from ctdbpy.admin.commands.answers import Done
from ctdbpy.errors import ClientError
from tests.cluster.access_seeds.case import CLOSED, NOT_EXPORTED, SMB_CONF, USERS, Case, Command, File
from tests.cluster.access_seeds.drawing import draw
from tests.cluster.access_seeds.run import Run, check_counts
from tests.cluster.access_seeds.stage import new_stage

TOP = f"{NOT_EXPORTED}/seed0"
#: All users can write in it, and the command is to take that right from carl.
PLAIN = Case(
    seed=0,
    top=TOP,
    teams={user: [] for user in USERS},
    tree=(
        File(".", "root", "users", 0o775),
        File("a.txt", "root", "users", 0o664),
        File(CLOSED, "root", "hr", 0o770),
    ),
    texts={SMB_CONF: f"[docs]\npath = {TOP}\nread only = no\ncreate mask = 664\n"},
    shares={"docs": "."},
    commands=(Command("share grant", {"share": "docs", "account": "carl", "read_only": True}),),
)


@pytest.fixture(scope="module")
def stage():
    with new_stage() as built:
        yield built


def play(stage, case):
    run = Run(stage, case)
    run.play()
    return run


@pytest.mark.parametrize(
    "seeds",
    [
        # Together, these have both versions of NFS, a grant, revokes and a disabled user.
        pytest.param((0, 4), id="few"),
        pytest.param(range(300), id="all", marks=[pytest.mark.long, pytest.mark.timeout(3 * 3600)]),
    ],
)
def test_clients_get_what_the_model_and_the_dry_runs_say(stage, seeds):
    runs = [play(stage, draw(seed)) for seed in seeds]
    if reports := [run.report() for run in runs if run.complaints]:
        pytest.fail("\n".join(reports), pytrace=False)
    assert not check_counts(sum((run.counts for run in runs), Counter()))


# -- mutants: each gets the stage, and the call that it replaces ----------------------------------


def followed_by(script):
    def mutant(stage, call):
        answer = call()
        stage.shell(script)
        return answer

    return mutant


def replaced_by(script):
    return lambda stage, _call: Done(stage.shell(script))


def refuse_too_late(_stage, call):
    call()
    raise ClientError("nothing was changed")


def overlook_the_files(_stage, call):
    answer = call()
    return replace(answer, rows=tuple(replace(row, write="yes") for row in answer.rows))


def overlook_later_files(_stage, call):
    answer = call()
    return replace(answer, changes=tuple(each for each in answer.changes if not each.creator))


#: The call, its mutant, and the checkers that have to complain.
MUTANTS = {
    "adoption drops a setting": (
        "share adopt",
        followed_by("net conf setparm docs 'read only' yes"),
        {"adoption_keeps_access"},
    ),
    "adoption leads to a copy": (
        "share adopt",
        followed_by(f"mv {TOP} {TOP}.old; cp -a {TOP}.old {TOP}"),
        {"adoption_keeps_destinations"},
    ),
    "model overlooks the files": ("share access", overlook_the_files, {"model_is_right"}),
    "dry run acts": ("dry run", lambda _stage, call: call(dry_run=False), {"dry_run_changes_nothing"}),
    "dry run overlooks later files": ("dry run", overlook_later_files, {"changes_are_announced"}),
    "grant refuses too late": (
        "share grant",
        refuse_too_late,
        {"refusal_changes_nothing", "dry_run_foresees_refusal"},
    ),
    "grant does nothing": (
        "share grant",
        replaced_by(":"),
        {"announcements_come_true", "command_has_its_effect"},
    ),
    "grant opens closed folders": (
        "share grant",
        lambda _stage, call: call(include_closed=True),
        {"closed_folder_stays_closed"},
    ),
    "grant lets another user in": (
        "share grant",
        followed_by(f"setfacl -m u:dora:rx {TOP}/{CLOSED}"),
        {"others_keep_their_access"},
    ),
    "grant disconnects everybody": (
        "share grant",
        followed_by("smbcontrol smbd close-share docs"),
        {"bystanders_stay_connected"},
    ),
    "grant disconnects nobody": (
        "share grant",
        replaced_by(f"setfacl -m u:carl:r {TOP}/a.txt"),
        {"losers_cannot_go_on"},
    ),
}


@pytest.mark.long
def test_the_case_of_the_mutants_passes_without_them(stage):
    run = play(stage, PLAIN)
    assert not run.complaints, run.report()


@pytest.mark.long
@pytest.mark.parametrize("fault", MUTANTS)
def test_each_checker_kills_a_mutant(stage, monkeypatch, fault):
    target, mutant, checkers = MUTANTS[fault]
    original = stage.call

    def call(name, **arguments):
        real = partial(original, name, **arguments)
        is_target = target == ("dry run" if arguments.get("dry_run") else name)
        return mutant(stage, real) if is_target else real()

    monkeypatch.setattr(stage, "call", call)
    run = play(stage, PLAIN)
    assert checkers <= run.complaints.keys(), run.report()


def test_a_model_that_knows_too_little_fails():
    assert check_counts(Counter({"answers": 100, "unknown answers": 10}))
    assert not check_counts(Counter({"answers": 100, "unknown answers": 9}))
