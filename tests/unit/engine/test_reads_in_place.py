# SPDX-License-Identifier: GPL-3.0-or-later
"""Clients of a remote node that only read get the current data, and the record stays where it is."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.wire.constants import CallFlag, CallId
from ctdbpy.wire.packets import ReqCall
from tests.unit.engine.network import GENERATION, Counting, Network, call, decoded, record

KEY, REMOTE = b"key", 2


class TwoSites(Network):
    """Node 0 is the lmaster, node 1 owns the record, and node 2 is remote."""

    def __init__(self, seed=1, **options):
        super().__init__(seed, **options)
        for node in self.nodes:
            node.engine.set_map(GENERATION, (0,))
            node.engine.set_remote_peers((0, 1) if node.pnn == REMOTE else (REMOTE,))
        self.nodes[0].tdb.store(KEY, record(4, 1, b"stale"))
        self.nodes[1].tdb.store(KEY, record(5, 1, b"data"))

    def send(self, pnn, *calls):
        """Send calls on a new connection. Returns a function that waits for the data of the answers."""
        engine = self.nodes[pnn].engine
        client = engine.add_client()
        engine.feed_client(client, b"".join(calls))
        self.run(self.nodes[pnn])

        def answers():
            self.settle()
            return [reply.data for reply in decoded(engine.pop_client_output(client))]

        return answers

    @property
    def dmaster(self):
        return self.nodes[0].header(KEY).dmaster


class OlderMainSite(TwoSites):
    def carry(self, data):
        return b"".join(
            (replace(each, flags=each.flags & 0x7) if isinstance(each, ReqCall) else each).encode()
            for each in decoded(data)
        )


@pytest.mark.parametrize("flags", [0, CallFlag.WANT_READONLY])
def test_a_remote_read_changes_no_copy(flags):
    sites = TwoSites()
    before = [node.tdb.fetch(KEY) for node in sites.nodes]
    assert sites.send(REMOTE, call(KEY, CallId.FETCH, flags=flags))() == [b"data"]
    assert [node.tdb.fetch(KEY) for node in sites.nodes] == before


def test_a_remote_read_of_a_missing_record_leaves_it_to_its_lmaster():
    sites = TwoSites()
    assert sites.send(REMOTE, call(b"missing", CallId.FETCH))() == [b""]
    assert sites.nodes[0].header(b"missing").dmaster == 0


def test_a_second_read_neither_waits_for_the_first_nor_shares_its_answer():
    sites = TwoSites()
    first = sites.send(REMOTE, call(KEY, CallId.FETCH))
    sites.deliver(REMOTE, 0)
    sites.deliver(0, 1)
    sites.nodes[1].tdb.store(KEY, record(5, 1, b"newer"))
    second = sites.send(REMOTE, call(KEY, CallId.FETCH))
    assert sites.wires[REMOTE, 0]
    assert first() + second() == [b"data", b"newer"]


@pytest.mark.parametrize(
    "calls",
    [
        [call(b"session"), call(KEY, CallId.FETCH)],
        [call(KEY, CallId.FETCH_WITH_HEADER)],
        [call(KEY, flags=CallFlag.READ_IN_PLACE)],
    ],
    ids=["has locked a record", "wants the header", "sets the flag itself"],
)
def test_other_remote_clients_get_the_record(calls):
    sites = TwoSites()
    sites.send(REMOTE, *calls)()
    assert sites.dmaster == REMOTE


def test_a_read_at_the_main_site_brings_the_record_back():
    sites = TwoSites()
    sites.send(REMOTE, call(KEY))()
    assert sites.send(1, call(KEY, CallId.FETCH))() == [b"data"]
    assert sites.dmaster == 1


@pytest.mark.parametrize("readonly", [False, True])
@pytest.mark.parametrize("kind", [TwoSites, OlderMainSite])
def test_reads_are_current_while_records_move(kind, readonly):
    for seed in range(5):
        counting = Counting(kind(seed, readonly=readonly), 2, 3, readers=3)
        counting.work(400)
        counting.check_rest()
