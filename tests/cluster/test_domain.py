# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl domain` on freshly installed, booted hosts, against a real domain controller.

The tests of one Debian release share their hosts, because these take minutes to set up.
"""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab import wait_until
from ctdbpy.lab.services import USER
from ctdbpy.lab.stack import booted
from ctdbpy.lab.stack.booted import ADDRESSES, BootedLab, Host
from ctdbpy.lab.stack.domain import ADMIN_PASSWORD
from tests.cluster.installed import JOIN, ctdbctl, has_account, init_cluster, refusal, write_with_kerberos

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

LEAVE = "domain leave --password-file - --yes"
API = "--api unix:/run/ctdb/api.socket"
HOST_FILES = "cat /etc/resolv.conf /etc/nsswitch.conf; cat /etc/krb5.conf || echo none"
SET_UP = f"{HOST_FILES} /etc/samba/smb.conf; ls /etc/ctdb/events/legacy /etc/systemd/system/*.wants"
#: Makes the next check of the domain due, which otherwise takes a minute.
EXPIRE = "rm -f /var/lib/ctdb/scripts/domain/report"


@pytest.fixture(scope="module", params=["4.17", "4.22"], ids=["debian12", "debian13"])
def hosts(request: pytest.FixtureRequest) -> Iterator[BootedLab]:
    with BootedLab(booted.image(request.param), nodes=3, domain=True) as lab:
        init_cluster(lab)
        yield lab


@pytest.fixture
def member(hosts: BootedLab) -> BootedLab:
    """A cluster in the domain, with a share."""
    if not status(hosts)["is_member"]:
        ctdbctl(hosts, JOIN)
    if not hosts.nodes[0].path("/clusterfs/team").exists():
        ctdbctl(hosts, "share add team /clusterfs/team")
    return hosts


@pytest.fixture
def standalone(hosts: BootedLab) -> BootedLab:
    if status(hosts)["is_member"]:
        ctdbctl(hosts, LEAVE)
    return hosts


def status(lab: BootedLab) -> dict:
    return json.loads(lab.nodes[0].run("ctdbctl --json domain status").stdout)


def in_dns(lab: BootedLab) -> set[str]:
    return set(lab.client.shell("dig +short nas.lab.test").split())


def change_dns(lab: BootedLab, verb: str, address: str) -> None:
    lab.controller.shell(
        f"samba-tool dns {verb} dc lab.test nas A {address} -U Administrator%{ADMIN_PASSWORD}"
    )


def wait_for(host: Host, script: str) -> None:
    wait_until(script, lambda: not host.run(script).returncode, timeout_s=300, pause_s=2)


def test_a_join_that_fails_leaves_nothing_behind(standalone: BootedLab) -> None:
    lab, last = standalone, standalone.nodes[2]
    before = lab.on_nodes(SET_UP)
    assert "--dns-server" in refusal(lab, JOIN.replace("lab.test", "other.test"))
    assert "rejects the user" in refusal(lab, JOIN, "wrong")
    assert "dc.lab.test is another computer" in refusal(lab, JOIN.replace("nas", "dc"))
    last.shell("mv /usr/sbin/winbindd /root")
    try:
        assert "(n2): packages are missing; on Debian: apt-get install winbind" in refusal(lab, JOIN)
        # This join fails late, when the account exists and the other nodes run winbindd.
        last.shell("cp /bin/false /usr/sbin/winbindd")
        assert "49.winbind" in refusal(lab, JOIN)
    finally:
        last.shell("mv /root/winbindd /usr/sbin")
    assert lab.on_nodes(SET_UP) == before
    assert (has_account(lab), in_dns(lab)) == (False, set())
    assert "realm" not in last.shell("net conf list --option=clustering=yes")


def test_the_nodes_clean_up_after_a_killed_join(standalone: BootedLab) -> None:
    lab, first = standalone, standalone.nodes[0]
    before = lab.on_nodes(SET_UP)
    # The join has not found out yet that this name is another computer's.
    first.shell(
        f"""
        echo {ADMIN_PASSWORD} | ctdbctl {JOIN.replace("nas", "dc")} &
        until grep -q ctdbctl /etc/resolv.conf; do sleep 0.05; done
        kill -KILL $!
        """
    )
    wait_until("the nodes are as before", lambda: lab.on_nodes(SET_UP) == before, timeout_s=120, pause_s=2)
    assert "DC$" in lab.controller.shell("samba-tool computer list")


def test_after_three_commands_a_domain_user_writes_with_kerberos(member: BootedLab) -> None:
    assert in_dns(member) == set(ADDRESSES)
    for address in ("", *ADDRESSES):
        write_with_kerberos(member, address)
    assert set(member.on_nodes("stat -c %U /clusterfs/team/file* | uniq")) == {f"LAB\\{USER}\n"}
    assert member.nodes[1].path("/clusterfs/team/file").read_text() == "client\n"
    assert [(each["state"], each["controller"]) for each in status(member)["nodes"]] == [
        ("OK", "dc.lab.test")
    ] * 3
    assert set(member.on_nodes("! systemctl is-enabled smbd nmbd winbind")) == {"disabled\n" * 3}


def test_dns_follows_the_public_addresses_even_if_dhcp_rewrites_resolv_conf(member: BootedLab) -> None:
    member.on_nodes("echo nameserver 127.0.0.1 >/etc/resolv.conf")
    for command, added in (("addip 192.0.2.14/24 eth1", ["192.0.2.14"]), ("delip 192.0.2.14", [])):
        member.nodes[1].shell(f"ctdb {command}")
        member.on_nodes(EXPIRE)
        expected = {*ADDRESSES, *added}
        wait_until(
            "DNS is current", lambda expected=expected: in_dns(member) == expected, timeout_s=300, pause_s=2
        )


@pytest.mark.parametrize("has_reconnected", [False, True], ids=["connected", "reconnected"])
@pytest.mark.parametrize(
    "fault",
    ["user setpassword 'NAS$' --newpassword=Other-Pass-1", "computer delete NAS"],
    ids=["reset", "deleted"],
)
def test_the_verdict_names_a_broken_trust_and_a_second_join_repairs_it(
    member: BootedLab, fault: str, has_reconnected: bool
) -> None:
    first = member.nodes[0]
    placement = first.shell("ctdb ip all")
    member.controller.shell(f"samba-tool {fault}")
    if has_reconnected:  # winbindd's login fails, and Samba then takes the controller for dead.
        member.on_nodes("systemctl restart winbind; wbinfo --ping-dc || true")
    with pytest.raises(LabError, match="NT_STATUS"):
        write_with_kerberos(member)
    member.on_nodes(EXPIRE)
    wait_for(first, "ctdbctl status --check | grep '^ERROR.*the trust is broken'")
    assert first.run("ctdbctl domain status").returncode == 1
    assert first.shell("ctdb nodestatus all >&2; ctdb ip all") == placement
    first.shell("systemctl start ctdbpy-api")
    wait_for(first, f"ctdbctl {API} node list")
    smbd = member.on_nodes("cat /run/samba/smbd.pid")
    assert "DNS" not in ctdbctl(member, f"{API} {JOIN}")
    assert in_dns(member) == set(ADDRESSES)
    write_with_kerberos(member)
    assert member.on_nodes("cat /run/samba/smbd.pid") == smbd
    wait_for(first, "! ctdbctl status --check | grep ^ERROR")
    assert ADMIN_PASSWORD not in first.shell("journalctl")
    assert first.run(f"grep -rlF {ADMIN_PASSWORD} /var/log /var/lib/ctdb* /var/lib/samba").stdout == ""


def test_the_verdict_names_a_silent_controller_and_no_address_moves(member: BootedLab) -> None:
    first = member.nodes[0]
    placement = first.shell("ctdb ip all")
    member.controller.shell("ip route add blackhole 192.0.2.0/25")
    try:
        member.on_nodes(EXPIRE)
        wait_for(first, "ctdbctl status --check | grep '^ERROR.*no domain controller of LAB.TEST answers'")
        assert first.shell("ctdb nodestatus all >&2; ctdb ip all") == placement
    finally:
        member.controller.shell("ip route del blackhole 192.0.2.0/25")
    wait_for(first, "ctdbctl domain status; ! ctdbctl status --check | grep ^ERROR")
    write_with_kerberos(member)


def test_a_keytab_follows_a_password_that_another_node_changes(member: BootedLab) -> None:
    first, second, _ = member.nodes
    second.shell("net conf setparm global 'kerberos method' 'secrets and keytab'")
    second.shell("ctdbctl script enable 46.update-keytabs")
    wait_for(second, "kinit -k 'NAS$@LAB.TEST'")
    keys = second.shell("klist -k")
    first.shell("wbinfo --change-secret")
    wait_until("the keytab changes", lambda: second.shell("klist -k") != keys, timeout_s=300, pause_s=2)
    wait_for(second, "kinit -k 'NAS$@LAB.TEST'")
    if "sync machine password to keytab" in second.shell("testparm -sv"):
        check_listed_keytabs(first, second)
    second.shell("ctdbctl script disable 46.update-keytabs; net conf delparm global 'kerberos method'")


def check_listed_keytabs(first: Host, second: Host) -> None:
    items = (
        '"/etc/a b:account_name:sync_kvno:machine_password" "/etc/c:spn_prefixes=nfs,ftp:machine_password"'
    )
    second.shell("install -o nobody -m 640 /etc/krb5.keytab '/etc/a b'")
    second.shell(f"net conf setparm global 'sync machine password to keytab' '{items}'")
    first.shell("wbinfo --change-secret")
    wait_for(second, "kinit -kt '/etc/a b' 'NAS$@LAB.TEST' && klist -k /etc/c | grep ftp/")
    assert second.shell("stat -c '%U %a' '/etc/a b' /etc/c") == "nobody 640\nroot 600\n"
    second.shell("net conf delparm global 'sync machine password to keytab'")


def test_a_stopped_node_prevents_a_leave_but_no_repair(member: BootedLab) -> None:
    last = member.nodes[2]
    last.shell("ctdb stop")
    try:
        assert "(n2) is stopped or banned" in refusal(member, LEAVE)
        ctdbctl(member, JOIN)
    finally:
        last.shell("ctdb continue")
    wait_for(last, "ctdb nodestatus all")
    write_with_kerberos(member, last.public)


def test_the_status_does_not_show_an_old_check_when_winbindd_is_gone(member: BootedLab) -> None:
    last = member.nodes[2]
    last.shell("systemctl stop winbind")
    try:
        assert status(member)["nodes"][2]["problem"] == "winbindd does not run"
    finally:
        last.shell("systemctl start winbind")
    wait_for(last, "ctdb nodestatus all")


def test_a_node_that_was_off_follows_a_leave_and_a_new_one_follows_a_join(member: BootedLab) -> None:
    last = member.nodes[2]
    last.shell("systemctl stop ctdbpyd")
    assert "rejects the user" in refusal(member, LEAVE, "wrong")
    assert "(n2) follows when it is back" in ctdbctl(member, LEAVE)
    assert (has_account(member), in_dns(member), status(member)["is_member"]) == (False, set(), False)
    last.shell("systemctl start ctdbpyd")
    wait_for(last, "ctdb nodestatus")
    for text in member.on_nodes(f"{HOST_FILES}; ls /etc/ctdb/events/legacy"):
        assert "winbind" not in text and "ctdbctl" not in text

    last.shell(
        """
        systemctl stop ctdbpyd
        rm -r /var/lib/ctdb/persistent /var/lib/ctdb/scripts /etc/ctdb/events/legacy/50.samba.script
        cp /usr/share/samba/smb.conf /etc/samba
        """
    )
    ctdbctl(member, JOIN)
    last.shell("systemctl start ctdbpyd")
    wait_for(last, "ctdb nodestatus")
    write_with_kerberos(member, last.public)
    assert last.shell("stat -c %U /clusterfs/team/file* | uniq") == f"LAB\\{USER}\n"


def test_a_forced_leave_keeps_the_account_and_a_join_reuses_it(member: BootedLab) -> None:
    assert "delete the computer NAS" in ctdbctl(member, "domain leave --force --yes")
    assert (has_account(member), status(member)["is_member"]) == (True, False)
    # The administrator manages DNS, and uses a node's own address.
    change_dns(member, "add", member.nodes[1].public)
    for address in ADDRESSES:
        change_dns(member, "delete", address)
    assert "the existing computer account NAS" in ctdbctl(member, f"{JOIN} --no-register-dns")
    assert (in_dns(member), status(member)["registers_dns"]) == ({member.nodes[1].public}, False)
    write_with_kerberos(member)


def test_winbind_says_that_a_join_is_missing(standalone: BootedLab) -> None:
    path = standalone.nodes[0].path("/etc/samba/smb.conf")
    text = path.read_text()
    path.write_text("[global]\nclustering = yes\nsecurity = ads\nrealm = NEW.TEST\nworkgroup = NEW\n")
    try:
        assert "has not joined NEW.TEST" in refusal(standalone, "script enable 49.winbind")
    finally:
        path.write_text(text)
