# SPDX-License-Identifier: GPL-3.0-or-later
"""Real daemons and Debian's smbd at two sites, with a line of 200 ms between them that loses packets."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest
import yaml

from benchmarks.site_stage import LOGIN, MAIN, REMOTE, SiteStage, finish, site_stage
from ctdbpy.lab.clients import smb
from ctdbpy.lab.waiting import wait_until

LIMIT_S = 60.0


@pytest.fixture
def stage() -> Iterator[SiteStage]:
    with site_stage("ctdbpy", secure=True, patient=True) as made:
        yield made


def ctdbctl(stage: SiteStage, host: str, *arguments: str, works: bool = True) -> str:
    done = stage.lab.ctdbctl(host, *arguments, timeout_s=LIMIT_S)
    assert (done.returncode == 0) is works, done.stdout + done.stderr
    return done.stdout if works else " ".join((done.stdout + done.stderr).split())


def main_site(stage: SiteStage, host: str) -> str:
    sites = json.loads(ctdbctl(stage, host, "--json", "cluster", "sites"))["sites"]
    return next(str(site["site"]) for site in sites if site["role"] == "main")


def append(stage: SiteStage, host: str, name: str, tag: str) -> dict[str, Any]:
    answer = stage.workers[host].ask("append", name=name, tag=tag, count=2, limit_s=LIMIT_S)
    assert len(answer["took_s"]) == 2
    return answer


@pytest.mark.long
def test_passwords_and_locks_hold_at_both_sites(stage: SiteStage) -> None:
    stage.start_samba()
    for host in (MAIN[0], REMOTE):
        stage.workers[host].ask("open", address=stage.lab.address(host), login=LOGIN)
    for here, there in ((MAIN[0], REMOTE), (REMOTE, MAIN[0])):
        assert stage.workers[here].ask("lock", flags=smb.LOCK_NOW)["status"] == smb.OK
        assert stage.workers[there].ask("lock", flags=smb.LOCK_NOW)["status"] != smb.OK
        stage.workers[here].ask("lock", flags=smb.UNLOCK)
        stage.set_password(here, f"from-{here}")
        wait_until("it works", partial(stage.logs_in, there, f"from-{here}"), timeout_s=LIMIT_S)
        assert not stage.logs_in(there, LOGIN[1])

    def main_gets_lock() -> bool:
        return bool(stage.workers[MAIN[0]].ask("lock", flags=smb.LOCK_NOW)["status"] == smb.OK)

    assert stage.workers[REMOTE].ask("lock", flags=smb.LOCK_NOW)["status"] == smb.OK
    assert not main_gets_lock()
    stage.cut()
    wait_until("the lock of the lost site is free", main_gets_lock, timeout_s=LIMIT_S)
    assert not stage.generation(REMOTE), "that site has stopped before"
    stage.mend()
    stage.wait_whole()


@pytest.mark.long
def test_a_remote_listing_moves_no_record_of_a_file_and_writes_still_see_each_lock(stage: SiteStage) -> None:
    stage.start_samba()
    far, near = stage.smb_worker(REMOTE), stage.smb_worker(MAIN[0])
    near.ask("open_files", names=[f"file-{number}" for number in range(20)])
    far.ask("list_share")
    assert far.ask("owned", name="locking.tdb")["records"] <= 1, "only that of the directory"
    for _ in range(3):
        assert far.ask("write")["status"] == smb.OK
        assert near.ask("lock", flags=smb.LOCK_NOW)["status"] == smb.OK
        assert far.ask("write")["status"] != smb.OK
        near.ask("lock", flags=smb.UNLOCK)


@pytest.mark.release
def test_a_site_that_is_cut_off_says_so_and_returns_without_losing_a_commit(stage: SiteStage) -> None:
    answers = [append(stage, REMOTE, "cut.tdb", "before")]
    stage.workers[MAIN[0]].ask("change", key="held")
    assert stage.workers[REMOTE].ask("change", key="held")["value"] == 2
    stage.workers[REMOTE].ask("hold", name="cut.tdb")
    stage.cut()
    assert stage.workers[MAIN[1]].ask("change", key="held")["value"] == 2, "from the lmaster's copy"
    answers.append(append(stage, MAIN[0], "cut.tdb", "alone"))
    cut_off = "site 'branch' is cut off from the main site 'home'"
    wait_until("it says so", lambda: cut_off in ctdbctl(stage, REMOTE, "status"), timeout_s=LIMIT_S)
    assert " OK " not in ctdbctl(stage, REMOTE, "status")
    stage.mend()
    stage.wait_whole()
    assert not finish(stage.workers[REMOTE])["is_committed"], "it has read before the last commits"
    stage.check_history("cut.tdb", answers)
    assert stage.workers[REMOTE].ask("change", key="held")["value"] == 3


@pytest.mark.long
def test_a_promoted_site_goes_on_alone_and_gives_its_role_back(stage: SiteStage) -> None:
    answers = [append(stage, REMOTE, "promoted.tdb", "before")]
    stage.cut()
    for tag in ("lost", "gone"):
        append(stage, MAIN[0], "promoted.tdb", tag)
    for host in MAIN:
        stage.cluster.kill(host)
    assert "there are home, branch" in ctdbctl(stage, REMOTE, "cluster", "promote", "rome", works=False)
    assert "--yes" in ctdbctl(stage, REMOTE, "cluster", "promote", "branch", works=False)
    ctdbctl(stage, REMOTE, "cluster", "promote", "Branch", "--yes")
    answers.append(append(stage, REMOTE, "promoted.tdb", "alone"))

    stage.mend()
    for host in MAIN:
        stage.cluster.start(host)
    stage.wait_whole()
    assert main_site(stage, MAIN[1]) == "branch"
    ctdbctl(stage, MAIN[0], "cluster", "promote", "home", "--yes")
    stage.wait_whole()
    assert main_site(stage, REMOTE) == "home"
    stage.check_history("promoted.tdb", answers)
    assert "lost0" not in stage.workers[MAIN[0]].ask("words", name="promoted.tdb")["words"]


@pytest.mark.long
def test_a_promoted_site_deletes_the_nodes_that_are_lost_for_good(stage: SiteStage) -> None:
    for host in MAIN:
        stage.cluster.kill(host)
    wait_until("it is cut off", lambda: "cut off" in ctdbctl(stage, REMOTE, "status"), timeout_s=LIMIT_S)
    ctdbctl(stage, REMOTE, "cluster", "promote", "branch", "--yes")
    directory = stage.lab.path(REMOTE, "/etc/ctdbpy")
    settings = yaml.safe_load((directory / "cluster.yaml").read_text()) | {"main site": "branch"}

    def apply() -> None:
        (directory / "new.yaml").write_text(yaml.safe_dump(settings))
        ctdbctl(stage, REMOTE, "config", "apply", "/etc/ctdbpy/new.yaml", "--skip-unreachable", "--yes")

    apply()
    for node in settings["nodes"][: len(MAIN)]:
        node["deleted"] = True
    apply()
    append(stage, REMOTE, "promoted.tdb", "alone")
    assert "DISCONNECTED" not in ctdbctl(stage, REMOTE, "status")
