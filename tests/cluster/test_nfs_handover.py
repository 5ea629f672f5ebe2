# SPDX-License-Identifier: GPL-3.0-or-later
"""The hand-over of NFS state with real servers: whom the grace period waits for, and when there is none.

test_nfs_linux_clients.py takes Linux clients through each kind of fault.
"""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from functools import partial

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import EXPORT, GANESHA_PID_FILE, Bed
from ctdbpy.lab.clients.nfs import MOUNTS, NfsHost
from ctdbpy.lab.clients.nfs.lockers import Lockers
from ctdbpy.lab.clients.nfs.mount import NfsError
from ctdbpy.lab.stack import StackSpec, domain
from ctdbpy.lab.stack.stack import NAME
from tests.cluster.handover import check, lock_node, logged, other_than

pytestmark = pytest.mark.timeout(1800)

#: By the release of NFS-Ganesha that comes with it.
SAMBAS = {15: "4.25", 6: "4.22", 4: "4.17"}


@pytest.fixture(scope="module", params=SAMBAS, ids="ganesha{}".format)
def release(request):
    return request.param


@pytest.fixture(scope="module")
def cephfs(release):
    with Bed(StackSpec(3, SAMBAS[release], "cephfs"), ["nfs"]) as bed:
        yield bed


@pytest.fixture
def bed(cephfs):
    """Each node has an address, and nothing in the test has ended by a timeout."""
    # The hosts of the last test have vanished, but their records stay for a while after their last lock.
    wait_until(
        "no NFSv3 client is recorded",
        lambda: "client@" not in cephfs.cluster.tool("n0", "catdb", "ctdb_nfs.tdb").stdout,
        timeout_s=120,
    )
    if not cephfs.is_balanced():
        for pnn, address in enumerate(cephfs.addresses):
            cephfs.ctl(f"ip move {address} {pnn}")
    cephfs.wait_no_grace()
    before = logged(cephfs, "have not come", "no sentinel", "no node serves")
    yield cephfs
    assert logged(cephfs, "have not come", "no sentinel", "no node serves") == before


def is_recorded(bed, mount):
    return mount.host.name in bed.cluster.tool("n0", "pfetch", "ctdb_nfs.tdb", f"role@{mount.address}").stdout


@contextmanager
def cut_off(bed, mounts):
    hosts = ", ".join(mount.host.address for mount in mounts)
    bed.lab.shell(
        "c0",
        f"""nft 'table ip outage {{
            chain i {{ type filter hook input priority 0; ip daddr {{ {hosts} }} drop; }}
            chain o {{ type filter hook output priority 0; ip saddr {{ {hosts} }} drop; }}
        }}'""",
    )
    try:
        yield
    finally:
        bed.lab.shell("c0", "nft delete table ip outage")


@pytest.mark.long
def test_a_lock_node_with_a_full_disk_grants_the_reclaims():
    with Bed(2, ["nfs"]) as bed, Lockers(bed, [3]) as lockers:
        old = lock_node(bed)
        bed.lab.shell(
            other_than(bed, old),
            """cd /var/lib/ctdb; touch filler
            for size in 1G 64M 4M 256K 4K; do
                while fallocate -o $(stat -c %s filler) -l $size filler; do :; done
            done""",
        )
        bed.stop_daemon(old)
        assert not lockers.report().problems


@pytest.mark.release
def test_locks_outlast_restarts_of_the_hosts_units_and_a_failover_to_a_full_disk():
    with Bed(2, ["nfs"], booted=True) as bed, Lockers(bed, [3]) as lockers:
        bed.on_all_nodes(
            lambda host: bed.lab.shell(host, "for _ in 1 2 3; do systemctl restart nftables; done")
        )
        bed.on_all_nodes(lambda host: bed.lab.shell(host, "systemctl restart systemd-networkd"))
        assert not logged(bed, "a grace period begins")
        successor = other_than(bed, lock_node(bed))
        # A second mount refuses writes as a full disk does.
        bed.lab.shell(successor, "cd /var/lib; mount --rbind nfs nfs; mount -o remount,bind,ro nfs")
        bed.stop_daemon(other_than(bed, successor))
        assert not lockers.report().problems
        assert bed.lab.shell(successor, "ls /var/lib/nfs/sm").strip()


@pytest.mark.long
def test_an_nfsv3_lock_is_released_after_its_address_has_moved_to_the_lock_node_or_away():
    with Bed(3, ["nfs"]) as bed, NfsHost(bed.lab) as one, NfsHost(bed.lab) as two:
        bed.wait_no_grace()
        host = lock_node(bed)
        (address,) = bed.holders()[host]
        holder, rival = (MOUNTS[3](machine, address, EXPORT) for machine in (one, two))
        held, wanted = holder.open("moved"), rival.open("moved")
        for target in (other_than(bed, host), host):
            assert holder.lock(held)
            bed.ctl(f"ip move {address} {target[1:]}")
            assert not rival.lock(wanted)
            holder.unlock(held)
            assert rival.lock(wanted)
            rival.unlock(wanted)
        assert not logged(bed, "a grace period begins")


