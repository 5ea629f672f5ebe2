# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster file of a new cluster, from answers and from what the hosts report."""

from __future__ import annotations

import json
import re
from dataclasses import asdict, replace

import pytest

from ctdbpy.admin.bootstrap.plan import (
    HostReport,
    InitAnswers,
    NewNode,
    cluster_file,
    missing_mounts,
    neighbours,
    parse_node,
    private_addresses,
    propose_lock,
    propose_second_addresses,
)
from ctdbpy.admin.configuration.interfaces import HostInterface
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.config.yaml.writer import format_cluster
from ctdbpy.errors import ConfigError


def host(number: int, public: str = "eth1", **more: object) -> HostReport:
    """A host with a private network and one for clients, by which the default route goes."""
    interfaces = (
        HostInterface("lo", ("127.0.0.1/8", "::1/128")),
        HostInterface(public, (f"192.0.2.{number}/24", "fe80::1/64"), has_default=True),
        HostInterface("eth0", (f"10.0.0.{number}/16",)),
    )
    return replace(HostReport(f"host{number}", "1", "4.17", 0, interfaces), **more)  # type: ignore[arg-type]


TWO = [NewNode("10.0.0.1"), NewNode("10.0.0.2", "beta")]


def test_a_report_survives_its_way_between_hosts() -> None:
    report = host(1, mounts=("/ceph",), taken="it has databases", is_unfinished=True)
    assert HostReport.from_data(json.loads(json.dumps(asdict(report)))) == report


def test_the_network_without_a_way_out_is_proposed_for_the_links() -> None:
    assert private_addresses(host(1)) == ["10.0.0.1", "192.0.2.1"]


def test_hosts_that_are_known_by_name_are_proposed() -> None:
    known = (
        "127.0.1.1 host1\n10.0.0.1 host1 # this one\n10.0.7.2 host2 two\n192.0.2.3 printer\n#10.0.0.9 old\n"
    )
    assert neighbours(known, host(1), "10.0.0.1") == ["host2"]
    assert neighbours(known, host(1), "10.9.9.9") == []


def test_a_lock_is_proposed_where_all_hosts_have_mounted_a_cluster_file_system() -> None:
    both, one = host(1, mounts=("/a", "/b")), host(2, mounts=("/b",))
    assert propose_lock([both, one]) == "/b/.ctdb/lock"
    assert propose_lock([both, host(2)]) == ""
    assert list(missing_mounts({"alpha": both, "beta": one})) == [
        "'/a' is not mounted on beta, but on the other hosts"
    ]


def test_the_file_has_the_answers_and_is_valid() -> None:
    answers = InitAnswers(("192.0.2.11", "192.0.2.12/25"), (), "/b/.ctdb/lock", "majority")
    file = cluster_file(TWO, [host(1), host(2)], answers)
    assert [(node.name, node.address) for node in file.nodes] == [("host1", "10.0.0.1"), ("beta", "10.0.0.2")]
    assert [(each.address, each.prefix, each.interfaces, each.nodes) for each in file.addresses] == [
        ("192.0.2.11", 24, ("eth1",), None),
        ("192.0.2.12", 25, ("eth1",), None),
    ]
    again = read_cluster(format_cluster(file), file.source)
    assert (again.nodes, again.addresses, again.settings) == (file.nodes, file.addresses, file.settings)
    assert again.lock == "/b/.ctdb/lock"


def test_interfaces_may_have_another_name_on_each_host() -> None:
    file = cluster_file(TWO, [host(1), host(2, public="ens3")], InitAnswers(("192.0.2.11",)))
    assert [(each.interfaces, each.nodes) for each in file.addresses] == [
        (("eth1",), frozenset({0})),
        (("ens3",), frozenset({1})),
    ]
    read_cluster(format_cluster(file), file.source)


def test_hosts_with_the_same_name_are_told_apart_by_their_addresses() -> None:
    nodes = [NewNode("10.0.0.1"), NewNode("10.0.0.2")]
    file = cluster_file(nodes, [host(1, name="debian"), host(2, name="debian")], InitAnswers())
    assert [node.name for node in file.nodes] == ["", ""]


@pytest.mark.parametrize(
    ("nodes", "answers", "said"),
    [
        ([TWO[0], TWO[0]], InitAnswers(), "'10.0.0.1' for two nodes"),
        (TWO, InitAnswers(("198.51.100.1/24",)), "host1 has none in its network; name one of lo, eth1, eth0"),
        (TWO, InitAnswers(("198.51.100.1",)), "prefix length is missing"),
        (TWO, InitAnswers(("nowhere",)), "cannot use public address 'nowhere'"),
    ],
)
def test_wrong_answers_are_refused(nodes: list[NewNode], answers: InitAnswers, said: str) -> None:
    with pytest.raises(ConfigError, match=said):
        cluster_file(nodes, [host(1), host(2)], answers)


def test_a_node_is_given_by_name_and_address_or_one_of_them() -> None:
    assert parse_node("alpha=10.0.0.1", "") == NewNode("10.0.0.1", "alpha")
    assert parse_node("fd00::1", "") == NewNode("fd00::1")
    assert parse_node("alpha", "10.0.0.7") == NewNode("10.0.0.7", "alpha")
    for text, said in {
        "alpha": "write alpha=ADDRESS",
        "a=b": "not looked up",
        "10.0.0.300": "not a numeric",
    }.items():
        with pytest.raises(ConfigError, match=said):
            parse_node(text, "")


def test_second_addresses_are_in_a_common_subnet_and_do_not_move():
    def report(number):
        more = (
            HostInterface("docker0", ("172.17.0.1/16",)),
            HostInterface("eth2", (f"10.{number}.0.1/24", f"2001:db8::{number}/64")),
            HostInterface("eth3", (f"10.9.0.{number}/24",)),
        )
        return host(number, interfaces=(*more, *host(number).interfaces))

    found = propose_second_addresses(["10.0.0.1", "10.0.0.2"], [report(1), report(2)], ["10.9.0.2/24"])
    assert list(found) == [("192.0.2.1", "192.0.2.2")]


@pytest.mark.parametrize(("driver", "evicts"), [("cephfs", True), ("glusterfs", False), ("", False)])
def test_a_new_cluster_gets_the_second_path_and_the_eviction_as_its_last_fence(driver, evicts):
    answers = InitAnswers(storage_driver=driver, second_addresses=("192.0.2.1", "192.0.2.2"))
    text = format_cluster(cluster_file(TWO, [host(1), host(2)], answers))
    assert tuple(node.second_address for node in read_cluster(text, "new").nodes) == answers.second_addresses
    assert ("fence by eviction: yes" in text) == evicts
    # The changelog's step for going back leaves a valid file.
    assert read_cluster(re.sub(".*(second address|fence by eviction).*\n", "", text), "old").nodes
