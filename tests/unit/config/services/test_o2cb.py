# SPDX-License-Identifier: GPL-3.0-or-later
"""The files of OCFS2's cluster stack."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.config.services import o2cb
from ctdbpy.config.services.o2cb import StackCluster, StackNode
from ctdbpy.errors import ConfigError

TWO = StackCluster("store", (StackNode(0, "alpha", "10.0.0.1"), StackNode(1, "beta", "10.0.0.2", 7778)))


def test_other_lines_of_the_settings_stay() -> None:
    old = "# mine\nexport O2CB_ENABLED=false\nOTHER=1\nO2CB_HEARTBEAT_THRESHOLD=31 # slow disk\n"
    new = o2cb.format_settings(old, {o2cb.ENABLED: "true", o2cb.THRESHOLD: "61", o2cb.CLUSTER: "store"})
    assert new.splitlines()[:4] == ["# mine", "O2CB_ENABLED=true", "OTHER=1", "O2CB_HEARTBEAT_THRESHOLD=61"]
    assert new.endswith("O2CB_BOOTCLUSTER=store\n")


def test_settings_are_read_as_a_shell_does(tmp_path: Path) -> None:
    file = tmp_path / "o2cb"
    file.write_text("O2CB_ENABLED='true'\nO2CB_BOOTCLUSTER=a\nO2CB_BOOTCLUSTER=b\nO2CB_STACK=\n")
    settings = o2cb.read_settings(file)
    assert (settings[o2cb.ENABLED], settings[o2cb.CLUSTER], settings[o2cb.STACK]) == ("true", "b", "o2cb")
    assert o2cb.effective_value(settings, o2cb.NUMERIC_SETTINGS[0]) == 31


@pytest.mark.parametrize(
    ("files", "chosen"),
    [
        ((), "default"),
        (("etc/default/o2cb",), "default"),
        (("etc/sysconfig/other",), "sysconfig"),
        (("etc/sysconfig/other", "etc/default/o2cb"), "default"),
        (("etc/sysconfig/o2cb", "etc/default/o2cb"), "sysconfig"),
    ],
)
def test_the_settings_are_where_ocfs2_tools_looks(
    files: tuple[str, ...], chosen: str, tmp_path: Path
) -> None:
    for name in files:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    assert o2cb.settings_file(tmp_path) == tmp_path / "etc" / chosen / "o2cb"


def test_clusters_come_back_as_written() -> None:
    many = (TWO, StackCluster("other", mode=o2cb.GLOBAL, regions=("77D95EF51C0149D2823674FCC162CF8B",)))
    assert o2cb.parse_clusters(o2cb.format_clusters(many), "f") == many


def test_all_mistakes_of_a_cluster_file_are_told_with_their_lines() -> None:
    text = o2cb.format_clusters([TWO]).replace("10.0.0.2", "fd00::2").replace("number = 0", "number = 300")
    with pytest.raises(ConfigError) as found:
        o2cb.parse_clusters(text + "nodes:\n\tname = x\n\nnode:\n\tcluster = lost\n", "f")
    told = str(found.value).splitlines()
    assert [line.split(":")[1] for line in told] == ["20", "8", "17", "23"], told
    assert "'fd00::2' is not an IPv4 address" in told[2] and "cluster 'lost'" in told[3]


def test_nodes_that_are_mixed_up_are_named() -> None:
    text = (
        o2cb.format_clusters([TWO])
        .replace("number = 1", "number = 0")
        .replace("node_count = 2", "node_count = 3")
    )
    slips = list(o2cb.cluster_errors(o2cb.parse_clusters(text, "f")[0]))
    assert slips == [
        "1: node_count is 3, but cluster 'store' has 2 nodes",
        "13: node 'beta' has the same number as node 'alpha'",
    ]


def test_a_host_is_the_node_with_its_short_name() -> None:
    node = StackNode(0, "Alpha", "10.0.0.1")
    assert node.is_host("alpha.example.org") and node.is_host("ALPHA") and not node.is_host("alpha2")


@pytest.mark.parametrize("wait_s", [0, 30, 59.9, 60, 61, 150])
def test_a_proposed_threshold_outlives_the_disk_and_is_the_least_that_does(wait_s: float) -> None:
    threshold = o2cb.threshold_for(wait_s)
    assert o2cb.timeout_for(threshold) > wait_s >= o2cb.timeout_for(threshold - 1)
