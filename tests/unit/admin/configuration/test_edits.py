# SPDX-License-Identifier: GPL-3.0-or-later
"""Nodes and addresses are added and removed in the administrator's own text."""

from __future__ import annotations

import pytest

from ctdbpy.admin.configuration import edits
from ctdbpy.config.schema.cluster_file import ClusterAddress, ClusterNode
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.errors import ClientError

BLOCKS = """\
nodes:
- {number: 0, address: 10.0.0.1}  # first
# second
- number: 1
  name: b
  address: 10.0.0.2

# for clients
addresses:
    - {address: 192.0.2.1/24, interfaces: [eth0], nodes: [0, b], home: b}
    - address: 192.0.2.2/24
      interfaces: [eth0]
# end"""
FLOW = """\
nodes: [{number: 0, address: 10.0.0.1}, {number: 1, name: b, address: 10.0.0.2}]
addresses: [{address: 192.0.2.1/24, interfaces: [eth0], nodes: [0, 1], home: 1},
  {address: 192.0.2.2/24, interfaces: [eth0]}]
"""
NEW = ClusterAddress("2001:db8::1", 64, ("eth0", "eth1"))


def read(text):
    return read_cluster(text, "cluster.yaml")


@pytest.mark.parametrize("text", [BLOCKS, FLOW])
def test_each_edit_keeps_the_rest_of_the_file(text):
    file = read(text)
    node = ClusterNode(2, "10.0.0.3", "yes", tunables=(("MonitorInterval", 5),))
    file = read(edits.with_node(file, node))
    file = read(edits.with_addresses(file, [NEW]))
    file = read(edits.without_address(file, "192.0.2.2"))
    file = read(edits.without_node(file, file.nodes[1]))
    assert file.nodes[1].deleted and file.nodes[2] == node
    assert file.addresses == (ClusterAddress("192.0.2.1", 24, ("eth0",), frozenset({0})), NEW)
    assert file.text.count("#") == text.count("#")


@pytest.mark.parametrize("rest", ["", "addresses:\n", "addresses: []\n"])
def test_the_first_address_is_added_and_the_last_removed(rest):
    file = read(edits.with_addresses(read(f"nodes: [{{number: 0, address: 10.0.0.1}}]\n{rest}"), [NEW]))
    assert file.addresses == (NEW,)
    assert read(edits.without_address(file, NEW.address)).addresses == ()


def test_the_only_node_of_an_address_is_not_removed():
    file = read(BLOCKS.replace("[0, b]", "[b]"))
    with pytest.raises(ClientError, match=r"no other node can serve 192\.0\.2\.1"):
        edits.without_node(file, file.nodes[1])


@pytest.mark.parametrize("text", [BLOCKS, FLOW])
def test_a_successor_gets_the_public_addresses_of_the_lost_node(text):
    file = read(text)
    file = read(edits.with_successor(file, file.nodes[1], node := ClusterNode(2, "10.0.0.3", "b")))
    assert file.nodes[1].deleted and file.nodes[2] == node
    assert [(each.nodes, each.home) for each in file.addresses] == [({0, 2}, 2), (None, None)]


def test_a_successor_of_the_first_node_leaves_the_main_site_where_it_is():
    file = read(
        "nodes: [{number: 0, address: 10.0.0.1, site: head}, {number: 1, address: 10.1.0.1, site: branch}]\n"
        "addresses: [{address: 192.0.2.1/24, interfaces: [eth0], site: head}]\n"
    )
    file = read(edits.with_successor(file, file.nodes[0], ClusterNode(2, "10.0.0.3", site="head")))
    assert file.effective_main_site == "head"
    assert file.addresses[0].nodes == {2}
