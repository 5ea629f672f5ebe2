# SPDX-License-Identifier: GPL-3.0-or-later
"""A branch whose node is behind a router. The spare host n3 is that router."""

from __future__ import annotations

import errno
from contextlib import ExitStack, closing

import pytest
import yaml

from benchmarks.site_office import BRANCH, BRANCH_CLIENT, BRANCH_NODE, HEAD, HEAD_CLIENT, HEAD_NODES, Office
from ctdbpy.lab.bed import EXPORT, UID, Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs import Nfs3Mount, Nfs4Mount, NfsError, NfsHost
from ctdbpy.lab.services import USER
from ctdbpy.net.rpc import oncrpc
from ctdbpy.wire.xdr import opaque

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]

ROUTER, FAR_ADDRESS = "n3", "10.79.0.3"
IDLE_UNIT = "[Service]\nExecStart=/bin/true\n[Install]\nWantedBy=multi-user.target\n"
NLM_LOCK, DENIED_NOLOCKS = 2, 2


def put_behind_router(lab):
    lab.shell(
        ROUTER,
        """
        nft flush ruleset
        sysctl -w net.ipv4.ip_forward=1
        sysctl -w net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.priv0.send_redirects=0
        ip address add 10.79.0.254/24 dev priv0
        """,
    )
    lab.shell(
        BRANCH_NODE,
        f"""
        systemctl stop systemd-networkd.socket systemd-networkd
        ip -4 address flush dev priv0
        ip address add {FAR_ADDRESS}/24 dev priv0
        ip route add 10.77.0.0/24 via 10.79.0.254
        """,
    )
    for node in HEAD_NODES:
        lab.shell(node, f"ip route add 10.79.0.0/24 via {lab.address(ROUTER, 'private')}")
        lab.shell(node, f"nft insert rule inet filter input ip saddr {FAR_ADDRESS} accept")
    assert "ttl=63" in lab.shell("n0", f"ping -c1 {FAR_ADDRESS}")


def add_branch_address(bed):
    file = bed.lab.path("n0", "/etc/ctdbpy/cluster.yaml")
    settings = yaml.safe_load(file.read_text())
    settings["addresses"].append({"address": f"{BRANCH}/24", "interfaces": ["pub0"], "site": "lisbon"})
    file.write_text(yaml.safe_dump(settings))
    bed.ctl("config apply --yes")


def check_serves(site, stack, *, granting, refusing, refusing_node):
    """At the address `refusing`, only NFSv3 locks fail."""
    lab = site.lab

    def open_by(kind, address, name):
        host = stack.enter_context(NfsHost(lab, BRANCH_CLIENT if address == BRANCH else HEAD_CLIENT))
        mount = kind(host, address, EXPORT)
        return mount, mount.open(name)

    lab.wait_for(
        "n0",
        f"ctdbctl status | tee /dev/stderr | grep 'nodes* {refusing_node}.*: NFSv3 locks are refused'",
        timeout_s=120,
    )
    lab.wait_for("n0", "ctdb nodestatus all")
    far, far_file = open_by(Nfs3Mount, refusing, "by-3")
    far.write(far_file, 0, b"without a lock")
    with pytest.raises(NfsError, match="DENIED_NOLOCKS") as refusal:
        far.lock(far_file)
    assert refusal.value.status == errno.ENOLCK
    far.unlock(far_file)
    with lab.network(HEAD_CLIENT):
        service = oncrpc.RpcService("the lock manager", oncrpc.LOCK_MANAGER, 4, 599)
        reply = oncrpc.call(refusing, service, NLM_LOCK, opaque(b""), transport="udp", timeout_s=5)
        assert (reply.opaque(), reply.uint()) == (b"", DENIED_NOLOCKS)

    for kind, address, name in [(Nfs4Mount, refusing, "by-4"), *((Nfs3Mount, e, "by-3") for e in granting)]:
        mount, file = open_by(kind, address, name)
        assert mount.lock(file)
        mount.unmount()
    with closing(site.smb(refusing)) as client:
        handle = client.call(smb.create("by-smb", smb.READ_AND_WRITE, smb.OPEN_IF)).handle
        client.call(smb.lock(handle, 0, 1, smb.LOCK_NOW))
    lab.shell("n0", "ctdb nodestatus all")


def test_a_node_behind_a_router_is_added_and_refuses_only_nfsv3_locks():
    with Bed(2, ["smb", "nfs"], clients=2, booted=True, spares=2) as bed, ExitStack() as stack:
        site, lab = Office(bed), bed.lab
        site.stretch()
        put_behind_router(lab)
        lab.shell(BRANCH_NODE, f"useradd --non-unique --uid {UID} --groups users -M {USER}")
        # `node add` enables this unit of the package, which a bed without an image lacks.
        lab.path(BRANCH_NODE, "/etc/systemd/system/ctdbpy-exporter.service").write_text(IDLE_UNIT)
        assert "give it another site" in bed.refusal(f"node add {FAR_ADDRESS} --yes")
        said = " ".join(bed.ctl(f"node add {FAR_ADDRESS} --site lisbon --yes", check=False).split())
        assert "is behind a router, so the remote site refuses NFSv3 locks" in said
        assert "is in service" in said, said
        add_branch_address(bed)
        check_serves(site, stack, granting=HEAD, refusing=BRANCH, refusing_node="2")

        bed.ctl("cluster promote lisbon --yes", BRANCH_NODE)
        check_serves(site, stack, granting=[BRANCH], refusing=HEAD[0], refusing_node="0")

        bed.ctl("cluster promote berlin --yes")
        lab.wait_for(BRANCH_NODE, "test $(grep -c 'locks are refused: ' /var/log/ctdb/log.ctdb) -ge 2")
        check_serves(site, stack, granting=HEAD, refusing=BRANCH, refusing_node="2")
