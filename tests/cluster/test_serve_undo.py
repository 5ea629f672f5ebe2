# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl serve --undo` on a server that is broken in some way."""

from __future__ import annotations

import json

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.services import USER
from ctdbpy.lab.stack import booted, domain
from tests.cluster.sambas import NEWEST
from tests.cluster.single_server import (
    CRASH,
    OLD_SERVER,
    add_user,
    fresh_host,
    is_standalone,
    rights,
    wait_until_served,
)

pytestmark = [pytest.mark.release(large=True), pytest.mark.timeout(2400)]

SERVE, UNDO = "ctdbctl serve /srv/docs --yes", "ctdbctl serve --undo --yes"
DATABASES, SCRIPTS = "/var/lib/ctdb/persistent", "/var/lib/ctdb/scripts"
#: The steps of `serve`, each with the test that shows that it is done.
STEPS = {
    "folders": "test -e /etc/ctdbpy/local-folders",
    "configuration": "test -e /etc/ctdbpy/cluster.yaml",
    "daemon": "test -e /run/ctdb/ctdbd.socket",
    "commit": f"grep -qs samba/setup {DATABASES}/ctdbpy_shares.tdb.0",
    "smbd-stopped": "test ! -e /run/samba/smbd.pid",
    "import": f"test -e {DATABASES}/passdb.tdb.0",
    "smb.conf": "grep -q 'clustering = yes' /etc/samba/smb.conf",
    "script": "test -e /etc/ctdb/events/legacy/50.samba.script",
    "shares-committed": f"grep -qs share/old {DATABASES}/ctdbpy_shares.tdb.0",
    "shares-adopted": "grep -q 'adopted by ctdbctl' /etc/samba/smb.conf",
    "users": f"grep -qs user/olga {DATABASES}/ctdbpy_shares.tdb.0",
    "folder": "test -d /srv/docs",
}
#: The same for `serve --undo`.
UNDO_STEPS = (
    "test ! -e /run/ctdb/ctdbd.pid",
    "test -e /var/lib/samba/private/passdb.tdb.before-ctdbpy",
    "test -e /etc/ctdbpy/cluster.undone",
    "! grep -q 'clustering = yes' /etc/samba/smb.conf",
    "test ! -e /etc/ctdb/events/legacy/50.samba.script",
)
ABSENT_DISK = "echo 'LABEL=stick /mnt/usb ext4 defaults,nofail 0 0' >>/etc/fstab"


@pytest.fixture
def lab():
    with fresh_host() as lab:
        lab.nodes[0].shell(OLD_SERVER)
        assert rights(lab, "olga", "old") == "rw"
        yield lab


def kill_at(host, command, condition, then=""):
    """Fails if the command ends before the condition holds."""
    host.shell(f"{command} >&2 & until {condition}; do kill -0 $!; sleep 0.01; done; kill -9 $!\n{then}")


@pytest.mark.long
@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize("crash", ["", CRASH], ids=["alone", "daemon"])
def test_one_undo_follows_a_serve_that_was_killed(lab, step, crash):
    (host,) = lab.nodes
    kill_at(host, SERVE, STEPS[step], crash)
    host.shell(UNDO)
    assert rights(lab, "olga", "old") == "rw" and is_standalone(host)
    if crash:
        host.shell(f"{SERVE}; ctdbctl share grant docs olga")
        assert rights(lab, "olga", "old") == rights(lab, "olga", "docs") == "rw"
        host.wait_for("ctdbctl status --check")


