# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl node add`, `replace` and `remove`, and `ip add` and `remove`."""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from ctdbpy.cli.compat.ctdb.stranded import STRANDED_AFTER_S
from ctdbpy.lab import Lab
from ctdbpy.lab.services import USER, Cluster
from ctdbpy.lab.stack import booted
from ctdbpy.lab.stack.booted import ADDRESSES, BootedLab
from ctdbpy.wire.constants import NodeFlag
from tests.cluster.initiators import INITIATOR
from tests.cluster.installed import (
    JOIN,
    check_blocks,
    ctdbctl,
    init_cluster,
    refusal,
    start_writers,
    wait_for_writes,
    write_with_kerberos,
)

ROOT = Path(__file__).resolve().parents[2]
TARGET = "iqn.2026-11.com.example:mail"
NAS = f"""
shares:
- {{name: docs, path: /clusterfs/docs}}
- {{name: team, path: /clusterfs/team}}
exports:
- {{path: /clusterfs/data, clients: ["*"], root squash: no}}
targets:
- name: {TARGET}
  address: {ADDRESSES[0]}
  initiators: [{INITIATOR}]
  luns: [{{number: 1, file: /clusterfs/disks/mail, size: 4MiB}}]
"""


@pytest.mark.release
def test_added_addresses_and_removed_nodes_stay_so_after_a_restart():
    with Lab(nodes=3, clients=0) as lab:
        cluster = Cluster(
            lab, "ctdbpy", public_addresses=["10.78.0.200/24"], cluster_file=True, secure=True, patient=True
        )
        cluster.configure()
        cluster.up()

        def run(line, code=0):
            done = lab.run("n0", ["ctdbctl", *line.split()], timeout_s=120, check=False)
            assert done.returncode == code, done
            return done.stdout + done.stderr

        assert "none in its network" in run("ip add 10.79.0.213/24", 1)
        assert "own address" in run(f"ip add {lab.address('n1')}", 1)
        assert "10.78.0.201/24 is a public address on pub0" in run("ip add 10.78.0.201")
        run("ip remove 10.78.0.200 --yes")
        assert "ask another node" in run("node remove 0 --yes", 1)
        run("node remove 2 --yes")
        cluster.stop("n0")
        cluster.start("n0")
        cluster.wait_healthy(["n0", "n1"])
        assert [each["node"] for each in json.loads(run("--json node list"))["nodes"]] == [0, 1]
        assert [each["address"] for each in json.loads(run("--json ip list"))["addresses"]] == ["10.78.0.201"]
        assert "is in no network of pub0" in run("ip add 10.79.0.213/24 --interface pub0")

        lab.shell("n1", "echo '# another file' >>/etc/ctdbpy/cluster.yaml")
        cluster.stop("n1")
        cluster.start("n1")
        cluster.wait_healthy(["n0", "n1"])
        assert "cluster.yaml on node 1 differs" in run("status --check", 1)


def use_disk(lab, *commands):
    argv = lab.client.network_argv(
        sys.executable, "-m", "ctdbpy.lab.clients.initiator", ADDRESSES[0], TARGET, INITIATOR
    )
    lines = "".join(f"{each}\n" for each in ("login", *commands))
    answers = subprocess.run(argv, input=lines, text=True, capture_output=True, cwd=ROOT, timeout=120).stdout
    assert answers.split().count("done") == len(commands), answers


