# SPDX-License-Identifier: GPL-3.0-or-later
"""Scripts get the daemon's configuration from either kind of files."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.errors import ServiceError
from ctdbpy.runtime import addresses, configured
from ctdbpy.runtime.node import Node

_CLUSTER = """\
nodes:
  - {{number: 0, address: 127.0.0.1}}
cluster lock: {base}/locks/lock
addresses:
  - {{address: 192.0.2.1/24, interfaces: [eth0]}}
settings:
  database:
    volatile database directory: {base}
"""


@pytest.fixture
def node(tmp_path: Path) -> Node:
    """An event of a daemon in test mode, with all files in one directory."""
    return Node.from_environment({"CTDB_TEST_MODE": "yes", "CTDB_BASE": str(tmp_path)})


def test_without_a_cluster_file_upstreams_files_count(node: Node) -> None:
    (node.base / "ctdb.conf").write_text(
        f"[cluster]\ncluster lock = /lock\n[database]\nstate database directory = {node.base}\n"
    )
    (node.base / "public_addresses").write_text("192.0.2.7/24 eth0\n")
    assert configured.settings(node).lock == "/lock"
    assert configured.paths(node).databases == (
        node.base / "var/volatile",
        node.base / "var/persistent",
        node.base,
    )
    assert [each.address for each in configured.public_addresses(node)] == ["192.0.2.7"]


def test_an_existing_cluster_file_counts(node: Node) -> None:
    (node.base / "ctdb.conf").write_text("[cluster]\ncluster lock = /other\n")
    (node.base / "cluster.yaml").write_text(_CLUSTER.format(base=node.base))
    assert configured.settings(node).lock == f"{node.base}/locks/lock"
    assert configured.paths(node).volatile == node.base
    assert [each.address for each in configured.public_addresses(node)] == ["192.0.2.1"]
    (node.base / "public_addresses").write_text("192.0.2.7/24 eth0\n")
    assert addresses.public(node) == ["192.0.2.1"]


def test_a_mistake_in_a_file_is_reported(node: Node) -> None:
    (node.base / "ctdb.conf").write_text("[cluster]\nleader timeout = never\n")
    with pytest.raises(ServiceError, match="leader timeout"):
        configured.paths(node)
    (node.base / "public_addresses").write_text("192.0.2.7\n")
    with pytest.raises(ServiceError, match="public_addresses"):
        configured.public_addresses(node)