@pytest.mark.long
@pytest.mark.parametrize(
    ("habits", "outage_s"),
    [
        pytest.param({"is_idle": True}, 0, id="idle"),
        pytest.param({"locks": 2000, "reclaim_pause_s": 0.015, "versions": [4]}, 0, id="slow-v4"),
        pytest.param({"locks": 2000, "reclaim_pause_s": 0.015, "versions": [3]}, 0, id="slow-v3"),
        pytest.param({}, 20, id="outage"),
        pytest.param({"locks": 100, "reclaim_pause_s": 0.05, "versions": [3]}, 20, id="interrupted"),
    ],
)
def test_a_late_holder_keeps_its_locks(bed, habits, outage_s):
    host = lock_node(bed)
    with Lockers(bed, addresses=bed.holders()[host], **habits) as lockers:
        holders = [mount for locker, mount in lockers.mounts.items() if locker.role == "holder"]
        try:
            if outage_s and habits:
                bed.cluster.tool(host, "disable")
                wait_until("it has begun to reclaim", lambda: holders[0].reclaims_s, timeout_s=120)
            with cut_off(bed, holders) if outage_s else nullcontext():
                bed.cluster.tool(host, "disable")
                time.sleep(outage_s)
            wait_until(
                "all have come by themselves", lambda: all(m.reclaims_s for m in holders), timeout_s=120
            )
            check(lockers)
            assert min(len(mount.reclaims_s) for mount in holders) >= habits.get("locks", 1)
        finally:
            lockers.close()
            bed.cluster.tool(host, "enable")
            bed.wait_balanced()


@pytest.mark.long
def test_a_request_that_an_outage_has_delayed_does_not_get_a_lock_that_is_handed_over(bed):
    address, delayed, target = bed.addresses[0], *map(bed.host_of, bed.addresses[1:])
    with Lockers(bed, [4], [address]) as lockers:
        with cut_off(bed, [lockers.mounts["holder", 4, address]]):
            # TCP retransmits the rival's request after the release of the lock, and before its reclaim.
            bed.lab.silence(delayed, "ceph")
            time.sleep(2)
            bed.ctl(f"ip move {address} {target[1:]}")
            time.sleep(3)
            bed.lab.unsilence(delayed, "ceph")
            time.sleep(20)
        check(lockers)


@pytest.mark.long
def test_the_end_of_one_mount_leaves_the_lock_of_the_other(bed, release):
    with NfsHost(bed.lab) as machine:
        ending, staying = (MOUNTS[4](machine, address, EXPORT) for address in bed.addresses[:2])
        file = staying.open("two-mounts")
        assert staying.lock(file)
        if release < 7:
            bed.lab.wait_for("n0", "ctdbctl status | grep 'uses two public addresses'")
            ending.unmount()
        else:
            first, second = map(bed.host_of, bed.addresses[:2])
            bed.ctl(f"ip move {ending.address} {second[1:]}")
            ending.open("after-the-move")
            ending.unmount()
            time.sleep(3)
            bed.ctl(f"ip move {staying.address} {first[1:]}")
            staying.write(file, 0, b"still locked")
            assert staying.reclaims_s
        assert not file.lost
        staying.unmount()


@pytest.mark.long
def test_an_unmount_deletes_the_record_although_the_server_has_one_entry_for_both_mounts(bed):
    first, second = bed.addresses[:2]
    bed.ctl(f"ip move {first} {bed.host_of(second)[1:]}")
    with NfsHost(bed.lab) as machine:
        mounts = [MOUNTS[4](machine, address, EXPORT) for address in (first, second)]
        for mount in mounts:
            wait_until("the mount is recorded", partial(is_recorded, bed, mount), timeout_s=60)
        for mount in mounts:
            mount.unmount()
            # Without the unmount, the record would end 90 s after the client's last call.
            wait_until("its record is gone", lambda mount=mount: not is_recorded(bed, mount), timeout_s=45)
            time.sleep(6)


@pytest.mark.long
def test_a_planned_move_of_a_client_that_holds_nothing_begins_no_grace_period(bed, release):
    if release < 6:
        pytest.skip("this release does not tell what its clients hold")
    address, before = bed.addresses[0], logged(bed, "a grace period begins")
    with NfsHost(bed.lab) as machine:
        mount = MOUNTS[4](machine, address, EXPORT)
        wait_until("the mount is recorded", partial(is_recorded, bed, mount), timeout_s=60)
    bed.ctl(f"ip move {address} {other_than(bed, bed.host_of(address))[1:]}")
    bed.wait_no_grace()
    assert logged(bed, "a grace period begins") == before


