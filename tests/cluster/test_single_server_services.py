# SPDX-License-Identifier: GPL-3.0-or-later
"""A booted host after `ctdbctl serve`: its status and web UI, its first export and LUN, and its accounts."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from ctdbpy.client.connection import DEFAULT_SOCKET
from ctdbpy.lab.clients import initiator
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import booted
from tests.cluster import hung_mount
from tests.cluster.api_server import login_link
from tests.cluster.initiators import INITIATOR
from tests.cluster.page import CLUSTER_WORDS, open_page

pytestmark = [pytest.mark.release(large=True), pytest.mark.timeout(1800)]

PACKAGES = ("tgt", "libiscsi-bin", "nfs-ganesha", "nfs-ganesha-vfs", "libnfs-utils", "nftables", "conntrack")
TARGET = "iqn.2026-11.com.example:mail"
ADD_LUN = f"ctdbctl lun add {TARGET} /srv/disks/mail --size 4MiB --initiator {INITIATOR}"
UNITS = "nfs-ganesha nfs-ganesha-lock rpcbind rpcbind.socket rpc-statd rpc-statd-notify tgt"
SERVICES = f"""
    systemctl is-enabled {UNITS} || true
    ls /etc/ctdb/events/legacy
    ss -Hltn | awk '{{print $4}}' | sort
    ctdbctl dump
