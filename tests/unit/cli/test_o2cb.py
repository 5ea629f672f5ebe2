# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl o2cb`: its options and its advice. tests/cluster/test_ocfs2.py compares it with the original."""

from __future__ import annotations

import json
import os
import socket
from pathlib import Path

import pytest

from ctdbpy.cli.ctdbctl.o2cb import group
from ctdbpy.cli.ctdbctl.program import main
from ctdbpy.config.schema.mounts import Mount
from ctdbpy.config.schema.nodes import ConfiguredNode
from ctdbpy.config.services import o2cb
from ctdbpy.diagnosis.checks import o2cb as o2cb_advice
from ctdbpy.diagnosis.checks.multipath import DiskStall, parse_queues, shared_disks
from ctdbpy.servers.storage.ocfs2 import o2cb as kernel

HOST = socket.gethostname().partition(".")[0]


@pytest.fixture
def etc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The files of a host of the test's own."""
    monkeypatch.setattr(o2cb, "settings_file", lambda: tmp_path / "default" / "o2cb")
    monkeypatch.setattr(o2cb, "CLUSTER_CONF", tmp_path / "ocfs2" / "cluster.conf")
    monkeypatch.setattr(o2cb, "read_clusters", lambda read=o2cb.read_clusters: read(o2cb.CLUSTER_CONF))
    for module in (o2cb_advice, group):
        monkeypatch.setattr(module, "devices", list)
        monkeypatch.setattr(module, "shared_disks", list)
    monkeypatch.setenv("CTDB_BASE", str(tmp_path))
    monkeypatch.setenv("CTDB_TEST_MODE", "1")
    return tmp_path


def test_every_answer_is_an_option(etc: Path, capsys: pytest.CaptureFixture[str]) -> None:
    answers = "--boot y --stack o2cb --cluster store --threshold 61 --idle-timeout 9000"
    delays = "--keepalive-delay 1500 --reconnect-delay 2500"
    nodes = f"--node {HOST}=127.0.0.1 --node beta=127.0.0.2:7778"
    assert main(f"o2cb configure {answers} {delays} {nodes}".split()) == 0
    assert list(o2cb.read_settings(etc / "default" / "o2cb").values()) == [
        *("true", "o2cb", "store", "61", "9000", "1500", "2500")
    ]
    (cluster,) = o2cb.read_clusters()
    assert [(node.number, node.name, node.port) for node in cluster.nodes] == [
        (0, HOST, 7777),
        (1, "beta", 7778),
    ]
    assert main(["o2cb", "configure", "--threshold", "31"]) == 0
    assert o2cb.read_settings(etc / "default" / "o2cb")[o2cb.CLUSTER] == "store"
    assert "if the link between the two nodes breaks" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "told"),
    [
        ("--threshold 6", "cannot be less than 7"),
        ("--idle-timeout 5000 --keepalive-delay 6000", "has to be shorter than the idle timeout"),
        ("--threshold 0x40", "Invalid heartbeat dead threshold value"),
        ("--cluster my-store", "Invalid cluster name"),
        ("--cluster store --node beta", "not NAME=ADDRESS"),
        ("--cluster store --node beta=fd00::1", "not an IPv4 address"),
        ("--cluster none --node beta=10.0.0.1", "without a name"),
        ("--cluster store --node beta=10.0.0.1 --node beta=10.0.0.2", "same name"),
    ],
)
def test_a_wrong_option_changes_nothing(
    words: str, told: str, etc: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["o2cb", "configure", *words.split()]) != 0
    assert told in " ".join(capsys.readouterr().err.split())
    assert not (etc / "default").exists() and not (etc / "ocfs2").exists()


def test_the_nodes_are_those_of_this_cluster(etc: Path) -> None:
    (etc / "nodes").write_text("127.0.0.1\n")
    assert main(["o2cb", "configure", "--cluster", "store"]) == 0
    assert [(node.name, node.address) for node in o2cb.read_clusters()[0].nodes] == [(HOST, "127.0.0.1")]


def test_mistakes_in_the_files_are_found(etc: Path) -> None:
    def told() -> list[str]:
        return [str(each.text).replace(str(etc), "") for each in o2cb_advice.check_ocfs2(nodes)]

    nodes = [ConfiguredNode(0, "127.0.0.1"), ConfiguredNode(1, "127.0.0.9")]
    assert told() == []  # This host does not use OCFS2.
    main(["o2cb", "configure", "--boot", "y", "--cluster", "store"])
    assert any("/ocfs2/cluster.conf does not define it" in line for line in told())
    main(["o2cb", "configure", "--node", "alpha=192.0.2.1", "--idle-timeout", "5000"])
    right = o2cb.settings_file().read_text()
    o2cb.settings_file().write_text(f"{right}O2CB_KEEPALIVE_DELAY_MS=6000\n")
    found = told()
    o2cb.settings_file().write_text(right)
    assert any("keepalive delay has to be shorter" in line for line in found)
    assert any(f"no node has the name of this host, '{HOST}'" in line for line in found)
    assert any("node 1 (127.0.0.9) of this cluster is not an OCFS2 node" in line for line in found)
    main(["o2cb", "configure", "--node", f"{HOST}=192.0.2.1"])
    assert any("192.0.2.1, which this host does not have" in line for line in told())


