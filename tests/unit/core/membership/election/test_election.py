# SPDX-License-Identifier: GPL-3.0-or-later
"""Elections, from the view of one of several nodes."""

from __future__ import annotations

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from ctdbpy.core.effects import Effect, SendMessage
from ctdbpy.core.inputs import LeaseHeld, LinkDown, LinkUp, MessageArrived, PeerState, PeerStateChanged
from ctdbpy.core.membership.election.state_machine import NEVER, best_claim, is_eligible
from ctdbpy.core.model.roles import Role, Term
from ctdbpy.core.quorum import Quorum
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import BROADCAST_CONNECTED, UNKNOWN_PNN, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import Profile, Profiles
from ctdbpy.wire.srvids import SRVID_ELECTION, SRVID_LEADER, SRVID_PROFILES
from ctdbpy.wire.structures import ElectionMessage, Timeval
from tests.unit.core.fakes import Harness, several_nodes

EARLY = Timeval(1, 0)
LATE = Timeval(4_000_000_000, 0)


def claims(effects: list[Effect]) -> list[ElectionMessage]:
    sent = [each for each in effects if isinstance(each, SendMessage) and each.srvid == SRVID_ELECTION]
    return [ElectionMessage.unpack(each.data) for each in sent]


def broadcasts(effects: list[Effect]) -> list[int]:
    sent = [each for each in effects if isinstance(each, SendMessage) and each.srvid == SRVID_LEADER]
    return [U32.unpack(each.data) for each in sent]


def claim(pnn: int, since: Timeval, flags: int = 0) -> MessageArrived:
    return MessageArrived(pnn, SRVID_ELECTION, ElectionMessage(2, since, pnn, flags).pack())


def leads(pnn: int, source: int | None = None) -> MessageArrived:
    return MessageArrived(pnn if source is None else source, SRVID_LEADER, U32.pack(pnn))


def joined(pnn: int = 0) -> Harness:
    """One of two linked nodes."""
    harness = Harness(several_nodes(2, pnn=pnn))
    harness.give(LinkUp(1 - pnn))
    return harness


def leader(harness: Harness) -> int:
    return harness.node.state.leader


def test_a_node_that_hears_no_leader_claims_and_wins() -> None:
    harness = Harness(several_nodes(3))
    harness.give(LinkUp(1))
    assert not claims(harness.advance(1.4))
    effects = harness.advance(0.2)
    assert [each.pnn for each in claims(effects)] == [0]
    assert broadcasts(effects) == [UNKNOWN_PNN]
    assert broadcasts(harness.advance(1.0)) == [0]
    assert leader(harness) == 0


def test_with_every_node_linked_an_election_starts_early() -> None:
    assert claims(joined().advance(0.3))


def test_a_node_that_hears_a_leader_follows_it() -> None:
    harness = joined()
    for _ in range(5):
        harness.give(leads(1))
        assert not claims(harness.advance(1))
    assert leader(harness) == 1
    assert claims(harness.advance(5))


def test_a_better_claim_wins() -> None:
    harness = joined()
    harness.advance(0.3)
    assert not claims(harness.give(claim(1, EARLY)))
    harness.advance(0.5)
    assert leader(harness) == 1
    assert not broadcasts(harness.give(leads(1)))
    assert not broadcasts(harness.advance(3))


def test_a_winner_that_never_reports_to_lead_is_not_waited_for_long() -> None:
    harness = joined()
    harness.advance(0.3)
    harness.give(claim(1, EARLY))
    assert claims(harness.advance(1.5))


def test_a_node_that_says_that_it_leads_counts_more_than_a_winner_that_has_not_said_so() -> None:
    harness = Harness(several_nodes(3))
    harness.give(LinkUp(1))
    harness.give(LinkUp(2))
    harness.advance(0.3)
    harness.give(claim(1, EARLY))
    harness.advance(0.3)
    assert leader(harness) == 1
    harness.give(leads(2))
    assert leader(harness) == 2


def test_of_two_leaders_the_first_is_asked_and_may_name_the_second() -> None:
    harness = Harness(several_nodes(3))
    harness.give(LinkUp(1))
    harness.give(LinkUp(2))
    harness.give(leads(1))
    sent = [each for each in harness.give(leads(2)) if isinstance(each, SendMessage)]
    assert [(each.destnode, U32.unpack(each.data)) for each in sent] == [(2, 1), (1, UNKNOWN_PNN)]
    harness.give(leads(2, source=1))
    assert leader(harness) == 2


def test_a_node_with_an_unreachable_leader_ignores_elections_of_other_nodes() -> None:
    harness = Harness(several_nodes(4))
    harness.give(LinkUp(1))
    harness.give(LinkUp(2))
    harness.give(leads(3, source=1))
    assert not claims(harness.give(claim(2, EARLY)))
    assert leader(harness) == 3
    assert claims(harness.give(claim(1, LATE)))


def test_a_worse_claim_is_answered_with_ours() -> None:
    harness = joined()
    harness.give(leads(1))
    assert [each.pnn for each in claims(harness.give(claim(1, LATE)))] == [0]
    assert leader(harness) == 0


