# SPDX-License-Identifier: GPL-3.0-or-later
"""What the drivers conclude from their file systems' answers. tests/cluster/test_storage.py has real ones."""

from __future__ import annotations

import pytest

from ctdbpy.daemon.helpers.storage_drivers.cephfs import hosts_in, serving_mds
from ctdbpy.daemon.helpers.storage_drivers.glusterfs import quorum_risk
from ctdbpy.errors import HostError


@pytest.mark.parametrize(
    ("text", "host"),
    [
        ("client.4305 v1:10.0.0.11:0/3456", "10.0.0.11"),
        ("client.4305 [fd00::1]:0/3456", "fd00::1"),
        ("[v2:10.0.0.1:0/7,v1:10.0.0.1:0/7]", "10.0.0.1"),
    ],
)
def test_the_host_of_a_ceph_session_is_found(text, host):
    assert hosts_in(text) == [host]


def test_sessions_are_searched_on_all_ranks_or_not_at_all():
    def file_system(name, *daemons):
        info = {f"gid_{gid}": {"gid": gid, "rank": rank, "state": state} for gid, rank, state in daemons}
        return {"mdsmap": {"fs_name": name, "in": [0, 1], "info": info}}

    good = file_system("a", (7, 0, "up:active"), (8, 1, "up:reconnect"), (9, 0, "up:standby-replay"))
    dump = {"filesystems": [good, file_system("b", (5, 0, "up:active"), (6, 1, "up:replay"))]}
    assert serving_mds(dump, "a") == [("a", "7"), ("a", "8")]
    assert serving_mds(dump, "", used={"a"}) == [("a", "7"), ("a", "8"), ("b", "5")]
    with pytest.raises(HostError, match="rank 1 of file system 'b'"):
        serving_mds(dump, "")
    with pytest.raises(HostError, match="no file system 'c'"):
        serving_mds(dump, "c")


@pytest.mark.parametrize(
    ("status", "replicas", "redundancy", "quorum", "is_safe"),
    [
        (1, 3, 0, {}, True),
        (1, 1, 1, {}, True),
        (2, 2, 0, {}, True),
        (1, 3, 0, {"type": "fixed", "count": 2}, True),
        (1, 3, 0, {"type": "fixed", "count": 1}, False),
        (1, 3, 0, {"type": "none"}, False),
        (1, 2, 0, {}, False),
        (1, 1, 0, {}, False),
    ],
)
def test_each_started_gluster_volume_needs_a_quorum(status, replicas, redundancy, quorum, is_safe):
    options = "".join(
        f"<option><name>cluster.quorum-{name}</name><value>{value}</value></option>"
        for name, value in quorum.items()
    )
    info = (
        f"<cliOutput><opRet>0</opRet><volInfo><volumes><volume><name>nas</name><status>{status}</status>"
        f"<replicaCount>{replicas}</replicaCount><redundancyCount>{redundancy}</redundancyCount>"
        f"<options>{options}</options></volume></volumes></volInfo></cliOutput>"
    )
    assert (not quorum_risk(info)) is is_safe