"""


@pytest.fixture(scope="module")
def lab():
    with booted.BootedLab(booted.image("4.25", packages=PACKAGES), 1, ssh=False, shared=False) as lab:
        (host,) = lab.nodes
        host.shell("ctdbctl serve /srv/docs --yes", timeout_s=600)
        host.shell("ctdbctl user add nina --password-file -; ctdbctl share grant docs nina", stdin=PASSWORD)
        yield lab
        print(lab.logs())


@pytest.fixture
def host(lab):
    return lab.nodes[0]


def refusal(host, script):
    done = host.run(script)
    print(done.stderr)
    assert done.returncode == 1, done
    return done.stderr


def use_disk(lab, address, command):
    argv = lab.client.network_argv(sys.executable, "-IS", initiator.__file__, address, TARGET, INITIATOR)
    lab.client.wait_for(f"iscsi-ls -i {INITIATOR} iscsi://{address} | grep Portal:{address}:3260")
    output = subprocess.check_output(argv, input=f"login\n{command}\n", text=True, timeout=60)
    return output.splitlines()[-1]


def test_the_status_shows_shares_space_and_clients_also_while_samba_hangs(lab, host):
    client = lab.client.spawn(f"smbclient //{host.public}/docs -U nina%{PASSWORD}")
    shows_client = f"ctdbctl status | grep 'SMB clients: *1 ({lab.client.public})'"
    host.wait_for(shows_client)
    host.wait_for("ctdbctl status | grep '^docs  *SMB  */srv/docs .*iB .*iB$'")
    print(text := host.shell("ctdbctl status"))
    assert not any(word in text for word in ("generation", "lmasters", "quorum", "homes"))
    assert {"generation", "lmasters", "quorum"} < json.loads(host.shell("ctdbctl --json status")).keys()
    host.shell("systemctl kill --signal=STOP smbd")
    try:
        host.wait_for(shows_client)
    finally:
        host.shell("systemctl kill --signal=CONT smbd")
        client.communicate("quit\n", timeout=60)


def test_the_web_ui_opens_during_its_start_and_says_nothing_of_a_cluster(host):
    assert "does not run" in refusal(host, "ctdbctl page")
    assert "#login=" in host.shell("systemctl start --no-block ctdbpy-api; ctdbctl page")
    with login_link(host.path(DEFAULT_SOCKET)) as link, open_page(link) as page:
        text = page.read_all_views()
    assert "/srv/docs" in text
    host.shell("systemctl stop ctdbpy-api")
    assert [words for words in (*CLUSTER_WORDS, "%S") if words in text] == []


@pytest.mark.parametrize("oldest", ["SMB3_11", "NT1", "SMB2_02"])
def test_the_health_check_leaves_no_error_in_the_log_of_smbd(host, oldest):
    host.shell(
        f"""
        sed -i '/server min protocol/d; /^.global.$/a server min protocol = {oldest}' /etc/samba/smb.conf
        systemctl restart smbd
        """
    )
    host.wait_for("ctdbctl script run monitor && ctdbctl status --check")
    assert "session_table" not in host.shell("cat /var/log/samba/log.*; journalctl -u smbd")


def test_the_status_names_a_usermod_that_was_undone_until_ctdbctl_does_the_same(host):
    command = "ctdbctl user set nina --add-group sales"
    host.shell("ctdbctl group add sales; usermod -aG sales nina")
    host.wait_for(f"ctdbctl status | grep '{command}'")
    print(host.shell("ctdbctl status"))
    assert "sales" not in host.shell("id nina")
    assert "sales" in host.shell(f"{command} >/dev/null; id nina")
    host.wait_for("ctdbctl status --check")


def test_a_refused_first_export_names_its_cause_and_leaves_no_server(lab, host):
    host.shell("mkdir /srv/memory; mount -t tmpfs tmpfs /srv/memory")
    before = host.shell(SERVICES)
    add = f"ctdbctl export add /srv/memory {lab.client.public}"
    drop_in = "/run/systemd/system/nfs-ganesha.service.d"
    broken = "[Service]\nExecStartPre=false\n"
    host.shell(f"mkdir -p {drop_in}; cat >{drop_in}/broken.conf; systemctl daemon-reload", stdin=broken)
    assert "nfs-ganesha" in refusal(host, add)
    assert host.shell(SERVICES) == before
    host.shell(f"rm -r {drop_in}; systemctl daemon-reload")

    error = refusal(host, add)
    assert "it is on tmpfs" in error and "Config File" not in error
    assert host.shell(SERVICES) == before
    assert "/srv/memory" not in host.shell("cat /etc/ganesha/*.conf")
    host.wait_for("ctdbctl status --check")

    # NFS-Ganesha takes the kind of a file system from this file.
    host.shell("rm -f /etc/mtab; echo disk /srv/memory ext4 rw 0 0 >/etc/mtab; touch /srv/memory/plan")
    host.shell(add)
    lab.client.wait_for(f"nfs-ls nfs://{host.public}/srv/memory | grep plan")
    host.wait_for("ctdbctl status | grep '^/srv/memory  *NFS .*iB$'")
    host.shell("ctdbctl export remove /srv/memory --yes")


def test_a_refused_first_lun_leaves_no_server(host):
    host.shell("mkdir -p /srv/disks; echo no whole block >/srv/disks/odd")
    before = host.shell(SERVICES)
    assert "whole blocks" in refusal(host, f"ctdbctl lun add {TARGET} /srv/disks/odd --initiator {INITIATOR}")
    assert host.shell(SERVICES) == before
    assert "no LUNs" in host.shell("ctdbctl lun list")
    assert "iscsi.supervisor" not in host.shell("ps -eww -o args")


def test_a_lun_needs_a_public_address_only_for_a_second_node(lab, host):
    public, leased = booted.ADDRESSES[:2]
    assert "ctdbctl ip add" in refusal(host, f"{ADD_LUN} --address {public}")
    print(host.shell(ADD_LUN))
    assert use_disk(lab, host.public, "write 0 8 letters") == "done"
    identity = use_disk(lab, host.public, "identity")
    host.wait_for(f"ctdbctl status | grep '^{TARGET}/1  *iSCSI'")

    host.public = leased
    lab.reset(host)
    assert use_disk(lab, leased, "read 0 8 letters") == "done"
    host.wait_for("ctdbctl script run monitor && ctdbctl status --check")
    assert "ctdbctl ip add" in refusal(host, "ctdbctl node add 10.0.0.2 --yes")

    host.shell(f"ctdbctl ip add {public}/24")
    for new in (leased, public):
        host.shell(f"ctdbctl lun set {TARGET} {new} --yes")
        assert use_disk(lab, new, "read 0 8 letters") == "done"
        assert use_disk(lab, new, "identity") == identity
        host.wait_for("ctdbctl script run monitor && ctdbctl status --check")


def test_the_status_answers_while_a_disk_hangs_and_the_databases_are_frozen(host):
    host.shell("ctdbctl share add usb /srv/usb; cat >hung.py", stdin=Path(hung_mount.__file__).read_text())
    host.shell("ctdb stop; systemd-run --unit=hung python3 /root/hung.py /srv/usb")
    try:
        host.wait_for("ctdbctl status | grep '^usb: cannot reach its directory: .*hangs'")
        host.wait_for("ctdbctl status | grep '^docs .*iB$'")
        print(host.shell("ctdbctl status"))
    finally:
        host.shell("systemctl stop hung; umount --lazy /srv/usb; ctdb continue")