def test_the_leaders_end_is_noticed_by_its_link() -> None:
    harness = joined()
    harness.give(leads(1))
    assert broadcasts(harness.give(LinkDown(1, "reset"))) == [UNKNOWN_PNN, 0]
    assert leader(harness) == 0


def test_a_resigned_leader_is_replaced_by_an_election() -> None:
    harness = joined()
    harness.give(leads(1))
    assert claims(harness.give(leads(UNKNOWN_PNN, source=1)))
    assert leader(harness) == UNKNOWN_PNN
    harness.give(claim(1, LATE, int(NodeFlag.STOPPED)))
    assert leader(harness) == 0


def test_without_a_claim_after_a_resignation_the_node_wins() -> None:
    harness = joined()
    harness.give(leads(1))
    harness.give(leads(UNKNOWN_PNN, source=1))
    assert broadcasts(harness.advance(0.6)) == [0]


def test_when_all_nodes_have_sent_their_claims_the_best_has_won_at_once() -> None:
    harness = Harness(several_nodes(3))
    harness.give(LinkUp(1))
    harness.give(LinkUp(2))
    harness.advance(0.3)
    assert not broadcasts(harness.give(claim(1, LATE)))
    assert broadcasts(harness.give(claim(2, LATE))) == [0]


def test_a_live_leader_is_not_replaced_by_a_better_claim() -> None:
    harness = Harness(several_nodes(3))
    harness.give(LinkUp(1))
    harness.give(LinkUp(2))
    harness.give(leads(1))
    for asked in (claim(2, EARLY), leads(UNKNOWN_PNN, source=2)):
        effects = harness.give(asked)
        assert (broadcasts(effects), claims(effects), leader(harness)) == ([1], [], 1)
    assert claims(harness.give(PeerStateChanged(1, PeerState.SILENT, "a test")))
    harness.give(claim(2, EARLY))
    harness.advance(0.3)
    assert leader(harness) == 2


def test_a_leader_named_by_another_node_is_accepted_only_if_it_is_out_of_reach() -> None:
    harness = Harness(several_nodes(3))
    harness.give(LinkUp(1))
    harness.advance(1.6)
    harness.give(leads(2, source=1))
    assert leader(harness) == 2
    assert not broadcasts(harness.advance(0.5))
    near = Harness(several_nodes(3))
    near.give(LinkUp(1))
    near.give(LinkUp(2))
    near.give(leads(2, source=1))
    assert leader(near) == UNKNOWN_PNN


def test_a_leader_that_meets_one_without_a_term_calls_an_election() -> None:
    harness = joined()
    harness.advance(2.5)
    assert leader(harness) == 0
    assert claims(harness.give(leads(1)))


def test_a_leader_that_is_stopped_resigns_with_a_losing_claim() -> None:
    harness = joined()
    harness.advance(2.5)
    client_id = harness.connect()
    _, effects = harness.send(client_id, Control.STOP_NODE)
    assert broadcasts(effects) == [UNKNOWN_PNN]
    assert [each.node_flags & NodeFlag.STOPPED for each in claims(effects)] == [NodeFlag.STOPPED]
    assert leader(harness) == UNKNOWN_PNN
    assert not claims(harness.advance(20))


def test_the_leader_tells_a_newly_linked_node_at_once() -> None:
    harness = Harness(several_nodes(2))
    harness.advance(2.5)
    effects = harness.give(LinkUp(1))
    sent = [each for each in effects if isinstance(each, SendMessage) and each.srvid == SRVID_LEADER]
    assert [(each.destnode, each.data) for each in sent] == [(1, U32.pack(0))]
    assert BROADCAST_CONNECTED not in {each.destnode for each in sent}


def test_invalid_messages_are_dropped() -> None:
    harness = joined()
    harness.give(leads(1))
    harness.give(MessageArrived(1, SRVID_LEADER, b"x"))
    harness.give(MessageArrived(1, SRVID_ELECTION, b"x"))
    harness.give(leads(77))
    assert not claims(harness.give(claim(77, EARLY)))
    assert leader(harness) == 1


messages = st.builds(
    ElectionMessage,
    st.just(1),
    st.builds(Timeval, st.integers(0, 3), st.integers(0, 2)),
    st.integers(0, 5),
    st.just(0),
)


@given(st.lists(messages, min_size=1, unique_by=lambda each: each.pnn), st.randoms())
def test_the_order_in_which_claims_arrive_does_not_matter(
    claims: list[ElectionMessage], random: Random
) -> None:
    winner = best_claim(claims)
    shuffled = random.sample(claims, len(claims))
    assert best_claim(shuffled) == winner
    assert all((winner.priority_time, -winner.pnn) <= (each.priority_time, -each.pnn) for each in claims)


def test_a_node_that_cannot_lead_is_not_eligible() -> None:
    assert is_eligible(ElectionMessage(1, EARLY, 1, 0))
    assert not is_eligible(ElectionMessage(1, EARLY, 1, int(NodeFlag.BANNED)))
    assert not is_eligible(ElectionMessage(1, NEVER, 1, 0))


