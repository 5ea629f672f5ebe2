# SPDX-License-Identifier: GPL-3.0-or-later
"""How the facts of nodes differ, and which nodes serve then."""

from __future__ import annotations

import os
import random
from itertools import combinations

import pytest

from ctdbpy.servers.facts import compare
from ctdbpy.servers.facts.compare import with_claim
from ctdbpy.servers.facts.file_ids import is_block_device
from ctdbpy.servers.facts.published import (
    DOMAIN_USERS,
    LOCAL,
    NO_ACCOUNT,
    Claim,
    ExportFacts,
    MountFacts,
    MountSource,
    SambaFacts,
)

NODES = (0, 1, 2)


def claim(pnn, value="a:/", algorithm="fsname"):
    return Claim(pnn, {"/fs": {algorithm: value}})


def node(pnn, shares=(), **users):
    return SambaFacts(pnn, dict(shares), users)


def test_nodes_that_mount_another_source_serve_once_the_last_one_has():
    record = list(map(claim, NODES))
    for pnn, serving in ((0, [1, 2]), (2, [1]), (1, [1]), (0, [0, 1])):
        record = with_claim(record, claim(pnn, "b:/"), NODES)
        assert [each.pnn for each in record] == serving


def test_a_node_that_was_away_does_not_displace_those_that_serve():
    record = with_claim([claim(0), claim(1)], claim(1, "b:/"), [1])
    assert with_claim(record, claim(0), NODES) == [claim(1, "b:/")]


def test_no_two_nodes_ever_have_claims_with_different_ids():
    chance, record = random.Random(1), []
    for _ in range(1000):
        own = claim(chance.choice(NODES), chance.choice("ab"), chance.choice(["fsid", "fsname"]))
        record = with_claim(record, own, chance.sample(NODES, chance.randint(1, 3)))
        assert record and all(one.ids == other.ids for one, other in combinations(record, 2))


def test_the_differences_of_shares_and_users_are_named():
    shares = {"old": {"path": "/a"}}
    first = node(0, shares, anna="uid 1", **{DOMAIN_USERS: "gid 5"})
    for own, words in (
        (node(1, new="uid 2"), "'old' of smb.conf is missing on node 1"),
        (node(1, {"old": {"path": "/b"}}), "another 'path' on node 1 than on node 0"),
        (node(1, shares, anna=NO_ACCOUNT), "no account here, but uid 1 on node 0"),
        (node(1, shares, **{DOMAIN_USERS: "gid 6"}), "Domain Users has gid 6 here"),
    ):
        (found,) = compare.samba_differences(own, first)
        assert words in found.text


def test_a_node_stands_back_only_for_one_that_is_better_for_all_users():
    own = node(0, anna=NO_ACCOUNT, bert="uid 2")
    assert compare.find_lacking_account(own, [node(1, anna="uid 1", bert="uid 2")]).subject == "anna"
    assert not compare.find_lacking_account(
        own, [node(1, anna="uid 1", bert=NO_ACCOUNT), node(2, anna=NO_ACCOUNT), node(3)]
    )


@pytest.mark.parametrize(
    ("mounts", "is_same"),
    [
        ({"/fs": ["ceph", "", "/"]}, True),
        ({"/fs/a": ["ceph", "nas", "/a"]}, True),
        ({"/fs": ["fuse.ctdbpy-cache", "", ""]}, True),
        ({"/fs": ["ceph", "nas", "/other"]}, False),
        ({"/fs": ["ceph", "second", "/"]}, False),
        ({"/fs": ["fuse.ceph-fuse", "nas", "/"]}, False),
        ({"/": [LOCAL, "", ""]}, False),
    ],
)
def test_a_directory_has_one_location(mounts, is_same):
    first = MountFacts(0, {"/fs": MountSource("ceph", "nas", "/")})
    own = MountFacts(1, {at: MountSource(*each) for at, each in mounts.items()})
    found = compare.location_differences(["/fs/a/b", "/fs/a/c"], own, [first])
    assert [each.fact("there") for each in found] == ([] if is_same else ["ceph nas /a/b"])


def test_an_export_has_the_ids_of_the_first_node_that_has_it():
    first = ExportFacts(2, {"/a": "fsid=1"})
    second = ExportFacts(0, {"/a": "fsid=1", "/b": "fsid=2"})
    third = ExportFacts(1, {"/a": "no fsid", "/b": "fsid=3", "/c": "fsid=4"})
    nodes = [first, second, third]
    assert not compare.export_id_differences(first, nodes) + compare.export_id_differences(second, nodes)
    found = compare.export_id_differences(third, nodes)
    assert [each.text for each in found] == [
        "the export '/a' has no fsid here, but fsid=1 on node 2",
        "the export '/b' has fsid=3 here, but fsid=2 on node 0",
    ]


@pytest.mark.parametrize("algorithm", ["fsid", "fsname"])
def test_the_plan_allows_an_algorithm_only_if_all_nodes_would_get_their_claims(algorithm):
    hosts = [{"fsid": "1", "fsname": "a:/"}, {"fsid": "1", "fsname": "a:/"}, {"fsid": "1", "fsname": "b:/"}]
    record = []
    for pnn, ids in enumerate(hosts):
        record = with_claim(record, claim(pnn, ids[algorithm], algorithm), NODES)
    assert compare.agree_on(algorithm, hosts) == (len(record) == len(hosts)) == (algorithm == "fsid")


@pytest.mark.parametrize(("major", "minor"), [(0, 45), (0, 2**20 - 1), (8, 0), (259, 3), (4096, 0)])
def test_a_block_device_has_a_major_number(major, minor):
    assert is_block_device(os.makedev(major, minor)) == (major != 0)


def test_a_node_that_mounts_the_same_source_again_keeps_its_claim():
    record = with_claim(list(map(claim, NODES)), claim(1), NODES)
    assert sorted(each.pnn for each in record) == list(NODES)
