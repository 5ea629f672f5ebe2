# SPDX-License-Identifier: GPL-3.0-or-later
"""The arbiter's decisions: one vote, and a roster that a stale node cannot enter."""

from __future__ import annotations

import itertools
from dataclasses import replace

import pytest

from ctdbpy.core.arbitration.voter import Voter, VoterRecord
from ctdbpy.wire.arbiter import ReplyFlag, RequestFlag, VoteRequest

WANTS, HOLDS, YIELDS, ALONE = RequestFlag
LEASE_S = 10


class Arbiter:
    """A voter with a disk, and the sessions of its nodes."""

    def __init__(self):
        self.disk, self.now_s, self.is_disk_slow = [None], 100.0, False
        self.replies, self.writing = [], None
        self._numbers = itertools.count(1000)
        self.restart()

    def restart(self):
        self.voter, self.last = Voter(self.disk[-1], self.now_s, self._store, self._numbers.__next__), {}

    def _store(self, record):
        assert self.writing is None
        self.writing = record

    def end_write(self, is_good=True):
        """Returns the replies that have waited for it."""
        record, self.writing, self.replies = self.writing, None, []
        if is_good:
            self.disk.append(VoterRecord.parse(record.text))
        self.voter.on_stored(is_good=is_good)
        return self.replies

    def answer(self, request):
        self.replies = []
        self.voter.answer(request, self.now_s, lambda reply: self.replies.append(reply))
        replies = self.replies
        if self.writing and not self.is_disk_slow:
            replies = replies + self.end_write()
        return replies[0] if replies else None

    def ask(self, pnn, flags=0, paired_term=0, peer=None, agreement=1, generation=0):
        peer = 1 - pnn if peer is None else peer
        request = VoteRequest(
            7, next(self._numbers), 0, paired_term, agreement, pnn, peer, 1000 * LEASE_S, flags, generation
        )
        ticket = self.last[pnn].ticket if pnn in self.last else self.answer(request).ticket
        self.last[pnn] = replace(request, ticket=ticket)
        return self.answer(self.last[pnn])

    def pair(self, pnn):
        return self.ask(pnn, paired_term=self.ask(pnn).term)

    def grants(self, pnn, flags=WANTS):
        return bool(self.ask(pnn, flags).flags & ReplyFlag.GRANTED)


@pytest.fixture
def arbiter():
    arbiter = Arbiter()
    arbiter.pair(0)
    arbiter.pair(1)
    return arbiter


def test_an_empty_disk_votes_only_after_both_nodes_have_enrolled_it():
    arbiter = Arbiter()
    arbiter.pair(0)
    arbiter.now_s += 100
    assert not arbiter.grants(0, WANTS | HOLDS)
    assert arbiter.pair(1).flags & ReplyFlag.ENROLLED
    assert arbiter.grants(0)


def test_the_vote_is_with_one_node_until_it_ends_or_is_given_back(arbiter):
    assert arbiter.grants(0)
    arbiter.now_s += LEASE_S - 0.01
    assert not arbiter.grants(1)
    arbiter.now_s += 0.02
    assert arbiter.grants(1)
    assert not arbiter.grants(0, WANTS | HOLDS)
    arbiter.ask(1)
    assert arbiter.grants(0)


def test_after_a_restart_only_the_holder_gets_the_vote_until_it_must_have_ended(arbiter):
    arbiter.restart()
    assert not arbiter.grants(1)
    assert arbiter.grants(0, WANTS | HOLDS)
    arbiter.restart()
    arbiter.now_s += LEASE_S
    assert arbiter.grants(1)


def test_after_a_restart_the_vote_is_free_when_both_nodes_say_that_they_lack_it(arbiter):
    arbiter.restart()
    arbiter.ask(0)
    assert not arbiter.grants(0)
    arbiter.ask(1)
    assert arbiter.grants(0)


def test_a_node_that_cannot_serve_loses_the_vote_to_one_that_can(arbiter):
    assert arbiter.grants(0, WANTS | YIELDS)
    assert not arbiter.grants(1)
    assert not arbiter.grants(0, WANTS | HOLDS | YIELDS)
    arbiter.now_s += LEASE_S
    assert arbiter.grants(1)


def test_a_node_returns_to_the_roster_only_if_it_has_served_since_the_other_was_alone(arbiter):
    before = arbiter.ask(1).term
    assert not arbiter.ask(0, WANTS | ALONE).flags & ReplyFlag.PEER_MEMBER
    assert arbiter.disk[-1].members == {0}
    assert not arbiter.ask(1, paired_term=before).flags & ReplyFlag.MEMBER
    between = arbiter.ask(1).term
    arbiter.ask(0, WANTS | HOLDS | ALONE)
    assert not arbiter.ask(1, paired_term=between).flags & ReplyFlag.MEMBER
    assert arbiter.pair(1).flags & ReplyFlag.MEMBER


