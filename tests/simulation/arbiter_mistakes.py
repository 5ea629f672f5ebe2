# SPDX-License-Identifier: GPL-3.0-or-later
"""Deliberate mistakes in the arbiter and in its nodes."""

from __future__ import annotations

from dataclasses import replace

from ctdbpy.core.arbitration.client import ArbiterClient
from ctdbpy.core.arbitration.voter import Voter, VoterRecord
from ctdbpy.wire.arbiter import RequestFlag


def both_get_the_vote(patch):
    patch.setattr(
        Voter, "_may_have_vote", lambda _self, _record, request, _now_s: request.flags & RequestFlag.WANTS
    )


def a_restart_forgets_the_vote(patch):
    patch.setattr(Voter, "_is_starting", lambda _self, _record, _now_s: False)


def the_holder_counts_longer(patch):
    original = ArbiterClient._take_vote

    def take_vote(self, request):
        original(self, replace(request, vote_until_s=request.vote_until_s + 0.4))

    patch.setattr(ArbiterClient, "_take_vote", take_vote)


def the_roster_is_not_recorded(patch):
    patch.setattr(ArbiterClient, "_is_unrecorded", False)


def an_empty_disk_is_enrolled(patch):
    original = Voter._record_for

    def record_for(self, request):
        voters = frozenset((request.pnn, request.peer))
        return original(self, request) if self.record else VoterRecord(1, voters, 0, voters, is_enrolled=True)

    patch.setattr(Voter, "_record_for", record_for)


def the_term_stays(patch):
    original = Voter._next_record
    patch.setattr(
        Voter,
        "_next_record",
        lambda self, record, *args, **more: replace(original(self, record, *args, **more), term=record.term),
    )