@pytest.mark.parametrize(
    ("options", "is_checked"), [("rw,heartbeat=local", True), ("rw,cluster_stack=pcmk", False)]
)
def test_a_host_that_mounts_with_pacemakers_stack_needs_no_o2cb(etc, monkeypatch, options, is_checked):
    mount = Mount(str(etc), "ocfs2", "/dev/sdb", options=options)
    monkeypatch.setattr(o2cb_advice, "mounts_of_type", lambda _kind: [mount])
    monkeypatch.setattr(o2cb_advice, "devices", lambda: [mount.source])
    assert bool(list(o2cb_advice.check_ocfs2([]))) == is_checked


def test_a_threshold_has_to_outlive_the_repair_of_a_path() -> None:
    notes = list(
        o2cb_advice.threshold_notes(
            31, [DiskStall("sdb", 150.0, 0.0, "30 s + 120 s"), DiskStall("sdc", 35.0)]
        )
    )
    assert len(notes) == 1 and "at least 77" in notes[0]
    assert not list(o2cb_advice.threshold_notes(77, [DiskStall("sdb", 150.0)]))
    (note,) = o2cb_advice.threshold_notes(31, [DiskStall("dm-0", 30.0, float("inf"))])
    assert "never reports" in note


def _device(sys: Path, name: str, place: str, number: str) -> Path:
    node = sys / "devices" / place / name
    (node / "holders").mkdir(parents=True)
    (node / "dev").write_text(f"{number}\n")
    for link in (sys / "block" / name, sys / "dev" / "block" / number):
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(node)
    return node


def test_a_disk_with_several_paths_waits_for_iscsi_and_multipath(tmp_path: Path) -> None:
    _device(tmp_path, "sda", "pci0/host0", "8:0")
    top = _device(tmp_path, "dm-0", "virtual", "253:0")
    (top / "dm").mkdir()
    (top / "dm" / "uuid").write_text("mpath-3600\n")
    (top / "slaves").mkdir()
    for number, name in enumerate(("sdb", "sdc"), start=1):
        path = _device(tmp_path, name, f"platform/host{number}/session{number}/target", f"8:{16 * number}")
        (path / "device").mkdir()
        (path / "device" / "timeout").write_text("30\n")
        (path / "holders" / "dm-0").symlink_to(top)
        (top / "slaves" / name).symlink_to(path)
        session = tmp_path / "class" / "iscsi_session" / f"session{number}"
        session.mkdir(parents=True)
        (session / "recovery_tmo").write_text("120\n")
    (wait,) = shared_disks(tmp_path, parse_queues("dm-0 12 chk\ndm-1 on\ndm-2 off\n", 5.0))
    assert (wait.disk, wait.path_s, wait.queue_s, wait.bounded_s) == ("dm-0", 150.0, 60.0, 210.0)


def test_a_host_that_stays_down_after_a_panic_is_named(tmp_path: Path) -> None:
    (tmp_path / "panic").write_text("0\n")
    (tmp_path / "panic_on_oops").write_text("1\n")
    assert list(o2cb_advice.panic_notes(tmp_path)) == [
        "after a panic this host stays down: write 'kernel.panic = 30' to /etc/sysctl.d/ocfs2.conf"
    ]
    assert os.path.exists(o2cb_advice._KERNEL)


@pytest.fixture
def online(etc, monkeypatch):
    """The directory of the kernel's nodes. The cluster is online with this host and beta."""
    monkeypatch.setattr(kernel, "CONFIGFS", etc / "configfs")
    directory = etc / "configfs/cluster/store/node"
    directory.mkdir(parents=True)
    configure(f"{HOST}=127.0.0.1", "beta=127.0.0.2")
    for node in o2cb.read_clusters()[0].nodes:
        kernel.add_node("store", node)
    (directory / HOST / "local").write_text("1\n")
    return directory


def configure(*nodes):
    assert (
        main(["o2cb", "configure", "--boot=y", "--cluster=store", *(f"--node={each}" for each in nodes)]) == 0
    )


def answer(capsys, command):
    capsys.readouterr()
    assert main(["o2cb", command, "--json"]) == 0
    return json.loads(capsys.readouterr().out)


def test_online_registers_an_added_node_and_status_shows_the_kernels(online, capsys):
    configure(f"{HOST}=127.0.0.1", "beta=127.0.0.2", "gamma=127.0.0.3:7778")
    shown = answer(capsys, "status")
    assert [node["name"] for node in shown["nodes"]] == [HOST, "beta"]
    (note,) = shown["notes"]
    assert "lacks node 'gamma'" in note
    assert any(note in each.text for each in o2cb_advice.check_ocfs2([]))

    assert answer(capsys, "online")["added"] == ["gamma"]
    written = {each.name: each.read_text().strip() for each in (online / "gamma").iterdir()}
    assert written == {"num": "2", "ipv4_address": "127.0.0.3", "ipv4_port": "7778"}
    shown = answer(capsys, "status")
    assert (len(shown["nodes"]), shown["notes"]) == (3, [])
    assert answer(capsys, "online")["done"] == "cluster 'store' is online already"


@pytest.mark.parametrize(
    "others", [[], ["beta=127.0.0.9"], ["gamma=127.0.0.3"]], ids=["gone", "moved", "replaced"]
)
def test_online_leaves_a_node_that_the_file_has_changed(online, capsys, others):
    before = kernel.nodes("store")
    configure(f"{HOST}=127.0.0.1", *others)
    (note,) = answer(capsys, "online")["notes"]
    assert "has node 'beta' with number 1 at 127.0.0.2:7777" in note
    assert kernel.nodes("store") == before
