# SPDX-License-Identifier: GPL-3.0-or-later
"""Signed heartbeats: what a host without the key can do, and how nodes without keys are heard."""

from __future__ import annotations

import hashlib

import pytest
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.cmac import CMAC

from ctdbpy.net.heartbeats.protocol import Heartbeats
from tests.unit.net.heartbeats.heartbeat_net import MS, NOBODY, START_US, Net, S

OLD, NEW, NEXT = ((number, bytes((number,)) * 32) for number in (7, 8, 9))
HEAD_BYTES, SIGNATURE_BYTES = 64, 16


def signature(data: bytes, secret: bytes) -> bytes:
    """The second implementation."""
    covered = data[:HEAD_BYTES] + data[HEAD_BYTES + SIGNATURE_BYTES :]
    return hashlib.blake2s(covered, key=secret, digest_size=SIGNATURE_BYTES).digest()


def signed(*, only_signed: bool = True, keys: tuple[tuple[int, bytes], ...] = (OLD,), count: int = 2) -> Net:
    net = Net(count)
    for node in net.nodes:
        node.set_keys(keys, only_signed)
    net.tell_all()
    net.run(S)
    assert all(map(net.holds, range(count)))
    return net


def last(net: Net, source: int) -> bytes:
    return next(data for sender, _target, data in reversed(net.wire) if sender == source)


def signers(net: Net, pnn: int) -> list[tuple[object, ...]]:
    return [event for event in net.events[pnn] if event[0] == "signatures"]


def refusals(net: Net, pnn: int) -> dict[tuple[object, object], int]:
    """By node and reason, without late heartbeats: a few of them are normal."""
    return {event[1:3]: event[3] for event in net.refused[pnn] if event[0] == "refused" and event[2] != "old"}


@pytest.fixture
def pair() -> Net:
    return signed()


def test_signatures_are_those_of_another_implementation(pair: Net) -> None:
    for source in (0, 1):
        data = last(pair, source)
        assert len(data) == HEAD_BYTES + SIGNATURE_BYTES
        assert int.from_bytes(data[56:60], "little") == OLD[0]
        assert data[HEAD_BYTES:] == signature(data, OLD[1])
    assert signers(pair, 0) == [("signatures", 1, True)]


def test_a_flipped_bit_in_any_byte_is_noticed(pair: Net) -> None:
    sight, true = pair.sights(0, 1), last(pair, 1)
    refused = pair.nodes[0].untrusted + pair.nodes[0].ignored
    for place in range(len(true)):
        forged = true[:place] + bytes((true[place] ^ 0x10,)) + true[place + 1 :]
        pair.nodes[0].receive(pair.clock(0), 1, forged)
        assert pair.nodes[0].untrusted + pair.nodes[0].ignored == refused + place + 1, f"byte {place}"
    pair.run(S)
    assert pair.sights(0, 1) == sight
    assert pair.holds(0) and pair.holds(1)


@pytest.mark.parametrize("size", [0, 1, 63, 64, 79])
def test_a_cut_heartbeat_is_refused(pair: Net, size: int) -> None:
    node = pair.nodes[0]
    refused = node.untrusted + node.ignored
    node.receive(pair.clock(0), 1, last(pair, 1)[:size])
    assert node.untrusted + node.ignored == refused + 1


def test_fields_of_a_later_release_are_signed_too(pair: Net) -> None:
    pair.blocked = {(1, 0)}
    pair.carries = False
    for _ in range(20):
        pair.run(100 * MS)
        head = last(pair, 1)[:HEAD_BYTES]
        more = bytes(SIGNATURE_BYTES) + b"more"
        longer = head + signature(head + more, OLD[1]) + b"more"
        untrusted = pair.nodes[0].untrusted
        pair.nodes[0].receive(pair.clock(0), 1, longer[:-1] + b"E")
        assert pair.nodes[0].untrusted == untrusted + 1
        pair.nodes[0].receive(pair.clock(0), 1, longer)
    assert pair.sights(0, 1) == ["live"]
    assert pair.holds(0) and pair.holds(1)


def test_a_host_that_reads_the_wire_cannot_say_that_a_daemon_has_ended(pair: Net) -> None:
    sights = pair.sights(0, 1)
    for _ in range(100):
        true = last(pair, 1)
        sequence = int.from_bytes(true[24:28], "little") + 1
        gone = true[:5] + b"\x08" + true[6:24] + sequence.to_bytes(4, "little") + true[28:]
        for forged in (gone, gone[:56] + bytes(8), gone[:56] + b"\xff" * 24):
            pair.nodes[0].receive(pair.clock(0), 1, forged)
        pair.run(20 * MS)
    assert pair.sights(0, 1) == sights
    assert pair.holds(0) and pair.holds(1)
    pair.run(2 * S)
    assert refusals(pair, 0) == {(1, "forged"): 100, (1, "unsigned"): 100, (1, "foreign"): 100}