@pytest.mark.long
def test_open_files_need_a_grace_period_only_at_their_new_node(bed, release):
    if release < 6:
        pytest.skip("this release does not tell what its clients hold")
    address = bed.addresses[0]
    old, new, other = map(bed.host_of, bed.addresses)
    bed.ctl(f"ip move {bed.addresses[1]} {old[1:]}")
    with NfsHost(bed.lab) as machine:
        bed.wait_no_grace()
        mount = MOUNTS[4](machine, address, EXPORT)
        # As git's new objects: only a reclaim can open this file for writing again.
        file = mount.open(f"read-only-{machine.name}", mode=0o444)
        ordinary = mount.open(f"ordinary-{machine.name}")
        wait_until("the mount is recorded", partial(is_recorded, bed, mount), timeout_s=60)
        bed.ctl(f"ip move {address} {new[1:]}")
        wait_until("the new node waits for the client", partial(bed.is_in_grace, new), timeout_s=60)
        assert bed.is_in_grace(other) is False
        assert bed.is_in_grace(old) is (release < 7)
        if release < 7:
            # A known issue: this release checks the mode at a reclaim, too.
            with pytest.raises(NfsError, match="EACCES"):
                mount.write(file, 0, b"refused")
            file = ordinary
            assert file.open_stateid, "it is reclaimed"
        mount.write(file, 0, b"still open")

        # The old server still has the client's earlier state, which must not hide the new lock.
        assert mount.lock(file)
        bed.ctl(f"ip move {address} {old[1:]}")
        assert bed.is_in_grace(other)
        mount.write(file, 0, b"still locked")
        assert mount.reclaims_s and not file.lost
        mount.unmount()


@pytest.mark.long
def test_a_server_that_hangs_is_replaced(bed):
    host = lock_node(bed)
    with Lockers(bed) as lockers:
        hung = bed.lab.shell(host, f"cat {GANESHA_PID_FILE}").strip()
        bed.kill_nfs_server(host, "STOP")
        check(lockers)
        bed.lab.shell(host, f"test ! -e /proc/{hung}")
        bed.wait_balanced()
        check(lockers)


@pytest.mark.long
def test_a_server_that_has_to_be_killed_at_a_stop_is_evicted(bed):
    host, before = lock_node(bed), logged(bed, "are evicted")
    with Lockers(bed) as lockers:
        bed.kill_nfs_server(host, "STOP")
        bed.stop_daemon(host)
        check(lockers)
        assert logged(bed, "are evicted") - before
    bed.start_daemon(host)
    bed.wait_balanced()


@pytest.mark.long
def test_locks_outlive_the_hand_overs_process(bed):
    host, before = lock_node(bed), logged(bed, "have reclaimed")
    with Lockers(bed) as lockers:
        bed.lab.shell(host, "kill -KILL $(cat /run/ctdb/nfs-clients.pid)")
        wait_until(
            "a new process has taken over", lambda: logged(bed, "have reclaimed") - before, timeout_s=120
        )
        check(lockers)


@pytest.mark.long
def test_a_request_that_waits_for_the_status_monitor_does_not_get_a_lock_that_is_handed_over(bed):
    host = lock_node(bed)
    address = bed.holders()[other_than(bed, host)][0]
    with Lockers(bed, [4], [address]) as lockers, NfsHost(bed.lab) as machine:
        holder, rival = lockers.mounts["holder", 4, address], MOUNTS[3](machine, bed.addresses[0], EXPORT)
        wanted = rival.open(holder.files[0].name, create=False)
        with ThreadPoolExecutor() as pool, cut_off(bed, [holder]):
            bed.lab.shell(host, "pkill -STOP -x rpc.statd")
            is_granted = pool.submit(rival.lock, wanted, 0, 1)
            time.sleep(0.5)
            moved = pool.submit(bed.ctl, f"ip move {address} {host[1:]}")
            # Nothing delays the release of the holder's lock this long, except the rival's request.
            time.sleep(6)
            bed.lab.shell(host, "pkill -CONT -x rpc.statd")
            moved.result()
        assert not is_granted.result()
        check(lockers)


@pytest.mark.long
def test_a_client_that_has_mounted_the_clusters_name_is_told_to_reclaim():
    name = f"{NAME}.{domain.REALM}".lower()
    with Bed(StackSpec(3, "4.17", domain=True), ["nfs"]) as bed, Lockers(bed, [3], name=name) as lockers:
        bed.cluster.tool(lock_node(bed), "disable")
        check(lockers)
        assert all(mount.reclaims_s for locker, mount in lockers.mounts.items() if locker.role == "holder")
