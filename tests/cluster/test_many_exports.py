# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS-Ganesha follows each change of nearly as many exports as a cluster takes, and its node stays healthy.

With `-s`, the test prints how long each step has taken.
"""

from __future__ import annotations

import time
from contextlib import contextmanager

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab.bed import CLIENT_NETWORK, Bed
from ctdbpy.lab.clients.nfs import MOUNTS, NfsHost
from ctdbpy.lab.stack import StackSpec

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

COUNT = 990
LIMIT_S, FOLLOW_S = 600, 90
#: A mount of its own, so that it can be unmounted.
TOP = "/many"
MOUNT = f"mount --bind /cluster/many {TOP}"


@pytest.fixture(params=[1, StackSpec(1, "4.25")], ids=["installed", "newest"])
def bed(request):
    with Bed(request.param, []) as built:
        built.ctl(f"export add /cluster/first {CLIENT_NETWORK}")
        built.lab.shell("n0", f"mkdir /cluster/many {TOP}; {MOUNT}")
        yield built


def apply(bed, count, clients, options=""):
    lines = [f"  - {{path: /cluster/first, clients: [{CLIENT_NETWORK}]}}\n"]
    lines += [f"  - {{path: {TOP}/{each}, clients: [{clients}]}}\n" for each in range(count)]
    bed.lab.path("n0", "/run/nas.yaml").write_text(f"exports:\n{''.join(lines)}")
    bed.lab.shell("n0", f"ctdbctl apply {options} /run/nas.yaml", timeout_s=LIMIT_S)


@contextmanager
def step(bed, name, count, clients=""):
    """Afterwards the server lists so many exports for these clients, and no health check has timed out."""
    began_s = time.monotonic()
    yield
    listed = f"showmount -e 127.0.0.1 | grep -c '^{TOP}/.*{clients}'"
    bed.lab.wait_for("n0", f'test "$({listed})" = {count}', timeout_s=FOLLOW_S)
    print(f"{name}: {time.monotonic() - began_s:.1f} s")
    bed.wait_balanced()
    with NfsHost(bed.lab, patience_s=60) as host:
        MOUNTS[3](host, bed.addresses[0], f"{TOP}/{count - 1}" if count else "/cluster/first").unmount()
    assert " hung" not in bed.cluster.log("n0").read_text()


def test_990_exports_are_added_changed_reopened_and_removed_and_no_health_check_times_out(bed):
    with step(bed, "add", COUNT):
        apply(bed, COUNT, CLIENT_NETWORK)
    with step(bed, "change", COUNT, "192.0.2.9"):
        apply(bed, COUNT, f"{CLIENT_NETWORK}, 192.0.2.9")
    with step(bed, "restart", COUNT):
        bed.restart_daemon("n0")
        bed.wait_balanced()
    with step(bed, "close", 0):
        bed.lab.shell("n0", f"umount --lazy {TOP}")
    with step(bed, "reopen", COUNT):
        bed.lab.shell("n0", MOUNT)
    with step(bed, "remove", 0):
        apply(bed, 0, "", "--prune --yes")


def test_release_4_serves_100_exports_on_cephfs_and_more_are_refused_before_any_change():
    with Bed(StackSpec(1, "4.17", "cephfs"), []) as bed:
        bed.ctl(f"export add /cluster/first {CLIENT_NETWORK}")
        bed.lab.shell("n0", f"mkdir /cluster/many {TOP}; {bed.storage.mount_command('/many', TOP)}")
        with step(bed, "refuse", 0), pytest.raises(LabError, match="the most is 100"):
            apply(bed, COUNT, CLIENT_NETWORK)
        with step(bed, "add", 99):
            apply(bed, 99, CLIENT_NETWORK)
        assert "cannot have 101 exports" in bed.refusal(f"export add /cluster/last {CLIENT_NETWORK}")
        with step(bed, "restart", 99):
            bed.restart_daemon("n0")
            bed.wait_balanced()
        bed.lab.wait_for("n0", f"test $(ls {TOP}/*/.ctdb-nfs-sentinel | wc -l) = 99", timeout_s=FOLLOW_S)
        assert "cannot lock" not in bed.ctl("status")
        with step(bed, "remove", 0):
            apply(bed, 0, "", "--prune --yes")
