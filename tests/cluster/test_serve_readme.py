# SPDX-License-Identifier: GPL-3.0-or-later
"""README's own lines on a fresh host, and what happens to such a server afterwards."""

from __future__ import annotations

import re
import shutil

import pytest

from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import images
from tests.cluster import manual
from tests.cluster.sambas import NEWEST, OLDEST
from tests.cluster.single_server import add_user, fresh_host, is_standalone, rights, wait_until_served

pytestmark = [pytest.mark.release(large=True), pytest.mark.timeout(2400)]

#: `images.package` runs this command, because the hosts reach no mirror.
BUILD = "./dev deb && "
OWN_PASSWORD = "Her-own-7"


def readme_lines():
    text = (manual.DOCS.parent / "README.md").read_text(encoding="utf-8")
    (block,) = re.findall(rf"(?m)^    {re.escape(BUILD)}(.+\n(?:    .+\n)+)", text)
    return [line.strip() for line in block.splitlines()]


def type_in(host, line):
    code, screen = manual.run_on_terminal(host, line)
    print(f"# {line}\n{screen}")
    assert code == 0, screen
    return screen


def change_password(lab, old, new):
    lab.client.shell(f"smbpasswd -s -r {lab.nodes[0].public} -U nina", stdin=f"{old}\n{new}\n{new}\n")
    assert rights(lab, "nina", "docs", old) == ""


def assert_private(lab, password):
    wait_until_served(lab, "nina", "docs", password)
    listed = lab.client.shell(f"smbclient -gL {lab.nodes[0].public} -U outsider%{PASSWORD}")
    assert re.findall(r"(?m)^Disk\|(\w+)\|", listed) == ["docs"], "a user has a home that does not exist"
    assert rights(lab, "outsider", "docs") == rights(lab, "guest", "docs", "") == ""
    assert "Permission denied" in lab.nodes[0].run("cd /srv/docs; runuser -u outsider cat plan").stderr


@pytest.mark.parametrize("samba", [NEWEST, pytest.param(OLDEST, marks=pytest.mark.long)])
def test_only_nina_has_the_folder_of_readme_until_after_the_package_is_gone(samba):
    install, serve, grant = readme_lines()
    with fresh_host(samba) as lab:
        (host,) = lab.nodes
        host.shell("dpkg --purge ctdbpy; mkdir -p build/deb")
        # Otherwise apt would try to fetch updates. Without its lists it knows no release, either.
        host.shell("rm -rf /var/lib/apt/lists/*; sed -i /Default-Release/d /etc/apt/apt.conf.d/lab")
        shutil.copy(images.package(samba), host.path("/root/build/deb/ctdbpy_new.deb"))

        type_in(host, install)
        screen = type_in(host, serve)
        assert r"\\n0\docs admits no user yet" in screen and "need root" in screen
        assert r"\\n0\docs admits only 'nina'" in type_in(host, grant)
        add_user(host, "outsider")
        assert_private(lab, PASSWORD)
        change_password(lab, PASSWORD, OWN_PASSWORD)

        lab.reset(host)
        assert_private(lab, OWN_PASSWORD)

        host.private, host.public = "10.0.0.71", "192.0.2.71"
        lab.reset(host)
        assert_private(lab, OWN_PASSWORD)
        host.wait_for("ctdbctl status --check")

        type_in(host, "ctdbctl serve --undo")
        assert is_standalone(host, ["smbd"])
        assert_private(lab, OWN_PASSWORD)
        change_password(lab, OWN_PASSWORD, PASSWORD)

        assert r"\\n0\docs admits only 'nina'" in type_in(host, serve)
        assert_private(lab, PASSWORD)
        host.wait_for("ctdbctl status --check")

        processes = "systemctl show --property=MainPID smbd ctdbpyd"
        before = host.shell(processes)
        host.shell("dpkg --install build/deb/ctdbpy_new.deb")
        assert host.shell(processes) == before, "an upgrade has stopped a server"

        assert "by itself" in type_in(host, "apt-get purge ctdbpy")
        assert is_standalone(host, ["smbd"])
        assert_private(lab, PASSWORD)
        lab.reset(host)
        assert_private(lab, PASSWORD)
        change_password(lab, PASSWORD, OWN_PASSWORD)

        type_in(host, install)
        type_in(host, serve)
        assert_private(lab, OWN_PASSWORD)
        host.wait_for("ctdbctl status --check")


@pytest.mark.long
def test_a_private_folder_follows_its_grants_and_an_open_one_says_that_it_is_open():
    with fresh_host() as lab:
        (host,) = lab.nodes
        assert r"\\n0\all is open to all users" in host.shell("ctdbctl serve /srv/all --yes")
        assert "all users have it" in host.run("ctdbctl serve /srv/all --private --yes").stderr
        add_user(host, "nina")
        add_user(host, "paul")
        assert "also without a grant" in host.shell("ctdbctl share grant all nina")
        assert rights(lab, "paul", "all") == "rw"
        host.shell("mkdir /srv/used; echo text >/srv/used/plan")
        for share, option in (("new", ""), ("plain", "--no-acls"), ("used", "")):
            host.shell(
                f"ctdbctl serve /srv/{share} --private {option} --yes; ctdbctl share grant {share} nina"
            )
            assert (rights(lab, "nina", share), rights(lab, "paul", share)) == ("rw", "")
            host.shell(f"ctdbctl share revoke {share} nina; ctdbctl share grant {share} paul")
            assert (rights(lab, "nina", share), rights(lab, "paul", share)) == ("", "rw")


@pytest.mark.long
def test_a_server_goes_on_without_the_address_in_its_file():
    with fresh_host() as lab:
        (host,) = lab.nodes
        host.shell(f"ctdbctl serve /srv/docs --address {host.private} --yes")
        host.shell("ip address flush dev eth0")
        add_user(host, "nina")
        assert rights(lab, "nina", "docs") == "rw"
        host.private = "10.0.0.71"
        lab.reset(host)
        wait_until_served(lab, "nina", "docs")
        host.wait_for("ctdbctl status --check")
        assert "does not have it" in host.run("ctdbctl serve --address 10.0.0.1 --yes").stderr
        host.shell(f"ctdbctl serve --address {host.private} --yes")
        assert host.private in host.shell("ctdbctl node list") and rights(lab, "nina", "docs") == "rw"


@pytest.mark.long
def test_a_firewall_has_to_admit_only_the_ports_that_a_single_server_uses():
    with fresh_host() as lab:
        (host,) = lab.nodes
        rules = """table inet filter { chain input { type filter hook input priority filter; policy drop;
            ct state established,related accept; iifname "lo" accept; tcp dport { 22, 445 } accept; }; }
        """
        host.shell("nft -f -", stdin=rules)
        assert "firewall" not in host.shell("ctdbctl serve /srv/docs --yes 2>&1; ctdbctl config check 2>&1")

        host.shell("ctdbctl page --open")
        connect = f"timeout 4 bash -c 'exec 3<>/dev/tcp/{host.public}/4380'"
        report = " ".join(host.shell("ctdbctl config check 2>&1").split())
        assert "blocks the web UI's TCP port 4380" in report and lab.client.run(connect).returncode
        host.shell(report.partition("open it with '")[2].partition("'")[0])
        lab.client.shell(connect)
        assert "firewall" not in host.shell("ctdbctl config check 2>&1")

        refusal = " ".join(host.run("ctdbctl node add n1=10.0.0.2 --yes").stderr.split())
        assert "nothing was changed: the firewall of this host blocks TCP port 4379" in refusal
