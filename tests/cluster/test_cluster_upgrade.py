# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl cluster upgrade` with real packages on booted hosts, while clients write."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from ctdbpy import __version__
from ctdbpy.lab.bed import INITIATOR, TARGET
from ctdbpy.lab.services import PASSWORD, PATIENT, USER
from ctdbpy.lab.stack import booted
from tests.cluster import manual
from tests.cluster.installed import (
    JOIN,
    ROOT,
    build,
    check_blocks,
    ctdbctl,
    init_cluster,
    start_writers,
    wait_for_writes,
    write_with_kerberos,
)
from tests.cluster.json_fields import lost_fields
from tests.cluster.manual_hosts import PAGES, new_hosts, steps_for
from tests.releases import LAST_RELEASE, RELEASE_0_3, RELEASE_0_4, build_release

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

#: Runs the command of the new package, which is not installed yet.
UNPACKED = "PYTHONPATH=new/usr/lib/python3/dist-packages new/usr/bin/ctdbctl"
SMB_CONF = "[global]\nclustering = yes\nnetbios name = NAS\n[docs]\npath = /clusterfs/docs\nread only = no\n"
#: Samba's own client commits transactions, and notes those that were acknowledged.
COMMITTER = """
n=0
while [ ! -e /clusterfs/stop ]; do
    n=$((n + 1)); key=$(hostname)-$n
    timeout 60 net registry setvalue 'HKLM\\Software' $key sz x >/dev/null 2>&1 && echo $key >>commits
    sleep 1
done
"""
#: Their exit codes and JSON fields are promised.
QUESTIONS = ("share list", "export list", "lun list", "domain status", "clients", "files", "dump")
REFUSALS = (
    "share remove none -y",
    "export set /none --read-only",
    "export add /clusterfs/data one",
    "close none",
)
#: Writes a file by NFS through each address in turn, and notes those that were acknowledged.
NFS_WRITER = f"""
n=0
while [ ! -e stop ]; do
    for address in {" ".join(booted.ADDRESSES)}; do
        n=$((n + 1)); echo $n >number
        timeout 20 nfs-cp number nfs://$address/clusterfs/data/$n >/dev/null 2>&1 && echo $n >>$address
        sleep 0.3
    done
done
"""
#: Offers the installed samba-libs again as version $1, from a directory.
OFFER_SAMBA = r"""
rm -rf /srv/offer; mkdir -p /srv/offer/root/DEBIAN; cd /srv/offer
dpkg -L samba-libs | tar c --no-recursion --ignore-failed-read -T - | tar x -C root
dpkg -s samba-libs >root/DEBIAN/control
sed -i "/^Status:/d; s/^Version:.*/Version: $1\nProvides: samba-libs (= $old)/" root/DEBIAN/control
dpkg-deb -Znone -b root samba-libs.deb
cp root/DEBIAN/control Packages
echo Filename: ./samba-libs.deb >>Packages
echo Size: $(stat -c %s samba-libs.deb) >>Packages
echo SHA256: $(sha256sum <samba-libs.deb | cut -c-64) >>Packages
rm -f /etc/apt/sources.list.d/*
echo 'deb [trusted=yes] file:/srv/offer ./' >/etc/apt/sources.list
"""
#: Makes dpkg fail.
FAULT = "/etc/dpkg/dpkg.cfg.d/fault"


def create_old_cluster(lab, package):
    for node in lab.nodes:
        shutil.copy(package, node.path("/root/old.deb"))
        node.path("/etc/samba/smb.conf").write_text(SMB_CONF)
    lab.on_nodes(
        f"systemctl disable --now smbd nmbd winbind; dpkg -P ctdbpy; dpkg -i old.deb; "
        f"id {USER} || useradd -u 2000 {USER}"
    )
    for node in lab.nodes:
        node.path("/etc/ctdb/nodes").write_text("".join(f"{each.private}\n" for each in lab.nodes))
        node.path("/etc/ctdb/public_addresses").write_text(
            "".join(f"{each}/24 eth1\n" for each in booted.ADDRESSES)
        )
        node.path("/etc/ctdb/ctdb.tunables").write_text(
            "".join(f"{name}={value}\n" for name, value in PATIENT.items())
        )
    lab.nodes[0].shell("mkdir -m 777 /clusterfs/docs")
    lab.on_nodes(
        "ln -s /usr/share/ctdb/events/legacy/50.samba.script /etc/ctdb/events/legacy; "
        "systemctl enable --now ctdbpyd ctdbpy-exporter"
    )
    lab.nodes[0].wait_for("ctdb nodestatus all")
    lab.nodes[0].shell(f"smbpasswd -s -a {USER}", stdin=f"{PASSWORD}\n" * 2)


