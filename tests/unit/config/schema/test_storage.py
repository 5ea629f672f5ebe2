# SPDX-License-Identifier: GPL-3.0-or-later
"""The setting `storage driver`, and what a failover costs without it."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.config.fences import command_fences, dlm_conflict, unusable_fencing
from ctdbpy.config.parsing.values import InvalidValue, ParseContext, QuorumSetting
from ctdbpy.config.schema.fence_devices import FenceDevice, FenceKind, shortened_for_eviction
from ctdbpy.config.schema.nodes import ConfiguredNode
from ctdbpy.config.schema.settings import Settings
from ctdbpy.config.schema.storage import detect_driver, failover_delay_note, read_storage_driver

_CONTEXT = ParseContext(Path("/etc/ctdb"), print)
_NODES = [ConfiguredNode(pnn, f"10.0.0.{pnn + 1}") for pnn in range(2)]


@pytest.mark.parametrize(
    ("text", "read"),
    [
        ("GlusterFS", "glusterfs"),
        ("CephFS   User=Nas\tfs=a", "cephfs user=Nas fs=a"),
        ("cephfs Restart_MDS=False", "cephfs restart_mds=no"),
        ("None", "none"),
        ("/bin/true -X", "/bin/true -X"),
    ],
)
def test_case_and_blanks_do_not_matter(text, read):
    assert read_storage_driver(text, _CONTEXT) == read


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("gpfs", "full path of a program"),
        ("glusterfs fs=a", "volume=VALUE"),
        ("none fs=a", "no options"),
        ("cephfs user", "user=VALUE"),
        ("cephfs fs=a fs=b", "at most once"),
        ("cephfs restart_mds=never", "for restart_mds, write true, yes, false or no"),
        ("/no/such/program", "not there"),
    ],
)
def test_a_wrong_value_is_explained(text, why):
    with pytest.raises(InvalidValue, match=why):
        read_storage_driver(text, _CONTEXT)


@pytest.mark.parametrize(
    ("driver", "command", "kinds"),
    [
        ("cephfs fs=a", None, {FenceKind.STORAGE}),
        ("cephfs", "/bin/true", {FenceKind.COMMAND}),
        ("glusterfs", None, set()),
        ("/bin/true", None, set()),
    ],
)
def test_only_cephfs_fences_and_each_driver_needs_a_quorum(driver, command, kinds):
    settings = Settings(storage_driver=driver, fence_command=command)
    assert {levels[0][0].kind for _pnn, levels in command_fences(settings, _NODES)} == kinds
    assert unusable_fencing(settings, _NODES, QuorumSetting.NONE) == "storage driver"
    assert not unusable_fencing(settings, _NODES, QuorumSetting.LOCK)


@pytest.mark.parametrize(
    ("kind", "setting", "lock", "said"),
    [
        ("ceph", None, "", "(60 s by default); set 'storage driver' to 'cephfs'"),
        ("fuse.glusterfs", None, "", "(42 s by default); set 'storage driver' to 'glusterfs'"),
        ("ceph", "cephfs", "/cluster/lock", "such as the RADOS lock"),
        ("ceph", "cephfs", "!/usr/libexec/ctdb/ctdb_mutex_ceph_rados_helper", ""),
        ("ceph", "cephfs", "", ""),
        ("ceph", "none", "/cluster/lock", ""),
        ("ocfs2", None, "", ""),
    ],
)
def test_the_cost_of_a_failover_is_named_until_it_is_gone_or_accepted(tmp_path, kind, setting, lock, said):
    table = tmp_path / "mountinfo"
    table.write_text(f"1 0 8:1 / / rw - ext4 /dev/sda rw\n2 1 0:9 / /cluster rw - {kind} nas rw\n")
    cost = failover_delay_note(setting, lock, table)
    assert said in cost
    assert bool(cost) == bool(said)


@pytest.mark.parametrize(
    ("driver", "command", "last_resorts"),
    [("cephfs", "/bin/true", [False, True]), ("cephfs", None, [False]), ("glusterfs", "/bin/true", [False])],
)
def test_an_eviction_can_follow_the_devices(driver, command, last_resorts):
    settings = Settings(storage_driver=driver, fence_command=command, fences_by_eviction=True)
    assert [each.is_last_resort for (each,) in command_fences(settings, _NODES)[0][1]] == last_resorts


def test_devices_before_an_eviction_share_its_budget_unless_they_have_a_timeout():
    def timeouts(*devices):
        return [each.timeout_s for (each,) in shortened_for_eviction(tuple((each,) for each in devices))]

    agent, patient = (
        FenceDevice(FenceKind.AGENT, "a", timeout_s=180, has_timeout=each) for each in (False, True)
    )
    eviction = FenceDevice(FenceKind.STORAGE, "CephFS", is_last_resort=True)
    assert timeouts(agent, agent) == [180, 180]
    assert timeouts(agent, eviction) == [20, 20]
    assert timeouts(agent, agent, eviction) == [10, 10, 20]
    assert timeouts(patient, eviction) == [180, 20]


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({}, ""),
        ({"arbiter": "10.0.0.9"}, "remove the arbiter"),
        ({"watchdog": Path("/dev/watchdog")}, "remove the watchdog"),
        ({"fence_command": "/bin/true"}, "remove the fence command"),
        (
            {"fence_command": "/usr/libexec/ctdb/ctdb_wait_for_pacemaker"},
            "takes the place of all fence devices",
        ),
    ],
)
def test_nothing_decides_beside_dlm(changes, said):
    settings = Settings(storage_driver="dlm", **changes)
    conflict = dlm_conflict(settings, command_fences(settings, _NODES))
    assert said in conflict and bool(conflict) == bool(said)


@pytest.mark.parametrize(
    ("kind", "options", "driver"),
    [
        ("gfs2", "rw,acl", "dlm"),
        ("gfs2", "rw,lockproto=lock_nolock", ""),
        ("ocfs2", "rw,cluster_stack=pcmk", "dlm"),
        ("ocfs2", "rw,heartbeat=local", ""),
    ],
)
def test_only_mounts_that_use_dlm_get_its_driver(tmp_path, kind, options, driver):
    table = tmp_path / "mountinfo"
    table.write_text(f"30 1 8:16 / /clusterfs rw - {kind} /dev/sdb {options}\n")
    assert detect_driver(table) == driver
    assert ("set 'storage driver' to 'dlm'" in failover_delay_note(None, "", table)) == bool(driver)
    assert not failover_delay_note("dlm", "/clusterfs/lock", table)
