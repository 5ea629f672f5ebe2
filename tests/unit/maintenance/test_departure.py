# SPDX-License-Identifier: GPL-3.0-or-later
"""How a drain waits for clients, and what it does at its deadline. The node is a fake, in virtual time."""

from __future__ import annotations

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from ctdbpy.errors import ProtocolError
from ctdbpy.maintenance import departure, holders
from ctdbpy.maintenance.departure import Departure, DrainEnded, GaveUp, new_terms
from ctdbpy.maintenance.holders import HeldFile, HeldFiles
from ctdbpy.runtime import node_actions
from ctdbpy.wire.addresses import Connection, PublicIp, SockAddr
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import ServedConnections
from ctdbpy.wire.forwarding import KeptAddress, KeptClients
from ctdbpy.wire.maintenance import DrainTerms, Maintenance

PUBLIC, OTHER, OWN, CLIENT = "192.0.2.1", "192.0.2.2", "192.0.2.50", "192.0.2.99"
LOCKED = HeldFile("/fs/locked", "docs", "anna", CLIENT, 1, PUBLIC, ("lock",))


class Node:
    """Node 1, and the connection to its cluster. `changes` has the attributes that change at each second."""

    pnn = 0

    def __init__(self, monkeypatch):
        self.now_s, self.changes = 0.0, {}
        self.flags, self.record, self.can_keep = NodeFlag.PERMANENTLY_DISABLED, None, True
        self.count, self.files, self.kept = 1, [LOCKED], KeptClients()
        self.action_error = ""
        self.cuts, self.lists, self.named = [], 0, []
        clock = SimpleNamespace(monotonic=lambda: self.now_s, time=lambda: self.now_s)
        monkeypatch.setattr(departure, "time", clock)
        monkeypatch.setattr(departure, "forwarding_nodes", lambda _: {1} if self.can_keep else set())
        monkeypatch.setattr(departure, "find_record", lambda *_: self.record)
        monkeypatch.setattr(
            departure, "addresses_of", lambda *_: [PublicIp(0, SockAddr(e)) for e in (PUBLIC, OTHER)]
        )
        monkeypatch.setattr(departure.Cluster, "node", lambda *_: self)
        monkeypatch.setattr(holders, "has_samba", lambda *_: True)
        monkeypatch.setattr(holders, "before_move", self._list)
        monkeypatch.setattr(holders, "open_files", self._list)
        monkeypatch.setattr(node_actions, "ask_nodes", self._find_busy)

    def drain(self, limit_s, *, gives_up=False):
        tool = Departure(self, 1, lambda *_: None, lambda text, _left: self.named.append(text))
        tool.begin()
        tool.wait(new_terms(limit_s, gives_up=gives_up, was_disabled=False))
        return tool

    def ask(self, opcode, value=None, **_options):
        if opcode is Control.GET_KEPT_CLIENTS:
            return self.kept
        if opcode is Control.CUT_CLIENTS:
            self.cuts.append(self.now_s)
            self.count, self.files, self.action_error = 0, [], ""
            return None
        assert opcode is Control.GET_CONNECTIONS
        if value == self.count:
            self.now_s += 1
            vars(self).update(self.changes.get(self.now_s, {}))
        return ServedConnections(self.count, (Connection(SockAddr(CLIENT), SockAddr(PUBLIC)),)[: self.count])

    try_ask = ask

    def _list(self, *_arguments):
        self.lists += 1
        return HeldFiles(tuple(self.files), len(self.files))

    def _find_busy(self, *_arguments):
        return ({}, {1: self.action_error}) if self.action_error else ({1: [7] * bool(self.files)}, {})


@pytest.fixture
def node(monkeypatch):
    return Node(monkeypatch)


def test_a_node_without_clients_is_not_waited_for(node):
    node.count, node.files = 0, []
    assert node.drain(120).describe_cuts() == ""
    assert (node.now_s, node.cuts) == (0, [0]), "idle clients of its own addresses are ended"


def test_a_client_that_closes_in_time_is_named_once_and_loses_nothing(node):
    node.changes[50] = {"count": 0, "files": []}
    assert node.drain(120).describe_cuts() == ""
    assert node.named == [f"node 1 cuts off in 117 s; it waits for '/fs/locked' of anna at {CLIENT} (lock)"]
    assert node.cuts == [50]


def test_the_deadline_cuts_and_names_the_files_that_are_open_then(node):
    later = replace(LOCKED, path="/fs/later")
    node.changes[3599] = {"files": [later, replace(LOCKED, path="/fs/read", holds=())]}
    tool = node.drain(3600)
    assert node.cuts == [3600] and tool.broken == HeldFiles((later,), 1)
    assert "cut off at the deadline; this breaks" in tool.describe_cuts()
    assert node.lists < 3600 / 25


def test_the_deadline_names_the_files_of_an_earlier_list_if_samba_does_not_answer(node, monkeypatch):
    monkeypatch.setattr(holders, "open_files", lambda *_: HeldFiles(warnings=("no answer",)))
    tool = node.drain(20)
    assert tool.broken.holders == (LOCKED,) and tool.describe_cuts().count("earlier list") == 1


