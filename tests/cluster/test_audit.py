# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl events` says who has changed the NAS, on each node and after restarts."""

from __future__ import annotations

import json

import pytest

from ctdbpy.lab.bed import Bed
from tests.cluster.api_server import LIMIT_S, spawn_api
from tests.cluster.page import page_of

pytestmark = pytest.mark.release

SECRET = "Sesame-word-1"


def changes(bed, host="n0"):
    return json.loads(bed.ctl("--json events --changes", host))["events"]


def summary(bed):
    return [(e["change"]["entry"], e["change"]["action"], e["change"]["user"]) for e in changes(bed)]


def sudo(bed, user, line, secret=""):
    bed.lab.shell("n0", f"echo {secret} | SUDO_USER={user} ctdbctl {line}", timeout_s=240)


def test_changes_reach_a_node_that_was_away_and_outlast_a_restore_and_a_restart():
    with Bed(2, []) as bed:
        sudo(bed, "alice", "group add early")
        bed.ctl("node stop 1 --yes")
        # Its databases are frozen now.
        assert "group 'early' added by 'alice' with ctdbctl group add" in bed.ctl("events", "n1")

        sudo(bed, "alice", "share add payroll /cluster/payroll")
        sudo(bed, "alice", "user add trainee --password-file -", SECRET)
        sudo(bed, "bob", "share grant payroll trainee")
        sudo(bed, "bob", "share set payroll --guest")
        for port in (8080, 8081):
            sudo(bed, "bob", "alert add hook --url-file -", f"json://127.0.0.1:{port}/{SECRET}")
        bed.ctl("db backup ctdbpy_shares.tdb /tmp/shares")
        sudo(bed, "bob", "group add late")
        sudo(bed, "carol", "db restore /tmp/shares --yes")

        assert summary(bed)[-3:] == [
            ("group/late", "added", "bob"),
            ("database/ctdbpy_shares.tdb", "restored", "carol"),
            ("group/late", "removed", "carol"),
        ]
        for text in (bed.ctl("events"), bed.lab.shell("n0", "cat /var/log/ctdb/log.ctdb")):
            print(text)
            assert "share 'payroll' added by 'alice' with ctdbctl share add: name 'payroll'" in text
            assert "user 'trainee' changed by 'alice' with ctdbctl user add: password '(hidden)'" in text
            assert "by 'bob' with ctdbctl share grant: permissions.trainee 'modify'" in text
            assert "options.guest ok 'yes'" in text
            assert "receiver 'hook' changed by 'bob' with ctdbctl alert add: url '(hidden)'" in text
            assert SECRET not in text

        known = changes(bed)
        bed.on_all_nodes(bed.stop_daemon)
        bed.on_all_nodes(bed.start_daemon)
        bed.wait_balanced()
        assert changes(bed, "n0") == changes(bed, "n1") == known


@pytest.mark.long
def test_the_web_ui_and_a_watching_command_show_changes_as_they_come():
    with Bed(1, []) as bed:
        lab = bed.lab
        sudo(bed, "alice", "group add early")
        lab.spawn("n0", ["ctdbctl", "events", "--watch"], lab.path("n0", "/tmp/watched"))
        spawn_api(lab, "n0")
        with page_of(lab) as page:
            page.visit("users/groups")
            page.run("group-add", group="late")
            page.see("#list", "@early", "@late")
            page.visit("events/changes")
            page.see("#list", "group 'early' added by 'alice'", "group 'late' added by", "with the web UI")
        lab.wait_for("n0", "grep 'with the web UI' /tmp/watched", timeout_s=LIMIT_S)
        assert lab.shell("n0", "cat /tmp/watched").count(" change: ") == 2
