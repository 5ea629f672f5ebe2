# SPDX-License-Identifier: GPL-3.0-or-later
"""Copies are compared by their histories."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ctdbpy.core.records.ancestry import (
    EPOCHS_MAX,
    Relation,
    choose,
    compare,
    final_history,
    validated_history,
    with_new_epoch,
)
from ctdbpy.wire.histories import REPLACED, Content, Copy, History
from tests.unit.wire.strategies import STRUCTURES

OPPOSITE = {Relation.ANCESTOR: Relation.DESCENDANT, Relation.DESCENDANT: Relation.ANCESTOR}


def recovered(copy: Copy, generation: int, width: int = 3) -> Copy:
    history = with_new_epoch(copy, generation, copy.content, width)
    return Copy(copy.content, history, True, True, True, True, generation)


def committed(copy: Copy, count: int, client: str = "a") -> Copy:
    content = copy.content
    for _ in range(count):
        content = Content(content.number + 1, (content.digest * 1009 + ord(client)) % 2**64)
    return replace(copy, content=content)


def restored(copy: Copy, content: Content) -> Copy:
    return replace(copy, content=content, history=with_new_epoch(copy, copy.generation, content, 3, REPLACED))


def booted(copy: Copy, content: Content | None = None) -> Copy:
    content = content or copy.content
    return Copy(content, validated_history(copy.history, content))


def shut_down(copy: Copy) -> Copy:
    return replace(copy, history=final_history(copy.history, copy.content))


NEW = recovered(Copy(), 10)
BASE = committed(NEW, 5)
LATER = committed(recovered(BASE, 11), 3)
OTHER = committed(recovered(Copy(), 99, 1), 500, "f")

CASES = {
    "two members": (BASE, BASE, Relation.SAME),
    "recoveries without commits": (recovered(booted(BASE), 12), recovered(BASE, 11), Relation.SAME),
    "a node that was away": (booted(BASE), LATER, Relation.ANCESTOR),
    "the same after a power cut": (booted(BASE), booted(LATER), Relation.ANCESTOR),
    "a snapshot": (booted(committed(NEW, 2)), LATER, Relation.ANCESTOR),
    "a power cut in a commit": (booted(BASE), booted(committed(BASE, 1)), Relation.ANCESTOR),
    "a commit that only a dying node stored": (booted(committed(BASE, 1)), LATER, Relation.ANCESTOR),
    "a commit that a snapshot lacks": (
        booted(committed(BASE, 1)),
        committed(recovered(booted(BASE), 11), 3, "b"),
        Relation.DIVERGED,
    ),
    "served alone without commits": (recovered(booted(BASE), 12), LATER, Relation.ANCESTOR),
    "served alone with commits": (committed(recovered(booted(BASE), 12), 9, "b"), LATER, Relation.DIVERGED),
    "the same number of other commits": (committed(recovered(BASE, 12), 3, "b"), LATER, Relation.DIVERGED),
    "away during a restore": (booted(BASE), restored(BASE, committed(NEW, 1).content), Relation.ANCESTOR),
    "away during a wipe": (booted(BASE), booted(restored(LATER, Content())), Relation.ANCESTOR),
    "a restore of what the other has": (booted(BASE), restored(LATER, BASE.content), Relation.ANCESTOR),
    "a wipe on one side": (restored(recovered(BASE, 12), Content()), LATER, Relation.DIVERGED),
    "a machine that was tried alone": (booted(OTHER), LATER, Relation.FOREIGN),
    "a crash before the history was written": (
        booted(BASE, LATER.content),
        committed(recovered(LATER, 12), 1),
        Relation.ANCESTOR,
    ),
    "an earlier release that left as a member": (Copy(BASE.content), LATER, Relation.ANCESTOR),
    "an earlier release that committed alone": (
        booted(shut_down(BASE), committed(BASE, 1, "b").content),
        LATER,
        Relation.UNKNOWN,
    ),
    "a file copied in after a shutdown": (booted(shut_down(BASE), OTHER.content), LATER, Relation.UNKNOWN),
    "a file copied in after a crash": (booted(BASE, OTHER.content), recovered(BASE, 11), Relation.DIVERGED),
    "the same records from an earlier release": (
        booted(shut_down(LATER)),
        Copy(LATER.content),
        Relation.SAME,
    ),
    "no histories": (Copy(BASE.content), Copy(LATER.content), Relation.UNKNOWN),
    "no histories, but the same records": (Copy(BASE.content), Copy(BASE.content), Relation.SAME),
}


@pytest.mark.parametrize("case", CASES)
def test_the_relation_of_two_copies(case: str) -> None:
    one, other, relation = CASES[case]
    assert compare(one, other) is relation
    assert compare(other, one) is OPPOSITE.get(relation, relation)


@pytest.mark.parametrize("empty", [Copy(), recovered(Copy(), 99)])
def test_an_empty_copy_loses_nothing_and_never_wins(empty: Copy) -> None:
    assert compare(empty, booted(BASE)) is Relation.EMPTY
    assert choose({0: empty, 1: empty, 2: booted(BASE)}) == 2


def test_members_win_against_joiners_unless_these_descend_from_them() -> None:
    member = recovered(booted(BASE), 12)
    assert choose({0: booted(OTHER), 1: booted(OTHER), 2: member}) == 2
    assert choose({0: booted(LATER), 1: committed(member, 1, "b")}) == 1
    assert choose({0: member, 1: booted(LATER)}) == 1


def test_of_booted_nodes_the_cluster_wins_against_a_machine_that_was_tried_alone() -> None:
    assert choose({0: booted(OTHER), 1: booted(BASE)}) == 1


def test_without_histories_the_highest_number_wins() -> None:
    assert choose({0: booted(BASE), 1: Copy(committed(BASE, 2).content), 2: booted(BASE)}) == 1


def test_a_long_history_drops_epochs_without_commits_first() -> None:
    copy = LATER
    for generation in range(100, 100 + 2 * EPOCHS_MAX):
        copy = recovered(copy, generation)
    assert len(copy.history.epochs) == EPOCHS_MAX
    assert compare(booted(committed(NEW, 2)), copy) is Relation.ANCESTOR
    for generation in range(1000, 1000 + 2 * EPOCHS_MAX):
        copy = committed(recovered(copy, generation), 1)
    assert len(copy.history.epochs) == EPOCHS_MAX
    assert compare(booted(BASE), copy) is Relation.UNKNOWN


@given(st.lists(STRUCTURES[Copy], min_size=1, max_size=3))
def test_any_copies_can_be_compared(copies: list[Copy]) -> None:
    assert choose(dict(enumerate(copies))) in range(len(copies))
    assert History.unpack(with_new_epoch(copies[0], 1, Content(), 1).pack()).epochs


def test_a_damaged_copy_loses_unless_it_alone_has_the_last_commits() -> None:
    flipped = replace(LATER, content=replace(LATER.content, digest=LATER.content.digest ^ 1))
    damaged = replace(flipped, is_damaged=True)
    assert choose({0: damaged, 1: LATER}) == 1
    assert choose({0: damaged, 1: damaged, 2: LATER}) == 2
    assert choose({0: booted(BASE), 1: damaged}) == 1
    assert choose({0: booted(flipped), 1: booted(LATER), 2: booted(LATER)}) == 1
    assert compare(damaged, LATER).is_loss and compare(booted(flipped), booted(LATER)).is_loss
    assert choose({0: damaged, 1: Copy(LATER.content, is_complete=True)}) == 1


@pytest.mark.parametrize(("ahead", "is_unbroken", "winner"), [(1, False, 1), (2, False, 0), (1, True, 0)])
def test_a_booted_node_that_served_on_alone_wins_against_an_interrupted_commit(ahead, is_unbroken, winner):
    cut_off = replace(committed(BASE, ahead), is_unbroken=is_unbroken)
    served_alone = booted(committed(recovered(booted(BASE), 11), 1, "b"))
    assert compare(cut_off, served_alone) is Relation.DIVERGED
    assert choose({0: cut_off, 1: served_alone}) == winner