def test_a_client_that_is_never_idle_is_named_although_it_has_no_file(node):
    node.files = []
    tool = node.drain(5)
    assert tool.describe_cuts().endswith(f"the connections of {CLIENT} to {PUBLIC}") and not tool.broken.total


@pytest.mark.parametrize("left", [{}, {"count": 0, "files": []}])
def test_a_drain_that_is_called_off_cuts_nothing_even_if_its_last_client_has_left(node, left):
    terms = DrainTerms(4 * 10**6, 4 * 10**6, gives_up=True, is_called_off=True)
    node.changes[4] = {"record": Maintenance.unpack(Maintenance("", "ben", 0, terms).pack()), **left}
    with pytest.raises(GaveUp, match="an administrator has given up"):
        node.drain(60)
    assert (node.now_s, node.cuts) == (4, [])


def test_a_drain_that_is_extended_while_it_lists_the_files_to_cut_goes_on(node, monkeypatch):
    def list_slowly(*_arguments):
        if node.now_s >= 2:
            node.record = Maintenance("", "ben", 0, DrainTerms(2 * 10**6, 30 * 10**6))
        return HeldFiles()

    monkeypatch.setattr(holders, "open_files", list_slowly)
    node.drain(2)
    assert node.cuts == [30]


def test_a_drain_that_gives_up_cuts_nothing(node):
    with pytest.raises(GaveUp, match="it waited for '/fs/locked'"):
        node.drain(5, gives_up=True)
    assert node.cuts == []


@pytest.mark.parametrize("state", [{"files": [replace(LOCKED, address=OWN)]}, {"action_error": "it hangs"}])
def test_clients_of_the_nodes_own_address_are_waited_for_while_they_may_have_files(node, state):
    vars(node).update({"count": 0, "files": [], **state})
    node.changes[9] = {"files": [], "action_error": ""}
    assert node.drain(120).describe_cuts() == ""
    assert node.cuts == [9]


@pytest.mark.parametrize(("set_s", "deadline_s", "cut_s"), [(4, 60, 60), (4, 4, 4), (-1, 60, 10)])
def test_the_terms_of_a_later_drain_apply(node, set_s, deadline_s, cut_s):
    node.changes[4] = {"record": Maintenance("", "ben", 0, DrainTerms(set_s * 10**6, deadline_s * 10**6))}
    node.drain(10)
    assert node.cuts == [cut_s]


def test_the_wait_ends_if_the_node_is_resumed_or_another_process_has_stopped_it(node):
    node.changes = {4: {"flags": NodeFlag.STOPPED}, 8: {"flags": NodeFlag(0)}}
    node.drain(120)
    node.flags = NodeFlag.PERMANENTLY_DISABLED
    with pytest.raises(DrainEnded, match="in service again"):
        node.drain(120)
    assert (node.now_s, node.cuts) == (8, [])


def test_clients_that_the_daemon_could_not_keep_are_named_with_its_reason(node):
    node.files.append(replace(LOCKED, path="/fs/kept", address=OTHER))
    kept = KeptClients((KeptAddress(SockAddr(OTHER), SockAddr(OWN)),), True, "a probe has failed")
    node.changes = {1: {"kept": kept}, 2: {"count": 0, "files": []}}
    tool = node.drain(120)
    assert tool.broken.holders == (LOCKED,) and tool.describe_cuts().count("a probe has failed") == 1


def test_an_older_node_cuts_its_clients_at_once_and_the_drain_says_so(node):
    node.can_keep, node.count = False, 0
    tool = node.drain(120)
    assert tool.broken.holders == (LOCKED,) and "older release" in tool.describe_cuts()
    assert node.cuts == []


def test_a_drain_that_must_not_cut_does_not_begin_on_a_node_that_would(node, monkeypatch):
    monkeypatch.setattr(departure.forwarding, "why_not_kept", lambda *_: "ConnectionDraining is 0")
    tool, terms = Departure(node, 1, print, print), new_terms(9, gives_up=True, was_disabled=False)
    with pytest.raises(GaveUp, match=r"ConnectionDraining is 0.*/fs/locked.*nothing was changed"):
        tool.check_kept(terms)
    tool.check_kept(replace(terms, gives_up=False))
    node.files = []
    tool.check_kept(terms)


def test_a_record_has_the_fields_of_earlier_releases_and_may_lack_terms():
    record = Maintenance("fan", "anna", 1, DrainTerms(1, 2, gives_up=True))
    fields = json.loads(record.pack())
    assert Maintenance.unpack(record.pack()) == record
    assert (
        Maintenance.unpack(json.dumps({name: fields[name] for name in ("reason", "by", "wall_us")})).terms
        is None
    )
    for terms in ([1], {"set_us": 1}, {**fields["terms"], "deadline_us": 10**30}):
        with pytest.raises(ProtocolError):
            Maintenance.unpack(json.dumps({**fields, "terms": terms}))
