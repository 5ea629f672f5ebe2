# SPDX-License-Identifier: GPL-3.0-or-later
"""After `serve`, and after the way back, each client gets what it got before."""

from __future__ import annotations

import json
import shutil
import sys

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.services import PASSWORD
from tests.cluster.old_server import GUEST, OldServer
from tests.releases import RELEASE_0_4, ROOT, build_release

pytestmark = [pytest.mark.release, pytest.mark.timeout(1200)]

MAIN = "/etc/samba/smb.conf"
SMB_CONF = """
[global]
default service = docs
include = /etc/samba/user-%U.conf
[homes]
read only = no
[TimeMachine]
path = /cluster/tm
[docs]
path = /cluster/docs
comment = The "best" of %h
guest ok = yes
[later]
path = /cluster/later
valid users = %S timemachine
[varies]
path = /cluster/varies
[global]
read only = no
"""
NAMES = ("user@example.org", "büro", "front desk", "svc$", "4711")
PAIRS = [
    *(("timemachine", share) for share in ("TimeMachine", "homes", "later", "varies", "nothing")),
    *((user, "docs") for user in (*NAMES, "twin", "off", GUEST)),
    ("büro", "varies"),
]


@pytest.fixture
def server():
    with OldServer() as server:
        server.lab.path("n0", MAIN).write_text(SMB_CONF)
        variant = "[varies]\npath = /cluster/varies\nread only = no\n"
        server.lab.path("n0", "/etc/samba/user-timemachine.conf").write_text(variant)
        for name in ("tm", "docs", "later", "varies"):
            server.add_folder(f"/cluster/{name}")
        server.add_user("timemachine", "-u 3000")
        server.start_samba()
        yield server


def wait_until_gets(server, user, share, expected):
    wait_until(
        f"{user} gets {expected}", lambda: server.gets(user, share) == expected, timeout_s=120, pause_s=3
    )


def install(server, tree):
    """Give the host the event scripts of a tree. Returns the command for its ctdbctl."""
    data = server.lab.path("n0", "/var/local/ctdbpy")
    for script in (tree / "eventscripts").glob("*.script"):
        shutil.copy(script, data / "events/legacy")
    shutil.copy(tree / "eventscripts/functions", data)
    server.shell(f"echo export PYTHONPATH={tree} >/etc/ctdb/script.options")
    return f"env PYTHONPATH={tree} {sys.executable} -P -m ctdbpy.cli"


def test_odd_shares_and_accounts_keep_their_clients(server):
    def access():
        return {pair: server.gets(*pair) for pair in PAIRS}, server.lists("timemachine")

    for name in (*NAMES, "off"):
        server.add_user(name)
    server.add_user("twin", "-o -u 3000")
    server.shell("smbpasswd -d off")
    before = access()
    lines = "printf 'passdb backend = smbpasswd\\nconfig file = /etc/samba/user-%%U.conf\\n'"
    said = server.shell(
        f"cp {MAIN} /tmp; {lines} >>{MAIN}; ! ctdbctl serve /cluster/tm/a --dry-run; cp /tmp/smb.conf {MAIN}"
    )
    assert all(each in said for each in ("'passdb backend = tdbsam'", "'config file'", "it has files of"))
    for option in ("--dry-run", "--yes"):
        said = server.shell(f"ctdbctl serve {option}")
        assert all(f"'{name}':" in said for name in ("TimeMachine", "varies", "4711", "twin"))
    assert "adopted 2 shares" in said and "adopted 6 users" in said
    assert access() == before
    assert "nothing to change" in server.shell("ctdbctl dump >/tmp/dump || :; ctdbctl apply /tmp/dump")

    server.add_user("later")
    wait_until_gets(server, "later", "later", "/cluster/later")
    server.shell("ctdbctl share remove later --yes; ! grep placeholder /etc/samba/smb.conf")
    server.shell("ctdbctl apply /tmp/dump; ctdbctl serve --undo --yes")
    server.wait_for_samba()
    assert access() == before
    server.add_user("docs")
    assert server.gets("docs", "docs") == "/cluster/docs"


@pytest.mark.long
def test_an_old_smb_conf_admits_no_removed_or_disabled_user(server):
    for name in ("gone", "off"):
        server.add_user(name)
    server.shell("ctdbctl serve --yes; ctdbctl user remove gone --yes; ctdbctl user disable off")
    server.shell(f"echo {PASSWORD} | ctdbctl user password off --password-file -")
    assert server.gets("off", "docs") == "ACCOUNT_DISABLED"
    users = json.loads(server.shell("ctdbctl --json user list"))["users"]
    assert [each["user"] for each in users if each["is_disabled"]] == ["off"]
    server.shell("ctdb shutdown; cp /etc/samba/smb.conf.before-ctdbpy /etc/samba/smb.conf")
    server.lab.wait_for("n0", "! ss -ltn | grep :445")
    server.start_samba()
    found = [server.gets(name, "docs") for name in ("gone", "off", "timemachine")]
    assert found == ["LOGON_FAILURE", "ACCOUNT_DISABLED", "/cluster/docs"]


@pytest.mark.long
def test_a_server_that_release_0_4_has_changed_is_repaired_and_can_go_back_to_it(server):
    def restart(tree):
        server.shell("ctdb shutdown")
        server.lab.wait_for("n0", "test ! -e /run/ctdb/ctdbd.pid")
        install(server, tree)
        server.shell(f"PYTHONPATH={tree} {sys.executable} -P -m ctdbpy.daemon.ctdbd")
        server.lab.wait_for("n0", "ctdb nodestatus", timeout_s=300)

    release = build_release(RELEASE_0_4)
    old = install(server, release)
    server.shell(f"{old} serve --yes")
    assert server.gets("timemachine", "TimeMachine") == "/cluster/home/timemachine rw"

    restart(ROOT)
    wait_until_gets(server, "timemachine", "TimeMachine", "/cluster/tm")
    assert "'varies' differently" in server.shell("ctdbctl config check || :")
    for name in ("front desk", "off"):
        server.add_user(name)
    server.shell("ctdbctl user adopt --all; ctdbctl user disable off")

    restart(release)
    assert "front desk" in server.shell(f"{old} user set off --description away; {old} dump")
    assert [server.gets(name, "docs") for name in ("front desk", "off")] == [
        "/cluster/docs",
        "ACCOUNT_DISABLED",
    ]
    assert server.gets("timemachine", "TimeMachine") == "/cluster/tm"

    server.shell(f"{old} serve --undo --yes; sed -i '/so that smbd/,/placeholders/d' /etc/samba/smb.conf")
    install(server, ROOT)
    assert "look there for files" in server.shell("ctdbctl serve --undo --yes")
    wait_until_gets(server, "timemachine", "TimeMachine", "/cluster/tm")
    assert server.gets("off", "docs") == "ACCOUNT_DISABLED"