def start_initiator(lab, stack, notes):
    """It writes until it gets another line."""
    argv = ["-m", "ctdbpy.lab.clients.initiator", booted.ADDRESSES[0], TARGET, INITIATOR]
    with notes.open("w") as file:
        process = subprocess.Popen(
            lab.client.network_argv(sys.executable, *argv), 0, stdin=subprocess.PIPE, stdout=file
        )
    stack.callback(stack.enter_context(process).kill)
    process.stdin.write(b"login\nfill 32768 0.2\n")
    return process


def check_commits(lab, commits):
    keys = {key for path in commits for key in path.read_text().split()}
    print(f"{len(keys)} acknowledged commits")
    for listing in lab.on_nodes("net registry enumerate 'HKLM\\Software'"):
        assert keys - set(listing.split()) == set()


def upgrade(node, program, options, code):
    result = node.run(f"{program} cluster upgrade {options} 2>&1", timeout_s=1200)
    print(result.stdout)
    assert result.returncode == code
    return result.stdout


def test_an_upgrade_stops_at_a_failure_goes_on_and_loses_no_acknowledged_write(tmp_path):
    old, new = build(build_release(RELEASE_0_4), tmp_path), build(ROOT, tmp_path)
    image = booted.image("4.17" if "debian12" in new else "4.22", packages=["python3-impacket"])
    with booted.BootedLab(image, nodes=3) as lab, ExitStack() as stack:
        n0, n1, n2 = lab.nodes
        create_old_cluster(lab, old)
        blocks = start_writers(lab, stack, tmp_path, USER)
        lab.on_nodes("touch commits")
        commits = [node.path("/root/commits") for node in lab.nodes]
        committers = [node.spawn(COMMITTER) for node in lab.nodes]
        wait_for_writes(blocks + commits)

        for node in (n0, n1):
            shutil.copy(new, node.path("/root/new.deb"))
        n0.shell("dpkg-deb -x new.deb new")
        assert "not a Debian format" in upgrade(n0, UNPACKED, "/etc/passwd --yes", 1)
        assert "order: node 1, node 2, node 0" in upgrade(n0, UNPACKED, "new.deb --dry-run", 0)
        n2.path(FAULT).write_text("pre-invoke=false\n")
        assert "stopped at node 2" in upgrade(n0, UNPACKED, "new.deb --yes", 1)
        assert [each.split()[1] for each in lab.on_nodes("ctdbctl --version")] == [
            "0.4.0",
            __version__,
            "0.4.0",
        ]
        wait_for_writes(blocks + commits[:2])

        # Another node goes on. It looks like another build, so its ctdbctl replaces its own package.
        n2.path(FAULT).unlink()
        n1.shell("sed -i 1d /var/lib/dpkg/info/ctdbpy.md5sums")
        assert re.findall(r"node (\d): installing", upgrade(n1, "ctdbctl", "new.deb --yes", 0)) == [
            "2",
            "0",
            "1",
        ]
        assert "already" in upgrade(n0, "ctdbctl", "new.deb --yes", 0)
        assert "newer version" in upgrade(n0, "ctdbctl", "old.deb --yes", 1)
        lab.on_nodes("systemctl is-active ctdbpy-exporter; test ! -e /var/cache/ctdbpy-upgrade")
        wait_for_writes(blocks + commits)

        stack.close()
        n0.shell("touch /clusterfs/stop")
        for committer in committers:
            committer.wait(120)
        check_blocks(n0, blocks)
        check_commits(lab, commits)


def test_the_package_refuses_a_rolling_upgrade_of_0_3_and_upgrades_it_with_all_nodes_stopped(tmp_path):
    old, new = build(build_release(RELEASE_0_3), tmp_path), build(ROOT, tmp_path)
    image = booted.image("4.17" if "debian12" in new else "4.22", packages=["python3-impacket"])
    with booted.BootedLab(image, nodes=2) as lab:
        n0 = lab.nodes[0]
        create_old_cluster(lab, old)
        n0.shell("net registry setvalue 'HKLM\\Software' kept sz x")
        for node in lab.nodes:
            shutil.copy(new, node.path("/root/new.deb"))
        n0.shell("dpkg-deb -x new.deb new")
        before = n0.shell("ctdb status")

        for program in ("ctdbctl", UNPACKED):
            assert "only beside 0.4 or later" in upgrade(n0, program, "new.deb --yes", 1)
        refused = n0.run("dpkg -i new.deb 2>&1")
        assert refused.returncode and "this host runs ctdbpyd 0.3.0" in refused.stdout
        assert n0.shell("ctdb status") == before
        lab.on_nodes("dpkg --verify ctdbpy; ctdbctl --version | grep 0.3.0")
        n0.wait_for("ctdbctl status --check")

        lab.on_nodes("systemctl stop ctdbpyd")
        lab.on_nodes("dpkg -i new.deb")
        lab.on_nodes("systemctl start ctdbpyd")
        n0.wait_for("ctdbctl status --check")
        lab.on_nodes(f"ctdbctl --version | grep {__version__}; net registry getvalue 'HKLM\\Software' kept")
        lab.client.wait_for(f"smbclient -U {USER}%{PASSWORD} //{booted.ADDRESSES[0]}/docs -c ls")


