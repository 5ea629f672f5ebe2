# SPDX-License-Identifier: GPL-3.0-or-later
"""The daily jobs through the API under its shipped unit, on CephFS. Real clients confirm the effects."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import datetime

import pytest

from ctdbpy.api.client import Client
from ctdbpy.errors import ClientError
from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.handles import HandleClient
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import StackSpec
from tests.cluster.api_server import unix
from tests.cluster.sambas import NEWEST
from tests.cluster.transparent import address_of

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

PASSPHRASE = "correct horse battery"
NEW_ADDRESS = "10.78.0.219"


@pytest.fixture(scope="module")
def bed():
    with Bed(StackSpec(3, NEWEST, "cephfs"), ["smb"], booted=True) as bed:
        bed.lab.shell("n0", "systemctl start ctdbpy-api")
        yield bed


@pytest.fixture
def api(bed):
    with Client(unix(bed.lab, "n0"), timeout_s=30) as client:
        yield client


def smbclient(bed, share, command, address=None):
    server = f"//{address or bed.addresses[0]}/{share}"
    return bed.lab.shell(
        "c0", f"smbclient -s /dev/null {server} -U {USER}%{PASSWORD} -c '{command}' 2>&1 || :"
    )


def wait_for(what, look):
    return wait_until(what, look, timeout_s=120, pause_s=0.5)


def test_a_drain_from_a_terminal_is_extended_given_up_and_cut_through_the_api(bed, api):
    def begin(pool):
        words = "ctdbctl node drain n2 --yes --clients-limit 25 --reason disk 2>&1 || :"
        running = pool.submit(bed.lab.shell, "n1", words, timeout_s=200)
        wait_for("it waits", lambda: [each for each in api.drains.list().drains if each.step == "clients"])
        return running, api.drains.list().drains[0]

    bed.wait_balanced()
    assert api.drains.list().drains == ()
    with bed.lab.network("c0"):
        client = HandleClient(address_of(bed, "n2"), bed.share)
    with closing(client), ThreadPoolExecutor() as pool:
        handle = client.open("held")
        client.lock(handle)
        running, drain = begin(pool)
        assert (drain.name, drain.reason, drain.addresses_left, drain.connections) == ("n2", "disk", 0, 1)
        assert [(each.path, each.user) for each in drain.holders] == [("/cluster/share/held", USER)]
        api.drains.extend(node=2, seconds=3600)
        first_s = datetime.fromisoformat(drain.deadline_at).timestamp()
        assert datetime.fromisoformat(api.drains.list().drains[0].deadline_at).timestamp() == first_s + 3600
        time.sleep(first_s + 5 - time.time())
        client.lock(handle, smb.UNLOCK)
        client.lock(handle)

        api.drains.give_up(node=2)
        assert "has given up the drain" in running.result(60)
        assert api.drains.list().drains == () and api.nodes.list().nodes[2].state == "OK"
        client.lock(handle, smb.UNLOCK)
        client.lock(handle)

        running, _ = begin(pool)
        api.drains.extend(node=2, seconds=3600)
        api.drains.cut(node=2)
        client.wait_for_reset()
        assert "/cluster/share/held" in running.result(60)
    assert [each.step for each in api.drains.list().drains] == ["done"]
    assert api.logs.read(node=2, text="stopped").lines
    api.nodes.resume(node=2, health_limit_s=90)


def test_the_listed_snapshots_are_those_that_a_client_sees(bed, api):
    api.shares.add(share="plans", path="/cluster/plans", write=(USER,), snapshots="daily=3")
    wait_for("the first is taken", lambda: api.snapshots.list(share="plans").snapshots)
    smbclient(bed, "plans", "put /etc/hostname old")
    time.sleep(1)
    api.shares.snapshot(share="plans")
    time.sleep(1)
    bed.lab.shell("n0", "mkdir /cluster/plans/.snap/mine")
    found = api.snapshots.list(share="plans").snapshots
    assert [each.kind for each in found] == ["other", "manual", "scheduled"]
    assert "old" in bed.lab.shell("n1", f"ls {found[1].path}")
    assert f"{datetime.fromisoformat(found[1].at):@GMT-%Y.%m.%d-%H.%M.%S}" in smbclient(
        bed, "plans", "allinfo old"
    )
    assert found[1].path in bed.ctl("share snapshots plans")


def test_an_administrator_who_has_set_up_nothing_gets_backups_that_can_be_verified(bed, api):
    assert api.backups.list().backups == ()
    assert "without a passphrase" in api.backups.create().warning
    with pytest.raises(ClientError, match="it lies in the share"):
        api.backups.create(directory="/cluster/share/backups", passphrase=PASSPHRASE)
    assert "backups" not in smbclient(bed, bed.share, "ls") and not api.backups.list().has_key
    assert api.backups.create(directory="/cluster/backups", passphrase=PASSPHRASE).warning is None
    shared, local = api.backups.list().backups
    assert (local.nodes, local.has_secrets, shared.nodes, shared.has_secrets) == (
        (0,),
        False,
        (0, 1, 2),
        True,
    )
    verify = f"echo {PASSPHRASE} >/tmp/key; ctdbctl backup verify {shared.file} --secrets /tmp/key"
    assert "is sound" in bed.lab.shell("n1", verify)

    api.backups.schedule(directory="/cluster/backups", time="04:30", keep=3)
    wait_for(
        "a nightly one", lambda: [e for e in api.backups.list().backups if e.is_nightly and e.is_complete]
    )
    assert "each night at 04:30; the newest 3 stay" in bed.ctl("backup list", "n2")
    api.backups.schedule()
    assert api.backups.list().schedule == "each night at 04:30; the newest 3 stay"
    api.backups.unschedule()
    assert not api.backups.list().schedule


def test_each_log_is_read_and_has_no_secret(bed, api):
    api.users.add(user="nina", password="Secret-of-nina-1")
    for source in ("daemon", "api", "samba"):
        log = api.logs.read(source=source, lines=2000)
        assert log.lines and all(each.at for each in log.lines), source
        assert "Secret-of-nina" not in str(log) and PASSPHRASE not in str(log)
    assert api.logs.read(source="api", text="users.add", level="INFO").lines
    assert not bed.lab.shell(
        "n0", f"journalctl | grep -rlF '{PASSPHRASE}' - /var/log/ctdb /var/lib/ctdb/scripts /run/ctdb || :"
    )


def test_an_address_is_added_and_removed_and_the_cluster_is_paused(bed, api):
    api.addresses.create(network=f"{NEW_ADDRESS}/24")
    assert "blocks available" in smbclient(bed, bed.share, "ls", NEW_ADDRESS)
    api.addresses.destroy(address=NEW_ADDRESS)
    assert "NT_STATUS" in smbclient(bed, bed.share, "ls", NEW_ADDRESS)
    api.cluster.pause_cluster(minutes=5)
    status = api.cluster.status()
    assert status.is_paused and datetime.fromisoformat(status.paused_until_at).timestamp() > time.time()
    api.cluster.resume_cluster()
    assert not api.cluster.status().is_paused


def test_a_share_that_was_made_by_hand_is_adopted_and_gets_and_loses_an_option(bed, api):
    bed.lab.shell("n0", "mkdir /cluster/old; touch /cluster/old/a.tmp; net conf addshare old /cluster/old")
    api.shares.adopt(shares=("old",))
    api.shares.set(share="old", option=("veto files=/*.tmp/",))
    listing = smbclient(bed, "old", "ls")
    assert "blocks available" in listing and "a.tmp" not in listing
    api.shares.set(share="old", remove_option=("veto files",))
    assert "a.tmp" in smbclient(bed, "old", "ls")
