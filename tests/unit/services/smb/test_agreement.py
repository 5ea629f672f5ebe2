# SPDX-License-Identifier: GPL-3.0-or-later
"""Which nodes serve when their Sambas differ."""

from __future__ import annotations

import random
from itertools import combinations

from ctdbpy.services.smb.accounts import NO_ACCOUNT
from ctdbpy.services.smb.agreement import DOMAIN_USERS, differences, find_lack
from ctdbpy.services.smb.file_id_claims import with_claim

NODES = (0, 1, 2)


def claim(pnn, value="a:/", algorithm="fsname"):
    return {"pnn": pnn, "ids": {"/fs": {algorithm: value}}}


def node(pnn, shares=(), **users):
    return {"pnn": pnn, "shares": dict(shares), "users": users}


def test_nodes_that_mount_another_source_serve_once_the_last_one_has():
    record = list(map(claim, NODES))
    for pnn, serving in ((0, [1, 2]), (2, [1]), (1, [1]), (0, [0, 1])):
        record = with_claim(record, claim(pnn, "b:/"), NODES)
        assert [each["pnn"] for each in record] == serving


def test_a_node_that_was_away_does_not_displace_those_that_serve():
    record = with_claim([claim(0), claim(1)], claim(1, "b:/"), [1])
    assert with_claim(record, claim(0), NODES) == [claim(1, "b:/")]


def test_no_two_nodes_ever_have_claims_with_different_ids():
    chance, record = random.Random(1), []
    for _ in range(1000):
        own = claim(chance.choice(NODES), chance.choice("ab"), chance.choice(["fsid", "fsname"]))
        record = with_claim(record, own, chance.sample(NODES, chance.randint(1, 3)))
        assert record and all(one["ids"] == other["ids"] for one, other in combinations(record, 2))


def test_the_differences_of_shares_and_users_are_named():
    shares = {"old": {"path": "/a"}}
    first = node(0, shares, anna="uid 1", **{DOMAIN_USERS: "gid 5"})
    for own, words in (
        (node(1, new="uid 2"), "'old' of smb.conf is missing on node 1"),
        (node(1, {"old": {"path": "/b"}}), "another 'path' on node 1 than on node 0"),
        (node(1, shares, anna=NO_ACCOUNT), "no account here, but uid 1 on node 0"),
        (node(1, shares, **{DOMAIN_USERS: "gid 6"}), "Domain Users has gid 6 here"),
    ):
        (found,) = differences(own, first)
        assert words in found.text


def test_a_node_stands_back_only_for_one_that_is_better_for_all_users():
    own = node(0, anna=NO_ACCOUNT, bert="uid 2")
    assert find_lack(own, [node(1, anna="uid 1", bert="uid 2")]).subject == "anna"
    assert not find_lack(own, [node(1, anna="uid 1", bert=NO_ACCOUNT), node(2, anna=NO_ACCOUNT), node(3)])