def admitted_users(lab, path):
    """Only root's calls come from a privileged port."""
    return {
        user
        for user in ("root", "nobody")
        for address in booted.ADDRESSES
        if not lab.client.run(f"runuser -u {user} nfs-ls nfs://{address}{path}").returncode
    }


def go_back(node):
    """The steps of the changelog."""
    node.shell("ctdbctl node drain --wait --yes")
    node.shell("apt-get install --allow-downgrades ./old.deb; systemctl restart ctdbpyd ctdbpy-exporter")
    node.wait_for("ctdb nodestatus | grep STOPPED")
    node.shell("ctdbctl node resume --wait")
    node.wait_for("ctdb nodestatus all")


@pytest.mark.parametrize(
    "release", [RELEASE_0_4, pytest.param(LAST_RELEASE, marks=pytest.mark.release(large=True))]
)
def test_a_release_with_shares_exports_a_lun_and_a_domain_is_upgraded_and_goes_back(release, tmp_path):
    old, new = build(build_release(release), tmp_path), build(ROOT, tmp_path)
    if old == new:
        pytest.skip("this tree still has the version of that release, so apt would install nothing")
    samba = "4.17" if "debian12" in new else "4.22"
    with new_hosts("CephFS", samba) as lab, ExitStack() as stack:
        n0 = lab.nodes[0]
        for node in lab.nodes:
            shutil.copy(old, node.path("/root/old.deb"))
        lab.on_nodes("dpkg -P ctdbpy; dpkg -i old.deb; touch commits")
        for step in steps_for("CephFS", PAGES[:1], on_debian_12=samba == "4.17"):
            manual.follow(lab, step)
            if "cluster init" in step.script:
                break
        ctdbctl(lab, JOIN)
        ctdbctl(lab, "share add docs /clusterfs/docs")
        rights = f"--write 'LAB\\{USER}' --read '@LAB\\audit'"
        ctdbctl(lab, f"share add team /clusterfs/team --comment old --snapshots daily=2 {rights}")
        ctdbctl(lab, "config set CTDB_NFS_SERVER ganesha --script 60.nfs --yes")
        n0.shell("mkdir -m 777 /clusterfs/data")
        ctdbctl(lab, "export add /clusterfs/data '*'")
        portal = f"--address {booted.ADDRESSES[0]} --initiator {INITIATOR}"
        ctdbctl(lab, f"lun add {TARGET} /clusterfs/disks/one --size 16MiB {portal}")
        n0.shell("umask 077; echo a long pass phrase >key; ctdbctl dump >nas.yaml")
        ctdbctl(lab, "backup create old.tar.gz --secrets key")

        initiator = start_initiator(lab, stack, disk := tmp_path / "disk")
        blocks = start_writers(lab, stack, tmp_path, f"LAB\\{USER}")
        lab.client.shell(f"touch {' '.join(booted.ADDRESSES)}")
        files = [lab.client.path(f"/root/{address}") for address in booted.ADDRESSES]
        commits = [node.path("/root/commits") for node in lab.nodes]
        writers = [lab.client.spawn(NFS_WRITER), *(node.spawn(COMMITTER) for node in lab.nodes)]

        def check_serves(version):
            assert set(lab.on_nodes("ctdbctl --version")) == {f"ctdbctl {version}\n"}
            wait_for_writes([*blocks, *files, *commits, disk])
            n0.wait_for("ctdbctl status --check && ctdbctl domain status")
            for address in booted.ADDRESSES:
                write_with_kerberos(lab, address)

        check_serves(old_version := Path(old).name.split("_")[1].partition("-")[0])
        answers = {line: n0.run(f"ctdbctl --json {line}") for line in (*QUESTIONS, *REFUSALS)}
        shutil.copy(new, n0.path("/root/new.deb"))
        upgrade(n0, "ctdbctl", "new.deb --yes", 0)
        check_serves(__version__)
        for line, before in answers.items():
            now = n0.run(f"ctdbctl --json {line}")
            assert (now.returncode, lost_fields(before.stdout, now.stdout)) == (before.returncode, []), line
        assert "nothing to change" in ctdbctl(lab, "apply nas.yaml --prune --diff")
        ctdbctl(lab, "share add new /clusterfs/new")
        lab.on_nodes("echo 'EXPORT_DEFAULTS { PrivilegedPort = false; }' >>/etc/ganesha/ganesha.conf")
        n0.shell("mkdir -m 777 /clusterfs/secure; ctdbctl export add /clusterfs/secure '*'")
        assert admitted_users(lab, "/clusterfs/secure") == {"root"}

        for node in lab.nodes:
            go_back(node)
            wait_for_writes(blocks + files + commits)
        check_serves(old_version)
        assert admitted_users(lab, "/clusterfs/secure") == {"root"}
        assert "/clusterfs/new" in ctdbctl(lab, "share list")
        assert "/clusterfs/data" in ctdbctl(lab, "export list")

        initiator.communicate(b"stop\nverify\n", timeout=120)
        assert disk.read_text().split()[-2:] == ["done", "done"]
        stack.close()
        n0.shell("touch /clusterfs/stop")
        lab.client.shell("touch stop")
        for writer in writers:
            writer.wait(120)
        check_blocks(n0, blocks)
        check_commits(lab, commits)
        numbers = [number for path in files for number in path.read_text().split()]
        print(f"{len(numbers)} acknowledged files")
        assert [n0.path(f"/clusterfs/data/{each}").read_text().strip() for each in numbers] == numbers

        for node in lab.nodes[1:]:
            shutil.copy(new, node.path("/root/new.deb"))
        lab.on_nodes("systemctl stop ctdbpyd; rm -r /etc/ctdbpy/* /var/lib/ctdb/*/*; dpkg -i new.deb")
        ctdbctl(lab, "backup restore old.tar.gz --secrets key --yes")
        lab.on_nodes("systemctl start ctdbpyd")
        n0.wait_for("ctdbctl status --check && ctdbctl domain status", timeout_s=300)
        assert "nothing to change" in ctdbctl(lab, "apply nas.yaml --prune --diff")
        write_with_kerberos(lab, address := booted.ADDRESSES[0])
        lab.client.wait_for(f"nfs-cat nfs://{address}/clusterfs/data/{numbers[0]}")
        assert admitted_users(lab, "/clusterfs/data") == {"root"}
        lab.client.wait_for(f"iscsi-inq -i {INITIATOR} iscsi://{address}/{TARGET}/1")


