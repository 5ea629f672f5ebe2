# SPDX-License-Identifier: GPL-3.0-or-later
"""One mistake in a cluster file does not hide another."""

from __future__ import annotations

from ctdbpy.config.configuration import cluster_problems
from ctdbpy.config.paths import Paths


def test_a_host_that_is_no_node_still_finds_wrong_settings(tmp_path):
    text = "nodes:\n  - {number: 0, address: 203.0.113.77}\ncluster lock: clusterfs/lock\n"
    paths = Paths.from_environment({"CTDB_BASE": str(tmp_path), "CTDB_TEST_MODE": "yes"})
    said = "\n".join(cluster_problems(text, "cluster.yaml", paths))
    assert "cannot find this node" in said
    assert "clusterfs/lock" in said