def test_a_node_without_the_vote_cannot_change_the_roster(arbiter):
    arbiter.grants(0)
    arbiter.ask(1, WANTS | ALONE)
    assert arbiter.disk[-1].members == {0, 1}


def confirms(reply):
    return reply.flags & (ReplyFlag.GRANTED | ReplyFlag.RECORDING) == ReplyFlag.GRANTED


def test_a_repeat_renews_the_vote_during_the_write_and_costs_no_other(arbiter):
    arbiter.is_disk_slow, written = True, len(arbiter.disk)
    assert arbiter.ask(0, WANTS | ALONE, generation=50) is None
    for _ in range(20):
        arbiter.now_s += 1
        reply = arbiter.ask(0, WANTS | HOLDS | ALONE, generation=50)
        assert reply.flags & ReplyFlag.GRANTED and not confirms(reply)
        assert not arbiter.grants(1)
    assert [confirms(each) for each in arbiter.end_write()] == [True]
    assert confirms(arbiter.ask(0, WANTS | HOLDS | ALONE, generation=50))
    assert arbiter.writing is None and len(arbiter.disk) == written + 1


def test_only_a_repeat_for_the_same_recovery_keeps_the_term(arbiter):
    term = arbiter.ask(0, WANTS | ALONE, generation=50).term
    assert arbiter.ask(0, WANTS | HOLDS | ALONE, generation=50).term == term
    assert arbiter.ask(0, WANTS | HOLDS | ALONE, generation=52).term != term
    assert not arbiter.ask(1, paired_term=term).flags & ReplyFlag.MEMBER


def test_a_failed_write_confirms_nothing_and_is_repeated(arbiter):
    arbiter.is_disk_slow = True
    arbiter.ask(0, WANTS | ALONE, generation=50)
    assert arbiter.end_write(is_good=False) == []
    assert not confirms(arbiter.ask(0, WANTS | HOLDS | ALONE, generation=50))
    arbiter.end_write()
    assert confirms(arbiter.ask(0, WANTS | HOLDS | ALONE, generation=50))
    assert arbiter.disk[-1].members == {0}


def test_a_node_that_names_no_recovery_is_answered_only_from_the_disk(arbiter):
    """It does not know the flag RECORDING. Its repeats share one write."""
    arbiter.is_disk_slow = True
    assert [arbiter.ask(0, WANTS | ALONE) for _ in range(5)] == [None] * 5
    assert [confirms(each) for each in arbiter.end_write()] == [True]
    assert [confirms(each) for each in arbiter.end_write()] == [True] * 4
    assert arbiter.writing is None


def test_no_vote_is_granted_before_the_enrolment_is_on_disk():
    arbiter = Arbiter()
    arbiter.pair(0)
    term, arbiter.is_disk_slow = arbiter.ask(1).term, True
    assert arbiter.ask(1, paired_term=term) is None
    assert not arbiter.ask(0).flags & ReplyFlag.ENROLLED
    assert arbiter.ask(0, WANTS) is None
    arbiter.end_write()
    assert arbiter.grants(0)


def test_requests_at_rest_write_nothing(arbiter):
    written = len(arbiter.disk)
    for pnn in (0, 1, 0, 1):
        arbiter.pair(pnn)
    assert len(arbiter.disk) == written


def test_a_replayed_request_does_not_give_the_vote_back(arbiter):
    giving_back = arbiter.last[0]
    arbiter.grants(0)
    assert arbiter.answer(giving_back) is None
    arbiter.restart()
    arbiter.grants(0, WANTS | HOLDS)
    assert not arbiter.answer(giving_back).flags & ReplyFlag.ACCEPTED
    assert not arbiter.grants(1)


def test_other_voters_begin_anew_and_a_deleted_node_gets_nothing(arbiter):
    assert not arbiter.ask(0, peer=2, agreement=5).flags & ReplyFlag.ENROLLED
    assert arbiter.ask(1, WANTS).flags == ReplyFlag.ACCEPTED
    assert arbiter.disk[-1].voters == {0, 2}


@pytest.mark.parametrize(
    "text", ["", "term 1\n", "term x\nvoters 0-1\nagreement 1\nmembers\nenrolled 1\nlease 5\n"]
)
def test_a_damaged_record_is_refused(text):
    with pytest.raises(ValueError, match=r"missing|invalid"):
        VoterRecord.parse(text)


def test_a_record_of_the_first_format_is_read():
    text = "term 9\r\nvoters 0,2\r\nagreement 3\r\nmembers 2\r\nenrolled 1\r\nlease 11500\r\nlater 1\r\n"
    assert VoterRecord.parse(text) == VoterRecord(9, frozenset({0, 2}), 3, frozenset({2}), True, 11500)