def test_samba_is_patched_and_each_host_reboots_while_a_client_writes(tmp_path):
    with (
        booted.BootedLab(booted.image("4.17"), nodes=3) as lab,
        ThreadPoolExecutor() as pool,
        ExitStack() as stack,
    ):
        n0 = lab.nodes[0]
        init_cluster(lab)
        lab.on_nodes(f"useradd -u 2000 -G users {USER}; touch /run/not-rebooted")
        n0.shell("ctdbctl share add docs /clusterfs/docs")
        n0.shell(f"smbpasswd -s -a {USER}", stdin=f"{PASSWORD}\n" * 2)
        blocks = start_writers(lab, stack, tmp_path, USER)
        wait_for_writes(blocks)
        old = n0.shell("dpkg-query -W -f '${Version}' samba-libs")

        lab.on_nodes(f"old={old}; set -- 2:4.99.0-1\n{OFFER_SAMBA}")
        assert "cannot run in one cluster" in upgrade(n0, "ctdbctl", "--samba --yes", 1)
        lab.on_nodes(f"old={old}; set -- {old}+patch\n{OFFER_SAMBA}")
        reboots = [pool.submit(lab.complete_reboot, node, 900) for node in lab.nodes]
        assert "this host reboots now" in upgrade(n0, "ctdbctl", "--samba --reboot --yes", 0)
        for each in reboots:
            each.result()
        n0.wait_for("ctdb nodestatus all")
        assert set(lab.on_nodes("test ! -e /run/not-rebooted; dpkg-query -W -f '${Version}' samba-libs")) == {
            f"{old}+patch"
        }
        assert "already" in upgrade(n0, "ctdbctl", "--samba --yes", 0)
        wait_for_writes(blocks)
        stack.close()
        check_blocks(n0, blocks)
