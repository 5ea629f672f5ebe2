# SPDX-License-Identifier: GPL-3.0-or-later
"""How figures and facts of nodes are judged."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from ctdbpy.admin.qualify import table
from ctdbpy.admin.qualify.checks import attributes, network, nodes
from ctdbpy.admin.qualify.context import CheckFailed, NotTested, QualifyOptions, RunContext
from ctdbpy.admin.qualify.pool import WorkerPool
from ctdbpy.admin.qualify.remedies import file_system_type, remedy
from ctdbpy.diagnosis.checks.disks import disks_of, o2cb_timeout_s
from ctdbpy.diagnosis.checks.multipath import paths_of
from ctdbpy.errors import ClientError

FACTS: dict[str, Any] = {
    "versions": {"kernel": "6.1", "samba": "4.17"},
    "mount": {"source": "/dev/sda", "options": "rw"},
    "settings": {"net.ipv4.ip_nonlocal_bind": 0},
    "disks": [],
    "heartbeat_limit_s": None,
    "daemon": None,
    "signals": {"waiting": 0, "most": 90000},
}


def stage(**changes: Any) -> RunContext:
    """Two nodes, of which the second one has other facts."""
    return RunContext(
        WorkerPool(), "/clusterfs", QualifyOptions("/clusterfs"), {0: FACTS, 1: {**FACTS, **changes}}
    )


def trips(*milliseconds: float, sent: int = 100) -> dict[str, Any]:
    return {"sent": sent, "trips": [each / 1000 for each in milliseconds]}


def test_a_one_way_block_is_named_with_its_direction() -> None:
    probes = {(0, 1): trips(), (1, 0): trips()}
    with pytest.raises(CheckFailed, match=r"^nothing from node 0 reaches node 1$"):
        network.evaluate_links(probes, {(0, 1): 0, (1, 0): 100})


def test_losses_and_late_answers_are_named() -> None:
    probes = {(0, 1): trips(*[1.0] * 80), (1, 0): trips(*[1.0] * 80, *[300.0] * 20)}
    with pytest.raises(CheckFailed) as found:
        network.evaluate_links(probes, {(0, 1): 80, (1, 0): 100})
    assert "20% of the datagrams from node 0 to node 1 are lost" in str(found.value)
    assert "answers take up to 300 ms between nodes 1 and 0" in str(found.value)
    assert found.value.measurement.pairs["lost, %"] == {"0-1": 20.0, "1-0": 0.0}


def test_jitter_and_a_small_loss_are_told_of_a_network_that_passes() -> None:
    probes = {(0, 1): trips(*[1.0, 3.0] * 99, sent=200), (1, 0): trips(*[1.0] * 200, sent=200)}
    found = network.evaluate_links(probes, {(0, 1): 199, (1, 0): 200})
    assert found.text == "RTT 2.00 ms, jitter 2.00 ms, up to 0.5 % lost"
    assert found.pairs["jitter, ms"] == {"0-1": 2.0, "1-0": 0.0}


def _disk(sys: Path, name: str, place: str, **limits: str) -> Path:
    """A block device as the kernel shows it."""
    node = sys / "devices" / place / name
    (node / "device").mkdir(parents=True)
    for limit, value in limits.items():
        (node / "device" / limit).write_text(value + "\n")
    return node


def test_the_slowest_disk_below_a_file_system_counts(tmp_path: Path) -> None:
    sda = _disk(tmp_path, "sda", "platform/host1/session7/target", timeout="30")
    sdb = _disk(tmp_path, "sdb", "pci/host0/target", timeout="30")
    (tmp_path / "class/iscsi_session/session7").mkdir(parents=True)
    (tmp_path / "class/iscsi_session/session7/recovery_tmo").write_text("120\n")
    multipath = tmp_path / "devices/virtual/dm-0"
    (multipath / "slaves").mkdir(parents=True)
    (multipath / "slaves/sda").symlink_to(sda)
    (multipath / "slaves/sdb").symlink_to(sdb)
    (tmp_path / "dev/block").mkdir(parents=True)
    (tmp_path / "dev/block/254:0").symlink_to(multipath)
    found = [*disks_of(os.makedev(254, 0), tmp_path)]
    assert found == [
        {"disk": "sda", "timeout_s": 30.0, "recovery_s": 120.0},
        {"disk": "sdb", "timeout_s": 30.0},
    ]
    assert [*disks_of(os.makedev(0, 55), tmp_path)] == []
    with pytest.raises(CheckFailed, match=r"node 1: disk sda may take 150 s .* resets itself after 60 s$"):
        nodes.check_disk_timeouts(stage(disks=found, heartbeat_limit_s=60.0))
    assert "150 s" in nodes.check_disk_timeouts(stage(disks=found, heartbeat_limit_s=None)).text
    with pytest.raises(NotTested):
        nodes.check_disk_timeouts(stage())
    (multipath / "dm").mkdir()
    (multipath / "dm/uuid").write_text("mpath-3600a0980\n")
    queued = paths_of(os.makedev(254, 0), tmp_path, {"dm-0": 60.0})
    with pytest.raises(CheckFailed, match=r"^node 1: disk sda may take 210 s .* after 180 s$"):
        nodes.check_disk_timeouts(stage(disks=queued, heartbeat_limit_s=180.0))


def test_the_disk_of_the_disk_heartbeat_is_held_against_its_threshold() -> None:
    disks = [{"disk": "sdc", "timeout_s": 30.0, "recovery_s": 120.0}]
    with pytest.raises(
        CheckFailed, match=r"sdc may take 150 s .* gives up its addresses after 60 s$"
    ) as found:
        nodes.check_disk_timeouts(stage(fence_disks=disks, fence_threshold=31))
    assert found.value.repair.endswith("raise 'disk heartbeat threshold'")
    assert "150 s" in nodes.check_disk_timeouts(stage(fence_disks=disks, fence_threshold=77)).text


def test_a_disk_that_waits_for_ever_is_too_slow(tmp_path: Path) -> None:
    with pytest.raises(CheckFailed, match=r"inf"):
        nodes.check_disk_timeouts(stage(disks=[{"disk": "sda", "recovery_s": -1.0}], heartbeat_limit_s=60.0))


def test_the_limit_of_ocfs2_follows_from_its_threshold(tmp_path: Path) -> None:
    assert o2cb_timeout_s(tmp_path) is None
    (tmp_path / "cluster/lab/heartbeat").mkdir(parents=True)
    (tmp_path / "cluster/lab/heartbeat/dead_threshold").write_text("31\n")
    assert o2cb_timeout_s(tmp_path) == 60


def test_versions_that_differ_are_named_with_their_nodes() -> None:
    assert "samba 4.17" in nodes.check_versions(stage()).text
    with pytest.raises(CheckFailed, match=r"^samba differs: 4.17 on node 0, 4.20 on node 1$"):
        nodes.check_versions(stage(versions={"kernel": "6.1", "samba": "4.20"}))


def test_a_full_table_of_connections_is_reported() -> None:
    tracked = {"net.netfilter.nf_conntrack_count": 90, "net.netfilter.nf_conntrack_max": 100}
    with pytest.raises(CheckFailed, match=r"node 1 tracks 90 connections of 100"):
        nodes.check_sysctls(stage(settings={**FACTS["settings"], **tracked}))


@pytest.mark.parametrize(
    ("devices", "sources", "fsids", "algorithm"),
    [
        ([os.makedev(8, 1)] * 2, ["/dev/sda1"] * 2, [5, 5], None),
        ([os.makedev(0, 50)] * 2, ["host:/vol"] * 2, [0, 0], "fsid"),
        ([os.makedev(0, 50)] * 2, ["host:/vol"] * 2, [5, 6], "fsname"),
        ([os.makedev(0, 50)] * 2, ["host:/vol"] * 2, [5, 5], "fsid"),
        ([os.makedev(8, 1), os.makedev(8, 17)], ["/dev/sda1", "/dev/sdb1"], [5, 5], "fsid"),
    ],
)
def test_samba_gets_one_device_number_for_all_nodes(
    devices: list[int], sources: list[str], fsids: list[int], algorithm: str | None
) -> None:
    found = {pnn: {"device": devices[pnn], "fsid": fsids[pnn]} for pnn in (0, 1)}
    facts = {pnn: {"mount": {"source": sources[pnn]}} for pnn in (0, 1)}
    assert attributes.device_advice(found, facts).get("fileid:algorithm") == algorithm
    if algorithm == "fsid":
        found[1]["fsid"], facts[1]["mount"]["source"] = 6, "another"
        with pytest.raises(CheckFailed, match=r"cannot agree"):
            attributes.device_advice(found, facts)


def test_a_remedy_belongs_to_a_file_system_and_a_test() -> None:
    assert "DIRECT" in remedy(
        [file_system_type({"kind": "fuse", "source": "mfs#master:9421"})], "data.counter"
    )
    assert "o2cb" in remedy(["ocfs2"], "locks.exclusive")
    assert remedy(["ocfs2"], "data.counter") == remedy(["ext4"], "locks.exclusive") == ""


def test_the_manual_has_every_test() -> None:
    manual = (Path(__file__).parents[4] / "docs/reference/qualify.md").read_text(encoding="utf-8")
    for test in table.TESTS:
        mark = "" if test.is_required else " *"
        assert f"| `{test.name}`{mark} | {test.title} | {test.risk} |" in manual, test.name


def test_tests_are_chosen_by_name_or_group() -> None:
    names = [test.name for test in table.select(("locks", "data.counter"))]
    assert "locks.woken" in names and "data.counter" in names and "data.append" not in names
    assert len(table.select(())) == len({test.name for test in table.TESTS})
    with pytest.raises(ClientError, match=r"there is no test 'lock'; the groups are places, nodes, network"):
        table.select(("lock",))
