# SPDX-License-Identifier: GPL-3.0-or-later
"""Scripts publish facts through a real daemon, beside the items of other releases."""

from __future__ import annotations

from typing import Any

import pytest

from ctdbpy.errors import CheckError
from ctdbpy.runtime.script_database import Record, Topic, seqnum
from ctdbpy.servers.facts.published import MountFacts, MountSource

TOPIC = Topic("mounts", MountFacts)
STORED = Record("mounts", Any)
OWN = MountFacts(0, {"/fs": MountSource("ceph", "nas", "/")})


@pytest.fixture
def connection(make):
    (node,) = make(1)
    node.start()
    with node.connect() as connection:
        yield connection


def test_a_node_writes_only_its_own_item_and_only_after_a_change(connection):
    absent = {"pnn": 1, "mounts": {}, "of a later release": True}
    STORED.update(connection, lambda _: [absent])

    assert TOPIC.publish(connection, OWN) == [OWN]
    assert STORED.read(connection) == [absent, {"pnn": 0, "mounts": {"/fs": ["ceph", "nas", "/"]}}]
    before = seqnum(connection)
    TOPIC.publish(connection, OWN)
    assert seqnum(connection) == before

    TOPIC.withdraw(connection)
    assert STORED.read(connection) == [absent]


def test_a_damaged_item_is_not_taken_for_a_missing_one(connection):
    STORED.update(connection, lambda _: [{"pnn": 1, "mounts": 7}])
    with pytest.raises(CheckError, match="cannot read the record 'mounts'"):
        TOPIC.publish(connection, OWN)