def test_an_absent_disk_never_costs_the_other_shares(lab):
    (host,) = lab.nodes
    host.shell(f"mkdir /mnt/usb; printf '[usb]\\npath = /mnt/usb\\n' >>/etc/samba/smb.conf; {ABSENT_DISK}")
    for refused in (
        "ctdbctl serve /mnt/usb --yes",
        f"touch /mnt/usb/in-use; {SERVE} --dry-run",
        SERVE,
        f"rm /mnt/usb/in-use; printf '[homes]\\npath = /mnt/usb\\n' >>/etc/samba/smb.conf; {SERVE}",
    ):
        refusal = host.run(refused).stderr
        assert "nothing was changed" in refusal and "'/mnt/usb' is not mounted" in refusal
    assert rights(lab, "olga", "old") == "rw" and not host.path("/etc/ctdbpy/cluster.yaml").exists()
    host.shell("sed -i '$d' /etc/samba/smb.conf")

    # The disk goes after the rehearsal, so the node closes its share.
    host.shell("mount -t tmpfs tmpfs /mnt/usb")
    host.shell(f"{SERVE} & until {STEPS['daemon']}; do sleep 0.1; done; umount /mnt/usb; wait $!")
    host.wait_for("ctdbctl status | grep 'has closed.*usb'")
    assert rights(lab, "olga", "old") == "rw"
    host.shell(UNDO)
    assert rights(lab, "olga", "old") == "rw" and is_standalone(host)

    assert "if '/mnt/usb' is unmounted" in host.shell(f"mount -t tmpfs tmpfs /mnt/usb; {SERVE}")
    lab.reset(host)
    lab.client.shell("ip neighbour flush all")  # The lab boots a host with a new MAC address.
    host.wait_for("ctdbctl status | grep 'has closed.*usb'")
    assert rights(lab, "olga", "old") == "rw"
    host.shell(f"{UNDO}; ! grep closed-shares /etc/samba/smb.conf")
    assert rights(lab, "olga", "old") == "rw" and is_standalone(host)


@pytest.mark.long
def test_serve_makes_no_folder_on_an_absent_disk_that_fstab_does_not_know(lab):
    (host,) = lab.nodes
    host.shell("mkdir /mnt/pool; printf '[pool]\\npath = /mnt/pool/data\\n' >>/etc/samba/smb.conf")
    assert "is its file system mounted?" in host.run("ctdbctl serve /mnt/pool/new --yes").stderr
    assert host.shell("ls -A /mnt/pool") == ""


@pytest.mark.long
def test_serve_closes_only_the_share_of_an_absent_disk_until_that_is_mounted(lab):
    (host,) = lab.nodes

    def size(command):
        answer = json.loads(host.run(f"ctdbctl --json {command}").stdout)
        rows = answer.get("overview", answer)["shares"]
        return next(each["size_bytes"] for each in rows if each["share"] == "usb")

    host.shell(f"install -d -m 777 /mnt/usb; {ABSENT_DISK}")
    host.shell("printf '[usb]\\npath = /mnt/usb\\nread only = no\\n' >>/etc/samba/smb.conf")
    for option in ("--dry-run", ""):
        assert "'usb' will be closed for now" in host.shell(f"{SERVE} {option}")
    assert (rights(lab, "olga", "old"), rights(lab, "olga", "usb")) == ("rw", "")
    assert size("status") is size("share list") is None
    assert host.shell("ls -A /mnt/usb") == ""

    host.shell("mount -t tmpfs -o size=8M tmpfs /mnt/usb")
    wait_until_served(lab, "olga", "usb")
    assert size("status") == size("share list") == 8 << 20


def test_undo_closes_the_web_ui_also_after_a_boot(lab):
    (host,) = lab.nodes

    def is_open():
        return not lab.client.run(f"timeout 10 bash -c 'exec 3<>/dev/tcp/{host.public}/4380'").returncode

    host.shell(f"{SERVE}; ctdbctl page --open; systemctl enable ctdbpy-api")
    assert is_open()
    assert "web UI" not in host.shell(f"{UNDO} 2>&1")
    assert not is_open() and host.run("systemctl is-enabled ctdbpy-api").stdout == "disabled\n"

    # A server that no unit has started.
    host.shell(f"{SERVE}; ctdbctl page --close; systemctl stop ctdbpy-api")
    host.shell(f"setsid -f ctdbpy-api --listen {host.public} >/dev/null 2>&1")
    wait_until("the port is open", is_open, timeout_s=120, pause_s=1)
    host.shell(UNDO)
    assert not is_open()


@pytest.mark.long
def test_committed_changes_count_although_the_node_hangs_and_undo_is_killed(lab):
    (host,) = lab.nodes
    host.shell(f"{SERVE}; ctdbctl share add gone /srv/gone")
    for name in ("nina", "paul"):
        add_user(host, name)
    assert rights(lab, "paul", "gone") == rights(lab, "otto", "old") == rights(lab, "nina", "docs") == "rw"
    hung_reconciler = host.spawn(f"exec flock {SCRIPTS}/nas/run.lock sh -c 'echo locked; exec sleep 900'")
    assert hung_reconciler.stdout.readline() == "locked\n"
    for command in (
        "user remove otto",
        "user remove paul",
        "share remove gone",
        "share set docs --read-only",
    ):
        before = host.shell("ctdb getdbseqnum ctdbpy_shares.tdb").strip()
        confirmed = f"ctdbctl {command} --yes" if "remove" in command else f"ctdbctl {command}"
        kill_at(host, confirmed, f"sleep 1; test $(ctdb getdbseqnum ctdbpy_shares.tdb) != {before}")
    assert rights(lab, "paul", "gone") == "rw"

    for condition in UNDO_STEPS:
        kill_at(host, UNDO, condition)
    for command in (UNDO, SERVE):
        host.shell(command)
        assert is_standalone(host) == (command == UNDO)
        assert [rights(lab, name, "old") for name in ("olga", "nina", "otto", "paul")] == ["rw", "rw", "", ""]
        assert (rights(lab, "nina", "docs"), rights(lab, "nina", "gone")) == ("r", "")
    host.wait_for("ctdbctl status --check")


