# SPDX-License-Identifier: GPL-3.0-or-later
"""The kernel's NFS server on one node that runs user-mode Linux.

Debian's build of it has no nftables, which the node has to do without. `test_nfs_failover` has a cluster.
"""

from __future__ import annotations

from contextlib import closing
from functools import partial

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.bed import CLIENT_NETWORK, EXPORT, UID
from ctdbpy.lab.clients.nfs import MOUNTS, Caller, NfsError, NfsHost
from ctdbpy.lab.stack import images
from ctdbpy.lab.uml.guest import UmlGuest
from tests.cluster.nfs_failover import PACKAGES

pytestmark = [pytest.mark.release(large=True), pytest.mark.timeout(1800)]

NODE, ADDRESS, TIMEOUT_S = "10.78.0.50", "10.78.0.200", 240
START_DAEMON = "setsid -f ctdbpyd >>/var/log/ctdb/output 2>&1"
START = f"""set -e
rm /usr/sbin/nft; cp /usr/share/samba/smb.conf /etc/samba
mkdir -p /cluster /run/ctdb /var/log/ctdb /dev/shm
mount -t tmpfs none /cluster; mount -t tmpfs none /var/lib/ctdb
touch /var/lib/nfs/etab; modprobe nfsd; mount -t nfsd none /proc/fs/nfsd
echo {NODE} >/etc/ctdb/nodes; echo {ADDRESS}/24 eth0 >/etc/ctdb/public_addresses
{START_DAEMON}
until ctdb nodestatus; do sleep 2; done
ctdbctl export add {EXPORT} {CLIENT_NETWORK} --owner {UID}
"""


@pytest.fixture(scope="module")
def lab():
    image = images.prepare(images.default_samba(), "ctdbpy", [*PACKAGES, "kmod", "nfs-kernel-server"])
    with Lab(nodes=1, clients=1, image=str(image)) as lab:
        yield lab


@pytest.fixture(scope="module")
def shell(lab):
    with closing(UmlGuest(lab, "n0", NODE)) as node:
        try:
            print(node.run(START, timeout_s=TIMEOUT_S))
            yield partial(node.run, timeout_s=TIMEOUT_S)
        finally:
            print(node.run("cat /var/log/ctdb/* /run/ctdb/*/history", timeout_s=TIMEOUT_S, check=False))


def test_the_first_export_has_only_nfsv3_and_demands_a_privileged_port(lab, shell):
    assert "+4" not in shell("cat /proc/fs/nfsd/versions").split()
    with NfsHost(lab) as host:
        MOUNTS[3](host, ADDRESS, EXPORT).open("own")
        with pytest.raises(NfsError):
            MOUNTS[3](host, ADDRESS, EXPORT, caller=Caller(is_privileged=False)).open("own")


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param("rpc.nfsd 0; rpc.nfsd 8", id="a restart by another program"),
        pytest.param(f"kill -KILL $(ctdb getpid); sleep 1; {START_DAEMON}", id="a killed daemon"),
    ],
)
def test_a_lock_is_reclaimed_after(lab, shell, fault):
    with NfsHost(lab, patience_s=TIMEOUT_S) as one, NfsHost(lab, patience_s=TIMEOUT_S) as two:
        holder, rival = (MOUNTS[3](host, ADDRESS, EXPORT) for host in (one, two))
        held, wanted = holder.open("locked"), rival.open("locked")
        assert holder.lock(held)
        shell(fault)
        wait_until("the holder has reclaimed", lambda: holder.reclaims_s, timeout_s=TIMEOUT_S)
        assert not rival.lock(wanted) and not held.lost
        holder.unlock(held)
        assert rival.lock(wanted)
        rival.unlock(wanted)
