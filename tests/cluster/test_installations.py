# SPDX-License-Identifier: GPL-3.0-or-later
"""Booted hosts that are set up as on other systems: by RPM or pip, with firewalld and NetworkManager."""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys

import pytest

from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import booted
from tests.cluster.installed import init_cluster
from tests.releases import ROOT

pytestmark = [pytest.mark.release(large=True), pytest.mark.timeout(1800)]

UNITS_AS_ON_RHEL = """
    systemctl disable --now smbd nmbd
    cd /lib/systemd/system
    for name in smb nmb; do
        rm -f $name.service
        grep -v ^Alias ${name}d.service >$name.service
        rm ${name}d.service
    done
    systemctl daemon-reload
    systemctl enable --now smb nmb
    """


@pytest.fixture
def image():
    """Of this machine's release of Debian, because the RPM is built for this machine's Python."""
    return booted.image(
        "4.17" if sys.version_info < (3, 12) else "4.22", packages=("firewalld", "network-manager", "rpm")
    )


def build_rpm(directory):
    return subprocess.check_output([ROOT / "packaging/rpm/build", directory], text=True).strip()


def share_test(node):
    return node.run("ctdbctl share test docs --user anna --password-file -", stdin=PASSWORD)


def add_share(lab):
    lab.on_nodes("useradd --uid 4000 --groups users anna")
    lab.nodes[0].shell("ctdbctl share add docs /clusterfs/docs")
    lab.nodes[0].shell("smbpasswd -s -a anna", stdin=f"{PASSWORD}\n" * 2)
    lab.nodes[0].wait_for("ctdbctl status --check")


def test_nodes_from_pip_and_from_the_rpm_serve_and_are_removed_without_a_trace(image, tmp_path):
    package = build_rpm(tmp_path)
    with booted.BootedLab(image, nodes=2) as lab:
        by_pip, by_rpm = lab.nodes
        lab.on_nodes("dpkg --purge ctdbpy")
        listing = (
            "find /usr/bin /usr/sbin /usr/libexec /usr/lib/systemd /usr/share/ctdb* -iname '*ctdb*' || true"
        )
        before = lab.on_nodes(listing)
        shutil.copy(package, by_rpm.path("/root/ctdbpy.rpm"))
        by_rpm.shell("rpm --install --nodeps ctdbpy.rpm", timeout_s=600)
        # What pip has put into the RPM's environment.
        unpack = f"rpm2cpio {shlex.quote(package)} | cpio --quiet -id './opt/*'"
        subprocess.run(["sh", "-ec", unpack], cwd=by_pip.path("/"), check=True)
        assert not list(by_pip.path("/opt/ctdbpy").glob("lib/*/site-packages/ctdbpy/lab"))
        for _ in range(2):
            by_pip.shell("/opt/ctdbpy/bin/ctdbctl system install")
        lab.on_nodes("systemctl daemon-reload")

        init_cluster(lab)
        add_share(lab)
        for node in lab.nodes:
            assert (done := share_test(node)).returncode == 0, done.stdout + done.stderr
        assert "nothing" in by_rpm.run("ctdbctl system uninstall --yes").stderr

        by_rpm.shell("rpm --erase ctdbpy", timeout_s=600)
        by_pip.shell("ctdbctl system uninstall --yes")
        assert lab.on_nodes(listing) == before
        lab.on_nodes("! pgrep -x ctdbpyd")  # `sh -e` ignores a negated command, unless it is the last one.
        lab.on_nodes("test -s /etc/ctdbpy/cluster.yaml; ls /var/lib/ctdb/persistent/passdb*")


@pytest.mark.long
def test_a_cluster_serves_with_firewalld_networkmanager_and_the_units_of_rhel(image):
    with booted.BootedLab(image, nodes=2) as lab:
        n0 = lab.nodes[0]
        for node in lab.nodes:
            node.shell(f"""
                systemctl start NetworkManager firewalld
                nmcli connection add con-name public type veth ifname eth1 veth.peer unused \
                    ipv4.method manual ipv4.addresses {node.public}/24 ipv6.method ignore
                nmcli connection up public
                """)
        lab.on_nodes("""
            firewall-cmd --permanent --add-port=4379/tcp --add-port=4379/udp
            firewall-cmd --permanent --add-service=samba
            firewall-cmd --reload
            """)
        n0.shell(UNITS_AS_ON_RHEL)
        init_cluster(lab)
        add_share(lab)
        assert n0.run("systemctl is-enabled smb nmb").stdout.split() == ["disabled", "disabled"]
        assert "firewall" not in n0.run("ctdbctl config check 2>&1").stdout

        places = n0.shell("ctdb ip")
        for disturbance in (
            "firewall-cmd --reload",
            "nmcli device reapply eth1",
            "nmcli connection up public",
        ):
            lab.on_nodes(disturbance)
            for address in booted.ADDRESSES:
                lab.client.wait_for(f"smbclient //{address}/docs -U anna%{PASSWORD} -c ls", timeout_s=30)
        n0.wait_for("ctdbctl status --check")
        assert sorted(n0.shell("ctdb ip").split()) == sorted(places.split())

        n0.shell("firewall-cmd --remove-port=4379/udp")
        assert "firewall-cmd --permanent --add-port" in n0.run("ctdbctl config check --local 2>&1").stdout