@pytest.mark.long
@pytest.mark.parametrize(
    "damage",
    [
        f"echo '[(' | tee /etc/ctdbpy/cluster.yaml /etc/ctdb/functions {DATABASES}/ctdbpy_shares.tdb.0",
        "cp /etc/samba/smb.conf.before-ctdbpy /etc/samba/smb.conf",
        f"rm {DATABASES}/registry.tdb.0",
    ],
    ids=["own-files", "old-smb.conf", "registry"],
)
def test_undo_needs_neither_the_daemon_nor_sound_files(lab, damage):
    (host,) = lab.nodes
    host.shell(f"{SERVE}; ctdbctl user remove otto --yes")
    add_user(host, "nina")
    host.shell(f"{CRASH}\n{damage}\n{UNDO}")
    assert [rights(lab, name, "old") for name in ("olga", "nina", "otto")] == ["rw", "rw", ""]
    assert rights(lab, "nina", "docs") == "rw" and is_standalone(host)

    # A second one must not bring back what the administrator has removed since.
    host.shell(f"smbpasswd -x nina; {UNDO}")
    assert [rights(lab, name, "old") for name in ("olga", "nina")] == ["rw", ""]


@pytest.mark.long
def test_the_package_stays_and_serves_if_samba_cannot_get_its_databases(lab):
    (host,) = lab.nodes
    obstacle = "/var/lib/samba/registry.tdb.new"
    host.shell(f"{SERVE}; ctdbctl share continuous old --yes")
    for damage, repair in (
        (
            "cp /etc/samba/smb.conf .; cp /etc/samba/smb.conf.before-ctdbpy /etc/samba/smb.conf",
            "cp smb.conf /etc/samba",
        ),
        (f"mkdir {obstacle}", f"rmdir {obstacle}"),
    ):
        assert "the package stays" in host.run(f"{damage}; dpkg --remove ctdbpy").stderr
        host.shell(repair)
        wait_until_served(lab, "olga", "old")
    host.shell("dpkg --remove ctdbpy")
    assert rights(lab, "olga", "old") == "rw" and is_standalone(host)
    assert "Disk|old" in lab.client.shell(f"smbclient -NgL {host.public}")


@pytest.mark.long
def test_users_that_undo_setup_has_left_behind_are_given_back_and_later_removals_last():
    with fresh_host() as lab:
        (host,) = lab.nodes
        host.shell(f"{SERVE}; ctdbctl group add sales")
        for name in ("nina", "paul"):
            add_user(host, name)
        host.shell(f"ctdbctl user set nina --add-group sales; ctdbctl share undo-setup --yes; {UNDO}")
        assert rights(lab, "nina", "docs") == rights(lab, "paul", "docs") == "rw"
        host.shell(f"gpasswd --delete nina sales; userdel --force paul; {SERVE}")
        assert (rights(lab, "nina", "docs"), rights(lab, "paul", "docs")) == ("rw", "")
        assert "sales" not in host.shell("id nina")


@pytest.mark.long
def test_a_server_that_ctdbctl_has_joined_to_a_domain_stays_its_member():
    user = f"{domain.WORKGROUP}/{USER}"
    with booted.BootedLab(booted.image(NEWEST), 1, domain=True, ssh=False) as lab:
        (host,) = lab.nodes
        host.shell(f"install -d -m 777 /srv/docs; {SERVE}")
        host.shell(
            f"ctdbctl domain join {domain.REALM} --name nas --user Administrator --password-file - --yes",
            stdin=domain.ADMIN_PASSWORD,
        )
        for command in ("true", "dpkg --purge ctdbpy", f"dpkg --install ctdbpy.deb; {SERVE}"):
            host.shell(f"{command}; wbinfo --check-secret")
            assert rights(lab, user, "docs") == "rw"
