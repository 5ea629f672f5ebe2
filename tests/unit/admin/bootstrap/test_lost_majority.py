# SPDX-License-Identifier: GPL-3.0-or-later
"""The files with which a host goes on when the majority is lost."""

from __future__ import annotations

import pytest

from ctdbpy.admin.bootstrap import lost_majority
from ctdbpy.config.yaml.reader import read_cluster
from tests.unit.admin.bootstrap.test_stored_node import node_with

SITES = """\
quorum: majority
nodes:
  - {number: 0, address: 127.0.9.1, site: home}
  - {number: 1, address: 127.0.9.2, site: branch}
  - {number: 2, address: 127.0.9.3, site: home}
addresses:
  - {address: 192.0.2.1/24, interfaces: [eth0], site: home}
  - {address: 192.0.2.2/24, interfaces: [eth0], site: home, nodes: [0]}
  - {address: 192.0.2.3/24, interfaces: [eth0], site: branch}
"""


@pytest.mark.parametrize(
    ("lost", "gone", "left"),
    [
        ([0], ["192.0.2.2"], ["192.0.2.1", "192.0.2.3"]),
        ([0, 1], ["192.0.2.2", "192.0.2.3"], ["192.0.2.1"]),
    ],
)
def test_the_main_site_stays_and_addresses_of_lost_nodes_go(tmp_path, lost, gone, left):
    forced = lost_majority.plan(node_with(tmp_path, SITES), lost)
    file = read_cluster(forced.text, "cluster.yaml")
    assert (forced.addresses, [each.address for each in file.addresses]) == (gone, left)
    assert (file.effective_main_site, forced.config.rule.members) == ("home", (2,))
