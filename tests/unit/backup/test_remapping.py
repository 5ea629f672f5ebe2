# SPDX-License-Identifier: GPL-3.0-or-later
"""A configuration is changed for other addresses, and for fewer or more nodes."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from ctdbpy.backup.collection import HostFile
from ctdbpy.backup.creation import NodePart
from ctdbpy.backup.manifest import NodeEntry
from ctdbpy.backup.remapping import Replacements, parse_replacements, plan_remapping, remap_part
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.nodes import parse_nodes
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.errors import ClientError

PATHS = Paths.from_environment({})
NODES = "10.0.0.1\n#10.0.0.9\n10.0.0.2\n10.0.0.3\n"
CLUSTER = """\
# ours
nodes:
  - {number: 0, name: alpha, address: 10.0.0.1}
  - {number: 2, name: beta, address: 10.0.0.2, tunables: {MonitorInterval: 30}}
  - {number: 3, name: gamma, address: 10.0.0.3}
quorum: majority
addresses:
  - {address: 192.0.2.10/24, interfaces: [eth0, eth0.5], nodes: [alpha, gamma], home: gamma}
  - {address: 192.0.2.11/24, interfaces: [eth0], nodes: [gamma]}
"""


def parts(path: str, text: str) -> list[NodePart]:
    return [
        NodePart(
            NodeEntry(number, f"10.0.0.{host}", "", "/var/lib/ctdb/persistent", path),
            (HostFile(path, text.encode()), HostFile("/etc/ctdb/own", f"node {number}\n".encode())),
        )
        for number, host in ((0, 1), (2, 2), (3, 3))
    ]


def texts(old: list[NodePart], addresses: str, *words: str) -> dict[int, dict[str, str]]:
    how = plan_remapping(old, addresses.split(), parse_replacements(words))
    return {
        number: {each.path: each.content.decode() for each in remap_part(old, number, how, PATHS).belongings}
        for number in how.nodes
    }


def test_without_a_request_nothing_changes() -> None:
    found = texts(parts("/etc/ctdb/nodes", NODES), "")
    assert found == {
        number: {"/etc/ctdb/nodes": NODES, "/etc/ctdb/own": f"node {number}\n"} for number in (0, 2, 3)
    }


def test_new_addresses_replace_the_old_ones_in_every_file() -> None:
    # Two of the nodes exchange their addresses.
    found = texts(parts("/etc/ctdbpy/cluster.yaml", CLUSTER), "10.0.0.2 10.0.0.1 10.9.0.3", "eth0=ens3")
    text = found[0]["/etc/ctdbpy/cluster.yaml"]
    assert text.startswith("# ours\n")
    file = read_cluster(text, "it")
    assert [node.address for node in file.nodes] == ["10.0.0.2", "10.0.0.1", "10.9.0.3"]
    assert file.addresses[0].interfaces == ("ens3", "eth0.5")


def test_with_fewer_nodes_the_last_ones_are_left_out() -> None:
    text = texts(parts("/etc/ctdb/nodes", NODES), "10.1.0.1 10.1.0.2")[2]["/etc/ctdb/nodes"]
    assert [(node.pnn, node.address) for node in parse_nodes(text, "it") if not node.deleted] == [
        (0, "10.1.0.1"),
        (2, "10.1.0.2"),
    ]
    found = texts(parts("/etc/ctdbpy/cluster.yaml", CLUSTER), "10.1.0.1 10.1.0.2")
    file = read_cluster(found[0]["/etc/ctdbpy/cluster.yaml"], "it")
    assert [(node.number, node.name, node.address) for node in file.nodes] == [
        (0, "alpha", "10.1.0.1"),
        (2, "beta", "10.1.0.2"),
    ]
    assert [(each.nodes, each.home) for each in file.addresses] == [(frozenset({0}), None), (None, None)]


@pytest.mark.parametrize(
    ("setting", "addresses", "has_majority"),
    [
        ("", "10.1.0.1 10.1.0.2", True),
        ("", "10.1.0.1", False),
        ("cluster lock: /cluster/lock", "10.1.0.1 10.1.0.2", False),
        ("arbiter: 10.1.0.9", "10.1.0.1 10.1.0.2", False),
        ("quorum: none", "10.1.0.1 10.1.0.2", False),
    ],
)
def test_two_nodes_that_remain_cannot_split(setting: str, addresses: str, has_majority: bool) -> None:
    path = "/etc/ctdbpy/cluster.yaml"
    text = texts(parts(path, CLUSTER.replace("quorum: majority", setting)), addresses)[0][path]
    assert ("quorum: majority" in text) == has_majority


def test_additional_nodes_get_new_numbers_and_the_files_of_the_first() -> None:
    addresses = "10.1.0.1 10.1.0.2 10.1.0.3 10.1.0.4"
    found = texts(parts("/etc/ctdb/nodes", NODES), addresses)
    assert found[4]["/etc/ctdb/own"] == "node 0\n"
    nodes = parse_nodes(found[4]["/etc/ctdb/nodes"], "it")
    assert [node.address for node in nodes if not node.deleted] == addresses.split()
    file = read_cluster(
        texts(parts("/etc/ctdbpy/cluster.yaml", CLUSTER), addresses)[4]["/etc/ctdbpy/cluster.yaml"], "it"
    )
    assert [(node.number, node.address) for node in file.nodes][-1] == (4, "10.1.0.4")


def test_a_node_without_files_gets_those_of_another() -> None:
    first, *others = parts("/etc/ctdb/nodes", NODES)
    found = texts([replace(first, belongings=()), *others], "")
    assert found[0]["/etc/ctdb/own"] == "node 2\n"


def test_the_file_that_names_this_node_is_corrected() -> None:
    old = [
        replace(part, belongings=(*part.belongings, HostFile(str(PATHS.own_node), b"alpha\n")))
        for part in parts("/etc/ctdbpy/cluster.yaml", CLUSTER)
    ]
    assert texts(old, "")[3][str(PATHS.own_node)] == "3\n"


@pytest.mark.parametrize(
    ("text", "new"),
    [
        ("10.0.0.1/24 eth0,eth1", "10.9.0.1/24 ens3,eth1"),
        ("10.0.0.11 110.0.0.1 10.0.0.1.2", "10.0.0.11 110.0.0.1 10.0.0.1.2"),
        ("x-eth0 eth0.5 eth0:1 eth01 [eth0]", "x-eth0 eth0.5 eth0:1 eth01 [ens3]"),
        ("is on eth0.\n", "is on ens3.\n"),
        ("fd00::1 fd00::1:2", "fd00::9 fd00::1:2"),
    ],
)
def test_only_whole_words_are_replaced(text: str, new: str) -> None:
    words = Replacements(parse_replacements(["10.0.0.1=10.9.0.1", "eth0=ens3", "fd00::1=fd00::9"]))
    assert words.change(text.encode()).decode() == new


def test_binary_files_stay_unchanged() -> None:
    words = Replacements({"eth0": "ens3"})
    assert words.change(b"eth0\0") == b"eth0\0"
    assert words.change(b"\xff eth0") == b"\xff eth0"


@pytest.mark.parametrize("word", ["eth0", "eth0=", "=eth0", "10.0.0.1=eth0", "eth0=10.0.0.1", "a b=c", "1=2"])
def test_words_are_addresses_or_interfaces(word: str) -> None:
    with pytest.raises(ClientError, match="write OLD=NEW"):
        parse_replacements([word])


@pytest.mark.parametrize("addresses", ["10.1.0.1 10.1.0.1", "alpha", "10.1.0.1 ''"])
def test_addresses_of_nodes_are_numbers_and_differ(addresses: str) -> None:
    with pytest.raises(ClientError, match="give each node one numeric address"):
        texts(parts("/etc/ctdb/nodes", NODES), addresses)


def test_a_node_on_another_host_keeps_only_a_second_address_that_was_replaced():
    text = re.sub(
        r"address: 10.0.0.(\d)", r"\g<0>, settings: {cluster: {second address: 192.0.2.\1}}", CLUSTER
    )
    found = texts(
        parts("/etc/ctdbpy/cluster.yaml", text), "10.0.0.1 10.0.0.8 10.0.0.9", "192.0.2.3=192.0.2.9"
    )
    nodes = read_cluster(found[0]["/etc/ctdbpy/cluster.yaml"], "it").nodes
    assert [node.second_address for node in nodes] == ["192.0.2.1", "", "192.0.2.9"]


def test_the_loopback_address_of_a_single_server_is_replaced_only_as_that_of_the_node():
    cluster, samba = "/etc/ctdbpy/cluster.yaml", "/etc/samba/smb.conf"
    files = (
        HostFile(cluster, b"nodes:\n  - {number: 0, address: 127.0.0.1}\n"),
        HostFile(samba, b"hosts allow = 127.0.0.1\n"),
    )
    found = texts([NodePart(NodeEntry(0, "127.0.0.1", "", "/var", cluster), files)], "10.0.0.5 10.0.0.6")[0]
    assert [each.address for each in read_cluster(found[cluster], "it").nodes] == ["10.0.0.5", "10.0.0.6"]
    assert found[samba] == "hosts allow = 127.0.0.1\n"


@pytest.mark.parametrize(
    "addresses", ["10.0.0.3", "10.0.0.2 10.0.0.3", "10.0.0.4 10.0.0.3 10.0.0.2 10.0.0.1"]
)
def test_a_node_may_get_the_address_that_another_one_had(addresses):
    path = "/etc/ctdbpy/cluster.yaml"
    nodes = read_cluster(texts(parts(path, CLUSTER), addresses)[0][path], path).nodes
    assert [node.address for node in nodes if not node.deleted] == addresses.split()
    path = "/etc/ctdb/nodes"
    nodes = parse_nodes(texts(parts(path, NODES), addresses)[0][path], path)
    assert [node.address for node in nodes if not node.deleted] == addresses.split()
