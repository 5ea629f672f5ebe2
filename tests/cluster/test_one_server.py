# SPDX-License-Identifier: GPL-3.0-or-later
"""A stand-alone Samba becomes one node, goes back, and grows to three, by the manual."""

from __future__ import annotations

import pytest

from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import booted, domain
from tests.cluster import manual
from tests.cluster.sambas import NEWEST

pytestmark = [pytest.mark.long, pytest.mark.timeout(2400)]

PEOPLE = ("keeper", "reader", "outsider")
#: The reader is kept from writing only by the share's own ACL, and the outsider from reading.
RIGHTS = ["rw", "r", ""]
PAYROLL = """
    install -d -g "$group" -m 2770 /srv/payroll; install -g "$group" -m 660 /etc/hostname /srv/payroll/list
    printf '[payroll]\\npath = /srv/payroll\\nwriteable = yes\\ncreate mask = 660\\n' >>/etc/samba/smb.conf
    sharesec payroll --replace "$(sid keeper):ALLOWED/0/FULL,$(sid reader):ALLOWED/0/READ"
"""
LOCAL = f"""
    groupadd ${{group:=office}}
    for name in {" ".join(PEOPLE)}; do
        useradd -M -G office $name; printf '%s\\n' {PASSWORD} {PASSWORD} | smbpasswd -sa $name
    done
    sid() {{ pdbedit -v $1 | awk '/User SID/ {{print $3}}'; }}
"""
#: With this backend, the ids depend on the order of the first logins.
MEMBER = f"""
    printf '%s\\n' [global] security=ads realm={domain.REALM} workgroup={domain.WORKGROUP} \\
        'idmap config * : range = 10000-999999' 'include = registry' >/etc/samba/smb.conf
    net ads join --no-dns-updates -U Administrator%{domain.ADMIN_PASSWORD}; systemctl restart winbind smbd
    group='{domain.WORKGROUP}\\domain users'; until id '{domain.WORKGROUP}\\outsider'; do sleep 1; done
    sid() {{ wbinfo -n "{domain.WORKGROUP}\\\\$1" | cut -d' ' -f1; }}
"""


@pytest.mark.parametrize("prefix", ["", f"{domain.WORKGROUP}\\"], ids=["local", "member"])
def test_a_server_keeps_its_users_and_their_rights(prefix):
    def rights(address):
        script = f"smbclient //{address}/payroll -c 'get list /dev/null; put /etc/hostname list' 2>&1 -U"
        outputs = (lab.client.run(f"{script} '{prefix}{name}%{PASSWORD}'").stdout for name in PEOPLE)
        return ["r" * ("getting file" in each) + "w" * ("putting file" in each) for each in outputs]

    identity = f"net cache flush; net getlocalsid; id -u '{prefix}outsider'; sharesec payroll --view"
    serve, add_user, go_back, move, addresses, _target, grow, _status = manual.read_steps(
        "start/one-server.md"
    )
    with booted.BootedLab(
        booted.image(NEWEST, packages=["rsync", "python3-impacket"]), domain=bool(prefix)
    ) as lab:
        first = lab.nodes[0]
        for name in PEOPLE if prefix else ():
            lab.controller.shell(f"samba-tool user add {name} {PASSWORD}")
        first.shell((MEMBER if prefix else LOCAL) + PAYROLL)
        before = first.shell(identity)
        assert rights(first.public) == RIGHTS
        assert "whose restrictions" in first.run("ctdbctl serve /srv --yes").stderr
        assert not first.path("/etc/ctdbpy/cluster.yaml").exists()
        for step in (serve, add_user, go_back, serve):
            manual.follow(lab, step)
            assert rights(first.public) == RIGHTS and first.shell(identity) == before
            if prefix:
                first.shell("wbinfo --check-secret; wbinfo --change-secret")
            if step is go_back:
                lab.client.shell(f"smbclient //{first.public}/docs -U 'N0\\nina%{PASSWORD}' -c 'mkdir new'")
        for step in (move, addresses, grow):
            manual.follow(lab, step)
        for node in lab.nodes:
            node.wait_for("ip -4 -brief address | grep '192.0.2.1[123]/'")
        assert list(map(rights, booted.ADDRESSES)) == [RIGHTS] * 3 and lab.on_nodes(identity) == [before] * 3
        first.shell("ctdbctl share test docs --user nina --password-file -", stdin=PASSWORD)
        first.wait_for("ctdbctl status --check")

        smb_conf = first.shell("cat /etc/samba/smb.conf")
        for damage in ("true", "systemctl stop ctdbpyd", "echo [ >/etc/ctdbpy/cluster.yaml"):
            assert "several nodes" in first.run(f"{damage}; ctdbctl serve --undo --yes").stderr
        assert "stop the daemon first" in lab.nodes[1].run("dpkg --remove ctdbpy").stderr
        first.shell("dpkg --remove ctdbpy")
        assert first.shell("cat /etc/samba/smb.conf") == smb_conf and first.run("pgrep smbd").returncode