def test_recorded_heartbeats_do_not_keep_a_dead_node_alive(pair: Net) -> None:
    records = [data for source, _target, data in pair.wire if source == 1]
    pair.cut = {(0, 1), (1, 0)}
    for number in range(200):
        pair.nodes[0].receive(pair.clock(0), 1, records[number % len(records)])
        pair.run(10 * MS)
    assert pair.sights(0, 1) == ["live", "silent"]
    assert not pair.holds(0)
    pair.run(2 * S)
    assert pair.refused[0][-1][2:] >= ("old", 150)


def test_recorded_heartbeats_of_earlier_guards_do_not_count(pair: Net) -> None:
    """They name the right boot id, and their signatures are genuine."""
    pair.nodes[1].daemon_gone()
    pair.run(100 * MS)
    records = [data for source, _target, data in pair.wire if source == 1]
    for _ in range(2):
        pair.nodes[1] = pair.born(1, 2)
        pair.nodes[1].set_keys((OLD,), True)
        pair.link(0, 1, False)
        pair.link(0, 1, True)
        pair.run(10 * S)
    sights = pair.sights(0, 1)
    assert sights[-1] == "live"
    for record in records * 3:
        pair.nodes[0].receive(pair.clock(0), 1, record)
        pair.run(10 * MS)
        assert pair.holds(0) and pair.holds(1)
    assert pair.sights(0, 1) == sights


def test_a_new_guard_is_heard_within_a_round_trip(pair: Net) -> None:
    pair.nodes[1].daemon_gone()
    pair.run(50 * MS)
    pair.nodes[1] = pair.born(1, 2)
    pair.nodes[1].set_keys((OLD,), True)
    pair.link(0, 1, False)
    pair.link(0, 1, True)
    began_us = pair.now_us
    while not (pair.holds(0) and pair.holds(1)):
        pair.run(100)
    assert pair.now_us - began_us <= 2 * 5 * MS


# -- FIPS mode ------------------------------------------------------------------------------------


def restart(net: Net, pnn: int, *, fips_only: bool, only_signed: bool = True) -> None:
    net.nodes[pnn].daemon_gone()
    net.run(100 * MS)
    net.nodes[pnn] = net.born(pnn, 2, fips_only=fips_only)
    net.nodes[pnn].set_keys((OLD,), only_signed)
    net.link(0, 1, False)
    net.link(0, 1, True)
    net.run(S)
    assert net.holds(0) and net.holds(1)


@pytest.mark.parametrize("only_signed", [True, False])
def test_nodes_change_to_fips_mode_and_back_one_by_one(only_signed: bool) -> None:
    pair = signed(only_signed=only_signed)
    for pnn, fips_only in ((0, True), (1, True), (0, False)):
        restart(pair, pnn, fips_only=fips_only, only_signed=only_signed)
        for source in (0, 1):
            mac = CMAC(AES(OLD[1]))
            mac.update(last(pair, source)[:HEAD_BYTES])
            mac.verify(last(pair, source)[HEAD_BYTES:])
            assert signers(pair, source)[-1] == ("signatures", 1 - source, True)
    restart(pair, 1, fips_only=False, only_signed=only_signed)
    for data in (last(pair, 0), last(pair, 1)):
        assert data[10:12] == bytes(2) and data[HEAD_BYTES:] == signature(data, OLD[1])


def test_a_node_in_fips_mode_reports_blake2s_only_from_a_linked_node(pair: Net) -> None:
    node = pair.born(0, 2, fips_only=True)
    node.set_keys((OLD,), True)
    for now_us, linked, reason in ((START_US, (), "old"), (START_US + 5 * S, (1,), "unsigned")):
        node.update(1, NOBODY, linked, False, 7)
        node.receive(now_us, 1, last(pair, 1))
        node.tick(now_us + 2 * S)
        assert [event[2] for event in node.pop_events() if event[0] == "refused"] == [reason]