def in_term(pnn, number, leader=None):
    """The profile of a node that leads in this term, or follows `leader` in it."""
    profile = Profile.of(pnn, term=Term(number, 0, pnn if leader is None else leader).text)
    return MessageArrived(pnn, SRVID_PROFILES, Profiles((profile,)).pack())


def one_of_three(**changes):
    harness = Harness(several_nodes(3, **changes))
    harness.give(LinkUp(1))
    harness.give(LinkUp(2))
    return harness


def leading_in_term(number):
    harness = Harness(several_nodes(3))
    harness.give(LinkUp(1))
    harness.give(in_term(1, number - 1, leader=2))
    harness.advance(2)
    assert (leader(harness), harness.node.state.leadership.term.number) == (0, number)
    return harness


def test_a_new_leader_sends_a_term_above_those_of_its_voters_before_it_announces_itself():
    sent = [each for each in leading_in_term(8).effects if isinstance(each, SendMessage)]
    first = next(at for at, each in enumerate(sent) if (each.srvid, each.data) == (SRVID_LEADER, U32.pack(0)))
    (*_, profiles) = (each for each in sent[:first] if each.srvid == SRVID_PROFILES)
    term = Term.parse(Profiles.unpack(profiles.data).entries[0].get("term"))
    assert term is not None and term.number == 8


def test_a_leader_follows_one_of_a_later_term_and_tells_its_followers():
    harness = leading_in_term(5)
    harness.give(in_term(1, 6))
    effects = harness.give(leads(1))
    assert (leader(harness), broadcasts(effects), claims(effects)) == (1, [1], [])


def test_a_leader_of_an_earlier_term_is_told_who_leads_and_causes_no_election():
    harness = leading_in_term(5)
    harness.give(in_term(1, 4))
    effects = harness.give(leads(1))
    assert (leader(harness), broadcasts(effects), claims(effects)) == (0, [0], [])


def test_a_leader_steps_down_for_an_unreachable_leader_only_if_that_has_the_later_term():
    harness = leading_in_term(5)
    harness.give(leads(2, source=1))
    assert leader(harness) == 0
    harness.give(in_term(1, 6, leader=2))
    harness.give(leads(2, source=1))
    assert (leader(harness), harness.node.state.leadership.role) == (2, Role.CUT_OFF)


def test_a_follower_changes_to_another_leader_only_for_a_later_term():
    harness = one_of_three()
    for happened in (in_term(1, 5), leads(1), in_term(2, 4), leads(2)):
        harness.give(happened)
    assert leader(harness) == 1
    harness.give(in_term(2, 6))
    sent = [each for each in harness.give(leads(2)) if isinstance(each, SendMessage)]
    assert leader(harness) == 2
    assert SendMessage(1, SRVID_LEADER, U32.pack(2)) in sent


def test_a_node_without_the_votes_of_a_majority_does_not_win():
    """The two others have a live leader, so they send no claims."""
    harness = one_of_three(quorum=Quorum.MAJORITY)
    for happened in (in_term(1, 5), in_term(2, 5, leader=1), LeaseHeld()):
        harness.give(happened)
    assert 0 not in broadcasts(harness.advance(10))
    harness.give(claim(2, LATE))
    assert 0 in broadcasts(harness.advance(0.3))


def test_a_node_that_calls_an_election_late_gets_the_claim_again():
    harness = one_of_three()
    assert claims(harness.advance(0.3))
    assert [each.pnn for each in claims(harness.give(leads(UNKNOWN_PNN, source=1)))] == [0]


terms = st.builds(Term, st.integers(0, 2), st.integers(0, 2), st.integers(0, 2))


@given(terms, terms)
def test_of_two_different_terms_exactly_one_is_later(one, other):
    assert one.is_later_than(other) + other.is_later_than(one) == (one != other)
    assert Term.parse(one.text) == one


def test_other_texts_are_no_terms():
    assert [Term.parse(text) for text in ("", "1 2", "1 2 x", "-1 2 3", "1 2 \u00b2")] == [None] * 5


others = st.integers(1, 2)
inputs = st.one_of(
    st.builds(LinkUp, others),
    st.builds(LinkDown, others, st.just("a test")),
    st.builds(claim, others, st.sampled_from([EARLY, LATE, NEVER])),
    st.builds(leads, st.sampled_from([0, 1, 2, UNKNOWN_PNN]), others),
    st.builds(in_term, others, st.integers(0, 3), st.integers(0, 2)),
    st.sampled_from([0.1, 0.3, 1.0, 6.0]),
)


@given(st.sampled_from(Quorum), st.lists(inputs, max_size=40))
def test_any_input_in_any_role_makes_a_legal_transition(quorum, story):
    """The harness validates the node after each step."""
    harness = Harness(several_nodes(3, quorum=quorum))
    harness.give(LeaseHeld())
    for happened in story:
        if isinstance(happened, float):
            harness.advance(happened)
        else:
            harness.give(happened)
    assert harness.node.components.election.deadline_s is not None
