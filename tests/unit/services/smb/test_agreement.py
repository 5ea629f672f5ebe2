# SPDX-License-Identifier: GPL-3.0-or-later
"""Which node is the reference when the nodes' Sambas differ."""

from __future__ import annotations

from ctdbpy.services.smb.agreement import differences, published

NODES = (0, 1, 2)


def node(pnn, source="a:/", shares=(), users=()):
    return {"pnn": pnn, "file_ids": {"fsname /fs": source}, "shares": dict(shares), "users": dict(users)}


def excluded(record):
    return {each["pnn"] for each in record if list(differences(record, each))}


def test_nodes_that_mount_another_source_serve_once_the_last_one_has():
    record = [node(pnn) for pnn in NODES]
    for pnn, expected in ((0, {0}), (2, {0, 2}), (1, set())):
        record = published(record, node(pnn, "b:/"), NODES)
        assert excluded(record) == expected


def test_a_node_that_was_away_does_not_displace_those_that_serve():
    record = published([node(0), node(1)], node(1, "b:/"), [1])
    assert excluded(published(record, node(0), NODES)) == {0}


def test_a_node_keeps_its_place_when_it_gets_another_user_or_file_system():
    own = node(0, users={"a": "uid 1"})
    own["file_ids"]["fsid /other"] = "1"
    assert excluded(published([node(0), node(1, "b:/")], own, NODES)) == {1}


def test_the_differences_of_shares_and_users_are_named():
    first = node(0, shares={"old": {"path": "/a"}}, users={"anna": "uid 1"})
    for own, words in (
        (node(1, users={"new": "uid 2"}), "'old' of smb.conf is missing on node 1"),
        (node(1, shares={"old": {"path": "/b"}}), "another 'path' on node 1 than on node 0"),
        (first | {"pnn": 1, "users": {"anna": "no account"}}, "no account here, but uid 1 on node 0"),
    ):
        (found,) = differences([first, own], own)
        assert words in found.text
