# SPDX-License-Identifier: GPL-3.0-or-later
"""Where SMB clients cannot be forwarded, a failback waits for their locks, and moves name what they break."""

from __future__ import annotations

from contextlib import closing

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.handles import HandleClient
from ctdbpy.lab.clients.programs import LinuxClient
from ctdbpy.lab.services import USER
from tests.cluster.smb_holders import held, replaced_smbstatus

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

TIMEOUT_S = 90


@pytest.fixture(scope="module")
def bed():
    with Bed(3, ["smb"]) as bed:
        for host in bed.nodes:
            bed.ctl("tunable set ConnectionDraining 0", host)
        yield bed


@pytest.fixture
def address(bed):
    """An address that has left its node. `fail_back` enables that node again."""
    bed.wait_balanced()
    (address,) = bed.holders()["n2"]
    bed.ctl("node disable n2 --yes")
    wait_until("the address has left", lambda: bed.host_of(address) not in ("n2", None), timeout_s=TIMEOUT_S)
    with bed.lab.network("c0"):
        yield address
    bed.ctl("node resume n2")


def fail_back(bed):
    """Enable the node, and wait until the status says that its failback waits."""
    bed.ctl("node enable n2")
    wait_until("it waits", lambda: "[failback_waits]" in bed.ctl("status", check=False), timeout_s=TIMEOUT_S)


def wait_for_failback(bed, address):
    wait_until("the address is back", lambda: bed.host_of(address) == "n2", timeout_s=TIMEOUT_S, pause_s=0.5)


def test_a_failback_waits_for_a_lock_and_comes_when_only_readers_are_left(bed, address):
    with closing(HandleClient(address, bed.share)) as client:
        client.close_file(client.open("read"))
        client.connection.call(smb.create("read", smb.READ, smb.OPEN, leased=True))
        handle = client.open("locked")
        client.lock(handle)
        fail_back(bed)
        assert bed.ctl("status --check").startswith("OK")
        assert "waits" in bed.ctl("ip distribute")
        assert held(bed.ctl(f"--json ip holders {address}")) == {"locked": ["lock", "writer", "cached locks"]}
        assert "/cluster/share/locked" in bed.ctl("ip holders")
        client.lock(handle, smb.UNLOCK)
        client.close_file(handle)
        wait_for_failback(bed, address)
    assert "failback_waits" not in bed.ctl("status")


@pytest.mark.long
def test_a_lock_that_comes_after_the_first_check_keeps_the_address_and_its_connection(bed, address):
    host = bed.host_of(address)
    # This smbstatus answers late, so that the test can take a lock when the answer is already known.
    late = '/var/tmp/smbstatus "$@"; test -e /run/checked && exit; touch /run/checked; sleep 1'
    with replaced_smbstatus(bed, host, late), closing(HandleClient(address, bed.share)) as client:
        # The first check would find the descriptor of a file that is opened late.
        client.close_file(client.open("late"))
        handle = client.connection.call(smb.create("late", smb.READ, smb.OPEN)).handle
        bed.cluster.tool("n2", "enable")
        bed.lab.wait_for(host, "test -e /run/checked", timeout_s=TIMEOUT_S)
        client.connection.call(smb.lock(handle, 0, 10, smb.LOCK_NOW))
        log = bed.cluster.log(host)
        wait_until("the node keeps it", lambda: f"keeps {address}" in log.read_text(), timeout_s=30)
        client.connection.call(smb.lock(handle, 0, 10, smb.UNLOCK))
        assert bed.host_of(address) == host
        HandleClient(address, bed.share).close()
    wait_for_failback(bed, address)


@pytest.mark.long
def test_a_lock_that_smbstatus_leaves_out_keeps_the_address(bed, address):
    """It does that if the file's record migrates meanwhile."""
    host = bed.host_of(address)
    blind = '/var/tmp/smbstatus "$@" | sed "/unlisted/d; /Locked files/d"; echo >>/run/checks'
    with replaced_smbstatus(bed, host, blind), closing(HandleClient(address, bed.share)) as client:
        client.close_file(client.open("unlisted"))
        handle = client.connection.call(smb.create("unlisted", smb.READ, smb.OPEN)).handle
        client.connection.call(smb.lock(handle, 0, 10, smb.LOCK_NOW))
        fail_back(bed)
        bed.lab.wait_for(host, "test $(wc -l </run/checks) -gt 3", timeout_s=TIMEOUT_S)
        client.connection.call(smb.lock(handle, 0, 10, smb.UNLOCK))
        assert bed.host_of(address) == host
    wait_for_failback(bed, address)


