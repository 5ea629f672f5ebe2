# SPDX-License-Identifier: GPL-3.0-or-later
"""Each form of the web UI is opened where a user finds it, is submitted, and its job succeeds."""

from __future__ import annotations

from contextlib import closing

import pytest

from ctdbpy.api.web.actions import ACTIONS
from ctdbpy.lab.bed import CLIENT_NETWORK, INITIATOR, TARGET, Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs import MOUNTS, NfsHost
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import StackSpec, domain
from tests.cluster.page import page_of, row
from tests.cluster.sambas import NEWEST
from tests.cluster.webhooks import webhook

pytestmark = [pytest.mark.long, pytest.mark.timeout(3000)]

SLOW_S = 600
NEW_ADDRESS = "10.78.0.219"
LUN = f"LUN 1 of {TARGET}"


def test_each_form_runs_its_job():
    spec = StackSpec(3, NEWEST, "cephfs", domain=True)
    with Bed(spec, [], booted=True, packages=["apprise", "nfs-ganesha-vfs"]) as bed:
        bed.lab.shell("n0", "systemctl start ctdbpy-api")
        with page_of(bed.lab) as page:
            for part in PARTS:
                part(bed, page)
            assert page.submitted == set(ACTIONS)


def smbclient(bed, command):
    return bed.lab.shell(
        "c0", f"smbclient -s /dev/null //{bed.addresses[1]}/plans -U nina%{PASSWORD} -c '{command}'"
    )


def leave_and_join(bed, page):
    page.visit("settings")
    page.run("domain-leave", password=domain.ADMIN_PASSWORD, timeout_s=SLOW_S)
    page.see("#domain", "not a member")
    page.run(
        "domain-join",
        realm=domain.REALM.lower(),
        name="nas",
        password=domain.ADMIN_PASSWORD,
        timeout_s=SLOW_S,
    )
    page.see("#domain", f"Member of {domain.REALM}", "nas.lab.test")
    page.run("domain-leave", password=domain.ADMIN_PASSWORD, timeout_s=SLOW_S)
    assert domain.ADMIN_PASSWORD not in bed.lab.shell("n0", "cat /var/log/ctdb/api-audit.log; journalctl")
    bed.wait_balanced()


def users(_bed, page):
    page.visit("users/groups")
    page.run("group-add", group="sales")
    page.visit("users")
    for name in ("nina", "gone"):
        page.run("user-add", user=name, password="first-Passw0rd")
    page.run("user-set", "nina", add_group="@sales", description="Nina")
    page.run("user-password", "nina", password=PASSWORD)
    page.run("user-disable", "nina")
    page.see(row("nina"), "disabled", "@sales")
    page.run("user-enable", "nina")
    page.run("user-remove", "gone")
    page.visit("users/groups")
    page.run("group-remove", "sales")


def shares(bed, page):
    page.visit("shares")
    page.run("share-add", share="old", path="/cluster/plans", snapshots="daily=7")
    page.run("share-rename", "old", name="plans")
    page.run("share-set", "plans", quota="1G")
    page.run("share-options", "plans", option="hide dot files = no")
    page.visit("shares/smb/plans")
    page.run("share-grant", account="nina")
    smbclient(bed, "put /etc/hostname file")
    page.run("share-snapshot")
    page.see("#snapshots", "manual")
    listed = page.text("#snapshots tbody tr:has(td) small")
    assert bed.lab.shell("n1", f"ls -d '{listed}'") and "@GMT-" in smbclient(bed, "allinfo file")
    for _on_and_off in range(2):
        page.run("share-continuous", "plans", timeout_s=SLOW_S)
        bed.wait_balanced()

    bed.lab.shell("n0", "mkdir /cluster/hand; net conf addshare hand /cluster/hand writeable=y")
    page.visit("shares")
    page.run("share-adopt", "hand")
    page.see_no(f"{row('hand')} .badge")
    page.run("share-grant", "hand", account="nina", include_others=True)
    page.run("share-revoke", "hand", account="nina", include_others=True)
    page.run("share-remove", "hand")


def risks(bed, page):
    bed.ctl("share add risky /cluster/risky --option 'strict sync=no'")
    bed.ctl("risk check", check=False)
    page.visit("events/problems")
    page.run("risk-mute", reason="scratch data")
    page.run("risk-unmute")
    bed.ctl("share remove risky --yes")


