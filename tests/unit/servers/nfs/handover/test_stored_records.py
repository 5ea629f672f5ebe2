# SPDX-License-Identifier: GPL-3.0-or-later
"""The hand-over's records and reports, and what release 0.3 finds in the database."""

from __future__ import annotations

import json
from dataclasses import asdict, replace

import pytest

from ctdbpy.errors import ClientError
from ctdbpy.servers.nfs.handover import database
from ctdbpy.servers.nfs.handover.core.effects import Commit
from ctdbpy.servers.nfs.handover.core.model import LOCK_NODE, LockNode, Record, Records, Report
from ctdbpy.servers.nfs.handover.daemon_link import decode_report

ADDRESS, HOST, CLIENT = "192.0.2.1", "192.0.2.9", "192.0.2.9-(3:one)"
RECORD = Record(1, "17 4", frozenset({CLIENT}), frozenset({HOST}))
OF_RELEASE_0_3 = {
    b"lock-node": b"2 1000",
    b"waiting": b"1000",
    b"client@192.0.2.9": b"900",
    b"client@192.0.2.8@192.0.2.1": b"800",
    b"client@192.0.2.7": b"",
    b"version-4@0": b'["192.0.2.9-(3:one)"]',
}


def stored(values, job):
    return values | database.changes(values, job, 2000, is_forwarding=False)


def test_the_records_of_release_0_3_are_read():
    assert database.decode(OF_RELEASE_0_3, is_forwarding=True) == Records(
        {LOCK_NODE: Record(v3=frozenset({HOST}))}, LockNode(2, 1000, is_waiting=True), {0: {CLIENT}}
    )
    assert database.decode(OF_RELEASE_0_3, is_forwarding=False).roles == {ADDRESS: Record(v3={"192.0.2.8"})}


def test_release_0_3_finds_the_clients_at_their_node():
    values = stored({}, Commit({ADDRESS: (Record(), RECORD)}))
    values = stored(values, Commit({ADDRESS: (RECORD, moved := replace(RECORD, pnn=2))}))
    assert [json.loads(values[b"version-4@%d" % pnn]) for pnn in (1, 2)] == [[], [CLIENT]]
    assert values[b"client@192.0.2.9@192.0.2.1"] == b"2000"
    assert database.decode(values, is_forwarding=False) == Records({ADDRESS: moved})
    assert (
        database.decode(stored(values, Commit({ADDRESS: (moved, Record())})), is_forwarding=False)
        == Records()
    )


def test_of_two_nodes_that_expect_the_same_only_the_first_writes():
    jobs = [Commit({ADDRESS: (Record(), Record(n, "1"))}, (None, LockNode(n, 1, True))) for n in (0, 1)]
    first = stored({}, jobs[0])
    assert first[b"lock-node"] == b"0 2000"
    assert stored(first, jobs[1]) == first


@pytest.mark.parametrize("value", [b"\xff", b"7", b"{}", b"null", b'{"pnn": "x"}'])
def test_a_damaged_value_counts_as_missing(value):
    values = dict.fromkeys([b"role@192.0.2.1", b"lock-node", b"version-4@0"], value)
    assert database.decode(values, is_forwarding=True) == Records()


def test_clients_without_end_do_not_fill_every_nodes_disk(monkeypatch):
    monkeypatch.setattr(database, "CLIENTS_MAX", 0)
    with pytest.raises(ClientError, match="cannot record the NFS clients"):
        stored({}, Commit({ADDRESS: (Record(), RECORD)}))


def test_a_report_arrives_as_it_was_sent_even_with_unknown_fields():
    report = Report(7, "17 4", serving=frozenset({ADDRESS}), needs_grace=True, confirmed={2: 1 << 60})
    assert decode_report(json.loads(json.dumps(asdict(report) | {"later": 1}, default=sorted))) == report