def test_one_command_makes_the_failback_now_and_names_what_it_breaks(bed, address):
    with closing(HandleClient(address, bed.share)) as client:
        client.open("forced")
        fail_back(bed)
        said = bed.lab.shell("n0", "ctdbctl ip distribute --now 2>&1")
        assert (
            said.index("/cluster/share/forced") < said.index("are distributed") and said.count("forced") == 1
        )
        assert bed.host_of(address) == "n2"


def test_a_move_and_a_drain_name_their_own_holders_and_go_on(bed, address):
    host = bed.host_of(address)
    (other,) = set(bed.holders()[host]) - {address}
    (third,) = {"n0", "n1"} - {host}
    with (
        closing(HandleClient(address, bed.share)) as moved,
        closing(HandleClient(other, bed.share)) as drained,
    ):
        moved.lock(moved.open("moved"))
        drained.open("drained", sharing=0)
        said = bed.ctl(f"ip move {address} {third}", check=False)
        assert f"'/cluster/share/moved' of {USER} at " in said and "drained" not in said
        assert bed.host_of(address) == third
        assert "/cluster/share/drained" in bed.ctl(f"node drain {host}", check=False)
        answer = bed.ctl(f"--json node drain {host} --yes")
        bed.ctl(f"node resume {host}")
    assert held(answer) == {"drained": ["writer", "share mode", "cached locks"]}


@pytest.mark.long
def test_linux_keeps_a_lock_that_only_it_knows_and_loses_no_write(bed, address):
    with LinuxClient(bed, address, ["smb"]) as client:
        client.run("echo 0 >/mnt/smb/count")
        hold = "flock 3; echo locked; until test -e ~/{0}; do sleep 0.5; done"
        add = (
            f"set -e; exec 3<>/mnt/smb/count; {hold.format('add')}; echo 1 >&3; sync /mnt/smb/count; echo ok"
        )
        client.run("echo 0 >/mnt/smb/guard")
        logs = [
            client.start(add, "add"),
            client.start(f"exec 3</mnt/smb/guard; {hold.format('end')}", "guard"),
        ]
        wait_until(
            "both are locked", lambda: all("locked" in each.read_text() for each in logs), timeout_s=60
        )
        host = bed.host_of(address)
        fail_back(bed)
        client.run("touch ~/add")
        wait_until("the write is done", lambda: "ok" in logs[0].read_text(), timeout_s=60)
        only_cached = {"guard": ["cached locks"]}
        wait_until("it is closed", lambda: held(bed.ctl("--json ip holders")) == only_cached, timeout_s=60)
        bed.ctl("ip distribute")
        assert bed.host_of(address) == host
        client.run("touch ~/end")
        wait_for_failback(bed, address)
        assert client.run("cat /mnt/smb/count").strip() == "1"


@pytest.mark.long
def test_durable_handles_carry_a_lock_through_a_move_only_after_share_continuous(bed, address):
    def reclaims_lock(name):
        with closing(HandleClient(address, "kept")) as client:
            handle = client.open(name)
            client.lock(handle)
            (target,) = {"n0", "n1"} - {bed.host_of(address)}
            bed.ctl(f"ip move {address} {target}")
            client.reconnect()
            try:
                client.reclaim(handle)
                client.lock(handle, smb.UNLOCK)
            except (smb.SmbError, smb.Disconnected):  # Samba 4.17 ends the connection.
                return False
            return True

    bed.ctl("share add kept /cluster/kept")
    assert not reclaims_lock("before")
    bed.ctl("share continuous kept --durable --yes")
    assert reclaims_lock("after")
    assert "durable, write-through" in bed.ctl("share list")
    dump = bed.ctl("dump")
    assert "continuous: durable" in dump and "write through: yes" in dump
    bed.lab.path("n0", "/run/nas.yaml").write_text(dump)
    bed.ctl("apply /run/nas.yaml --yes")
    assert bed.ctl("dump") == dump
    assert "could lock the same range" in bed.ctl(
        "export add /cluster/kept 10.78.0.0/24 --unsafe-acls", check=False
    )
    bed.ctl("share set kept --no-write-through")
    assert "durable, write-through" not in bed.ctl("share list")
    bed.ctl("share continuous kept --off")
    assert "durable" not in bed.ctl("share list") and not reclaims_lock("off")