def check_serves_everything(lab, node):
    ctdbctl(lab, f"ip move {ADDRESSES[0]} {node.name}")
    node.shell(f"ip address | grep -F {ADDRESSES[0]}/; ! systemctl is-enabled smbd winbind tgt nfs-ganesha")
    for unit in ("rpc-statd-notify", "nfs-ganesha-lock"):
        assert node.shell(f"systemctl show --value -p LoadState {unit}").strip() == "masked"
    write_with_kerberos(lab, ADDRESSES[0])
    # The move has begun a grace period. `nfs-cp` overwrites no file, so each try takes a new name.
    lab.client.wait_for(f"nfs-cp /etc/hostname nfs://{ADDRESSES[0]}/clusterfs/data/$(date +%s%N)")
    use_disk(lab, "read 0 8 first", f"write 8 8 {node.name}")
    assert node.shell("ctdbctl dump") == ctdbctl(lab, "dump")


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_in_a_domain_one_command_adds_a_node_and_one_replaces_a_node_while_clients_write(tmp_path):
    nfs = ["nfs-ganesha", "nfs-ganesha-vfs", "libnfs-utils", "nftables", "conntrack"]
    image = booted.image("4.17", packages=["tgt", *nfs])
    with BootedLab(image, nodes=3, domain=True) as lab, ExitStack() as stack:
        n0, n1, n2 = lab.nodes
        init_cluster(lab, 2)
        ctdbctl(lab, "config set CTDB_NFS_SERVER ganesha --script 60.nfs --yes")
        ctdbctl(lab, JOIN)
        assert "61.nlm-forward is enabled" in n0.shell("ctdbctl apply -", stdin=NAS, timeout_s=600)
        use_disk(lab, "write 0 8 first")
        blocks = start_writers(lab, stack, tmp_path, f"LAB\\{USER}")
        wait_for_writes(blocks)

        n0.shell(f"ip route add {n2.private} via {n2.private}")
        assert "is behind a router" in refusal(lab, f"node add {n2.private} --yes")
        n0.shell(f"ip route del {n2.private}")
        for program, package in (("tgtd", "tgt"), ("conntrack", "conntrack")):
            n2.shell(f"mv /usr/sbin/{program} /root")
            assert f"install {package} there" in refusal(lab, f"node add {n2.private} --yes")
            n2.shell(f"mv /root/{program} /usr/sbin")
        n2.shell("test ! -e /etc/ctdbpy/cluster.yaml")
        print(ctdbctl(lab, f"node add {n2.private} --dry-run"))
        assert "node 2 'n2' is in service" in ctdbctl(lab, f"node add {n2.private} --yes").replace(
            " (n2)", ""
        )
        check_serves_everything(lab, n2)
        wait_for_writes(blocks)

        assert "power its old host off" in refusal(lab, "node replace n1 --yes")
        lab.reinstall(n1)
        n0.wait_for(f"ctdb nodestatus 1 | grep DISCONNECTED && ssh {n1.private} true")
        ctdbctl(lab, "node replace n1 --yes")
        check_serves_everything(lab, n1)
        wait_for_writes(blocks)

        ctdbctl(lab, "node remove n2 --yes")
        n2.shell("! systemctl is-enabled ctdbpyd")
        n0.wait_for("ctdb nodestatus all")
        wait_for_writes(blocks)
        stack.close()
        check_blocks(n0, blocks)


@pytest.mark.long
def test_nodes_that_are_lost_for_good_are_removed():
    with Lab(nodes=5, clients=0) as lab:
        cluster = Cluster(
            lab, "ctdbpy", public_addresses=["10.78.0.200/24"], cluster_file=True, secure=True, patient=True
        )
        cluster.configure()
        cluster.up()

        def run(line, code=0):
            done = lab.run("n0", ["ctdbctl", *line.split()], timeout_s=120, check=False)
            assert done.returncode == code, done
            return done.stdout + done.stderr

        for host in ("n3", "n4"):
            cluster.stop(host)
        lab.wait_for("n0", "ctdbctl --json node list | grep -o DISCONNECTED | sed -n 2p | grep .")
        assert "'ctdbctl node remove 3 --skip-unreachable'" in run("node remove 4 --yes", 1)
        assert "disable ctdbpyd there" in run("node remove 4 --yes --skip-unreachable")
        assert "'ctdbctl node remove 3'" in run("ip add 10.78.0.201", 1)
        run("node remove 3 --yes")
        run("ip add 10.78.0.201")
        lab.wait_for("n0", "ctdbctl status --check")

        # Two of the three are a majority now. Of five they would be none.
        cluster.stop("n2")
        lab.wait_for("n0", "ctdb attach kept.tdb persistent && ctdb pstore kept.tdb key value")
        assert [each["node"] for each in json.loads(run("--json node list"))["nodes"]] == [0, 1, 2]


@pytest.mark.release
def test_upstreams_probe_fails_on_a_node_that_has_lost_the_quorum():
    with Lab(nodes=3, clients=0) as lab:
        cluster = Cluster(lab, "ctdbpy")
        cluster.configure()
        cluster.up()
        for host in ("n1", "n2"):
            cluster.kill(host)
        probe = f"{sys.executable} -m ctdbpy.cli.compat.ctdb nodestatus"
        lab.wait_for("n0", f"{probe} | grep UNHEALTHY", timeout_s=3 * STRANDED_AFTER_S)
        assert lab.run("n0", probe.split(), timeout_s=60, check=False).returncode == NodeFlag.UNHEALTHY
