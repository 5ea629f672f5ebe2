# SPDX-License-Identifier: GPL-3.0-or-later
"""Seeds of `lives`. `python -m tests.cluster.lives` replays some."""

from __future__ import annotations

import io

import pytest

from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.waiting import wait_until
from tests.cluster.lives.hosts import CLIENT, Hosts
from tests.cluster.lives.life import Life, Options, play
from tests.cluster.lives.model import Failure, User
from tests.releases import RELEASE_0_5

pytestmark = [pytest.mark.release(large=True), pytest.mark.timeout(1800)]
SHORT_LIVES = [
    pytest.param(2, "split lose_node replace_elsewhere restore", id="lock", marks=pytest.mark.long),
    pytest.param(1, "power_off remove_absent_node power_on add_removed_host restore", id="arbiter"),
]
ON_CEPHFS = Options(samba="4.25", fs="cephfs")
IN_A_DOMAIN = Options(samba="4.25", setup="domain")


def live(seed, options):
    outcome = play(seed, options)
    if outcome.failure:
        pytest.fail(outcome.report, pytrace=False)
    assert outcome.counts["steps"] and outcome.counts["rights tried"]


@pytest.mark.parametrize(("seed", "only"), SHORT_LIVES)
def test_a_cluster_lives_through_its_worst_days(seed, only):
    live(seed, Options(only=tuple(only.split())))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(80))
def test_a_cluster_lives_through_years(seed):
    live(seed, Options())


@pytest.mark.long
@pytest.mark.parametrize("seed", range(80, 95))
def test_a_cluster_lives_in_a_domain(seed):
    live(seed, IN_A_DOMAIN)


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", range(95, 100))
def test_a_cluster_lives_on_cephfs(seed):
    live(seed, ON_CEPHFS)


@pytest.mark.long
@pytest.mark.parametrize(
    ("only", "complaint"),
    [(("lose_node", "remove_absent_node"), "dead end"), (("restore",), "has two owners")],
    ids=["dead node", "restore"],
)
def test_release_0_5_fails(only, complaint):
    assert complaint in play(0, Options(setup="majority", release=RELEASE_0_5, only=only)).failure


@pytest.mark.long
def test_the_checkers_notice_what_the_model_does_not_allow():
    with Hosts() as hosts, hosts.lab.network(CLIENT):
        life = Life(0, "lock", hosts, io.StringIO())
        life.live_first_day()
        checkers, admin, lab = life.checkers, life.admin, hosts.lab
        assert checkers.no_service()

        uid = lab.shell("n0", "id -u user1").strip()
        admin.run("user remove user1 --yes")
        # Debian's smb.conf makes an unknown user a guest.
        assert "user1 has NONE on home" in checkers.rights(lab.address("n0"))[0]

        admin.run(f"user add heir --uid {uid} --password-file -", stdin=PASSWORD)
        life.access.users["heir"] = User(PASSWORD)
        with pytest.raises(Failure, match="has two owners"):
            checkers.ids()

        admin.run("config set quorum none --yes")
        lab.silence("n0", "n1")
        lab.silence("n1", "n0")
        with pytest.raises(Failure, match="split brain"):
            wait_until("both nodes serve alone", checkers.one_brain, timeout_s=120, pause_s=1)
