# SPDX-License-Identifier: GPL-3.0-or-later
"""What the drivers conclude from their file systems' answers. tests/cluster/test_storage.py has real ones."""

from __future__ import annotations

import pytest

from ctdbpy.config.schema.storage import FILE_SYSTEMS
from ctdbpy.core.effects import LostBoot
from ctdbpy.daemon.helpers.storage_drivers.cephfs import (
    CephFsDriver,
    Rank,
    Session,
    hosts_in,
    is_any_blocked,
    opened_before,
    ranks_in,
)
from ctdbpy.daemon.helpers.storage_drivers.driver import load
from ctdbpy.daemon.helpers.storage_drivers.glusterfs import quorum_risk
from ctdbpy.errors import HostError
from ctdbpy.wire.profiles import NO_ADDRESS


@pytest.mark.parametrize("name", FILE_SYSTEMS)
def test_each_row_of_the_table_has_its_module(name):
    assert all(callable(getattr(load(name), each)) for each in ("create", "detect", "probe_mount"))
    assert FILE_SYSTEMS[name].name_option in (FILE_SYSTEMS[name].options or ("",))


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


def test_a_rank_is_down_while_its_mds_replays_or_is_laggy():
    def file_system(name, *daemons):
        info = {f"gid_{gid}": {"gid": gid, "rank": rank, **more} for gid, rank, more in daemons}
        return {"mdsmap": {"fs_name": name, "in": [0, 1], "info": info}}

    active = {"state": "up:active"}
    good = file_system(
        "a", (7, 0, active), (8, 1, {"state": "up:reconnect"}), (9, 0, {"state": "up:standby-replay"})
    )
    bad = file_system("b", (5, 0, active | {"laggy_since": "noon"}), (6, 1, {"state": "up:replay"}))
    assert ranks_in({"filesystems": [good, bad]}) == [
        ("a", 0, 7),
        ("a", 1, 8),
        ("b", 0, None),
        ("b", 1, None),
    ]


def session(client, opened_s, rank=0, **more):
    return Session(Rank("nas", rank, 7 + rank), client, f"10.0.0.1:0/{client}", "n1", opened_s, **more)


@pytest.mark.parametrize(
    ("sessions", "fenced", "certainly_old"),
    [
        ([session(1, 99.9), session(2, 100.1)], [1], [1]),
        ([session(1, 50), session(1, 105, rank=1), session(2, 105)], [1, 1], [1, 1]),
        ([session(1, 105), session(2, 106)], [1, 2], []),
        ([session(1, 50), session(2, 105, is_reconnecting=True)], [1, 2], [1]),
    ],
    ids=["new boot", "second rank", "new MDS", "not reconnected"],
)
def test_a_session_of_unknown_age_is_fenced_but_not_taken_from_a_node_that_is_back(
    sessions, fenced, certainly_old
):
    for if_unknown, clients in ((True, fenced), (False, certainly_old)):
        found = opened_before(100.0, sessions, sessions, if_unknown=if_unknown)
        assert [each.client_id for each in found] == clients


def test_a_node_without_an_address_of_its_own_does_not_count_as_evicted():
    with pytest.raises(HostError, match="node 1 and other hosts at the same address"):
        CephFsDriver().release(1, "10.0.0.2", LostBoot((NO_ADDRESS,)))


def volumes(*texts):
    return f"<cliOutput><opRet>0</opRet><volInfo><volumes>{''.join(texts)}</volumes></volInfo></cliOutput>"


def volume(name, replicas, status=1, redundancy=0, options=None):
    listed = "".join(
        f"<option><name>cluster.{key}</name><value>{value}</value></option>"
        for key, value in (options or {}).items()
    )
    return (
        f"<volume><name>{name}</name><status>{status}</status><replicaCount>{replicas}</replicaCount>"
        f"<redundancyCount>{redundancy}</redundancyCount><options>{listed}</options></volume>"
    )


def test_other_gluster_volumes_do_not_count_unless_they_share_the_bricks_processes():
    info = volumes(volume("nas", 3), volume("scratch", 1))
    assert not quorum_risk(info, {"nas"})
    assert "'scratch'" in quorum_risk(info)
    assert "no volume 'typo'" in quorum_risk(info, {"typo"})
    shared = volume("nas", 3, options={"brick-multiplex": "enable"})
    assert not quorum_risk(volumes(shared), {"nas"})
    assert "brick-multiplex" in quorum_risk(volumes(shared, volume("vms", 3)), {"nas"})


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
    options = {f"quorum-{name}": value for name, value in quorum.items()}
    assert (not quorum_risk(volumes(volume("nas", replicas, status, redundancy, options)))) is is_safe


@pytest.mark.parametrize("host", ["10.0.0.1", "[fd00::1]"])
def test_the_blocklist_entry_of_an_earlier_mount_confirms_nothing(host):
    assert is_any_blocked([f"v1:{host}:0/12"], [f"{host}:0/12"])
    assert not is_any_blocked([f"v1:{host}:0/12"], [f"{host}:0/123"])