def exports(bed, page):
    page.visit("shares/nfs")
    page.run(
        "export-add",
        path="/cluster/a",
        clients=CLIENT_NETWORK,
        owner="2000",
        snapshots="daily=1",
        timeout_s=SLOW_S,
    )
    page.run("export-set", "/cluster/a", clients=f"{CLIENT_NETWORK}, 10.99.0.1(ro,no_root_squash)")
    page.see(row("/cluster/a"), "10.99.0.1(ro,no_root_squash)")
    page.run("export-snapshot", "/cluster/a")
    bed.wait_no_grace()
    with NfsHost(bed.lab, patience_s=120) as host:
        mount = MOUNTS[3](host, bed.addresses[0], "/cluster/a")
        assert mount.lock(mount.open("locked"))
        page.visit("clients/files")
        page.run("free-locks", host.address)
    page.visit("shares/nfs")
    page.run("export-remove", "/cluster/a")

    block = "EXPORT { Export_Id = 77; Path = /cluster/b; Pseudo = /cluster/b; FSAL { Name = VFS; } "
    block += f"CLIENT {{ Clients = {CLIENT_NETWORK}; Access_Type = RW; }} }}"
    bed.on_all_nodes(
        lambda host: bed.lab.shell(host, f"mkdir -p /cluster/b; echo '{block}' >>/etc/ganesha/ganesha.conf")
    )
    page.run("export-adopt", "/cluster/b", timeout_s=SLOW_S)


def luns(bed, page):
    page.visit("shares/iscsi")
    page.open("lun-add")
    assert not page.submit(target=TARGET, file="/cluster/disk", size="8M", address=bed.addresses[0])
    page.see("#ask-result", "“Initiators”")
    assert not page.submit(initiator=f"{INITIATOR}, {INITIATOR}2")
    page.see("#ask-result", "choose “Accept lost reservations”")
    assert page.submit(reservations_lost=True, timeout_s=SLOW_S)
    page.run("lun-grow", LUN, size="16M")
    page.see(row(LUN), "16 MiB")
    assert bed.lab.shell("n1", "stat -c %s /cluster/disk").strip() == str(16 << 20)
    page.run("lun-revoke", LUN, initiator=f"{INITIATOR}2")
    page.run("lun-set", LUN, address=bed.addresses[1])
    page.run("lun-remove", LUN)


def alerts(bed, page):
    page.visit("settings")
    with webhook(bed) as titles:
        url = f"json://{bed.lab.address('c0')}:8080/"
        page.run("alert-add", receiver="hook", url=url)
        page.open("alert-add")
        assert not page.submit(receiver="hook", url=url)
        page.cancel()
        page.run("alert-test", "hook")
        page.see(row("hook"), "works")
        assert any("Test of alerts" in each for each in titles)
    page.run("alert-remove", "hook")


def backups(_bed, page):
    page.visit("backups")
    page.run("backup-create", passphrase="correct horse battery")
    page.run("backup-schedule", directory="/cluster/backups")
    page.see("#list", "each night")
    page.run("backup-unschedule")


def addresses(bed, page):
    page.visit("nodes/addresses")
    page.run("address-add", network=NEW_ADDRESS)
    page.run("move", NEW_ADDRESS)
    page.run("address-remove", NEW_ADDRESS)
    page.run("distribute")
    bed.wait_balanced()


def drains(bed, page):
    with bed.lab.network("c0"):
        client = smb.SmbConnection(bed.holders()["n1"][0], "plans", "nina", PASSWORD)
    with closing(client):
        for name in ("closed", "held"):
            client.call(smb.create(name, smb.READ_AND_WRITE, smb.OPEN_IF))
        page.visit("clients/files")
        page.run("close", "/cluster/plans/closed")
        for ending in ("drain-give-up", "drain-cut"):
            page.visit("nodes")
            page.see(row("n1"), " healthy")
            page.run("drain", "n1")
            page.run("drain-extend")
            page.run(ending)
    page.run("resume")
    bed.wait_balanced()


def nodes(bed, page):
    page.visit("nodes")
    for action in ("pause", "unpause", "recover"):
        page.run(action)
    for action, state in (("disable", "disabled"), ("stop", "stopped"), ("ban", "banned")):
        page.run(action, "n2")
        page.see(row("n2"), state)
        page.run("resume", "n2")
        page.see(row("n2"), " healthy")
    page.run("shutdown", "n2")
    page.see(row("n2"), "disconnected")
    bed.start_daemon("n2")
    bed.wait_balanced()


def failed_fence(bed, page):
    bed.ctl("config set 'fence command' /usr/bin/false --yes")
    bed.on_all_nodes(bed.restart_daemon)
    bed.wait_balanced()
    bed.lab.power_off("n2")
    page.visit("events/problems")
    page.see("#findings", "“Confirm that it is off” for node 2")
    page.visit("nodes")
    page.run("confirm-off", "n2")


PARTS = (
    leave_and_join,
    users,
    shares,
    risks,
    exports,
    luns,
    alerts,
    backups,
    addresses,
    drains,
    nodes,
    failed_fence,
)