def test_neither_replay_nor_forgery_changes_the_algorithm(pair: Net) -> None:
    recorded = last(pair, 1)
    restart(pair, 1, fips_only=True)
    for _ in range(100):
        pair.nodes[0].receive(pair.clock(0), 1, recorded)
        for pnn, node in enumerate(pair.nodes):
            true, untrusted = last(pair, 1 - pnn), node.untrusted
            for algorithms in (b"\0\0", b"\0\1", b"\1\2", b"\xff\xff"):
                node.receive(pair.clock(pnn), 1 - pnn, true[:10] + algorithms + true[12:])
            node.receive(pair.clock(pnn), 1 - pnn, true[:HEAD_BYTES])
            assert node.untrusted == untrusted + 5
        pair.run(20 * MS)
        assert last(pair, 0)[10] == 1
        assert pair.holds(0) and pair.holds(1)


# -- nodes with and without keys ------------------------------------------------------------------


@pytest.mark.parametrize("theirs", [(), (NEXT,)], ids=["without a key", "with another key"])
def test_unsigned_heartbeats_count_unless_that_is_forbidden(theirs: tuple[tuple[int, bytes], ...]) -> None:
    net = Net(2)
    net.nodes[0].set_keys((OLD,))
    net.nodes[1].set_keys(theirs)
    net.tell_all()
    net.run(10 * S)
    assert net.holds(0) and net.holds(1)
    assert signers(net, 0) == [("signatures", 1, False)]
    net.nodes[0].set_keys((OLD,), True)
    net.run(S)
    assert not net.holds(0) and not net.holds(1)
    assert net.sights(0, 1) == ["live", "silent"]
    assert set(refusals(net, 0)) == {(1, "foreign" if theirs else "unsigned")}


def test_a_node_without_keys_gets_heartbeats_that_release_0_1_can_read() -> None:
    """It reads 64 bytes and no more, and sends nothing in the last 16 of them."""
    net = Net(2)
    net.nodes[0].set_keys((OLD,))
    net.tell_all()
    net.run(S)
    assert {len(data) for source, _target, data in net.wire if source == 0} == {HEAD_BYTES}
    assert net.holds(0) and net.holds(1)


def test_a_key_takes_effect_without_a_gap() -> None:
    net = Net(3)
    net.tell_all()
    net.run(S)
    for only_signed in (False, True):
        for node in net.nodes:
            node.set_keys((OLD,), only_signed)
            net.run(300 * MS)
            assert all(map(net.holds, range(3)))
    assert [net.sights(0, other) for other in (1, 2)] == [["live"], ["live"]]


def test_keys_are_rotated_without_a_gap() -> None:
    net = signed(count=3)
    lost: list[int] = []
    net.watch = lambda: lost.extend(pnn for pnn in range(3) if not net.holds(pnn))
    for old, new in ((OLD, NEW), (NEW, NEXT), (NEXT, OLD)):
        for keys in ((old, new), (new, old), (new,)):
            for node in net.nodes:
                node.set_keys(keys, True)
                net.run(130 * MS)
    assert not lost
    assert [node.untrusted for node in net.nodes] == [0, 0, 0]
    assert [net.sights(0, other) for other in (1, 2)] == [["live"], ["live"]]


def test_a_flood_is_reported_once_a_second(pair: Net) -> None:
    told = len(pair.refused[0])
    true = last(pair, 1)
    for number in range(5000):
        pair.nodes[0].receive(pair.clock(0), 1, true[:-1] + b"\0")
        pair.nodes[0].receive(pair.clock(0), 300, number.to_bytes(2, "little"))
        pair.run(MS)
    pair.run(2 * S)
    assert len(pair.refused[0]) - told <= 3 * 7
    assert refusals(pair, 0) == {(1, "forged"): 5000, ("", "strange"): 5000}


def test_more_keys_than_three_are_a_mistake() -> None:
    node = Heartbeats(0, 1)
    assert node.can_sign
    with pytest.raises(ValueError, match="3 of 32 bytes"):
        node.set_keys((OLD, NEW, NEXT, OLD))
    with pytest.raises(ValueError, match="3 of 32 bytes"):
        node.set_keys(((1, b"short"),))
    node.set_peers((0, 1))
    node.update(1, NOBODY, (1,), False, 7)
    node.tick(START_US)
    assert len(node.pop_datagrams()[0][1]) == HEAD_BYTES


def test_another_secret_behind_the_same_id_silences_no_node_where_unsigned_heartbeats_count() -> None:
    pair = signed(only_signed=False)
    pair.nodes[0].set_keys(((OLD[0], bytes(32)),))
    pair.run(3 * S)
    assert pair.holds(0) and pair.holds(1)
