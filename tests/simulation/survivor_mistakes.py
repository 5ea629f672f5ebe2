# SPDX-License-Identifier: GPL-3.0-or-later
"""Deliberate mistakes that show when the survivor of two nodes is restarted, or a disk is slow."""

from __future__ import annotations

from dataclasses import replace

from ctdbpy.core.arbitration.voter import Voter
from ctdbpy.core.fencing.pending import PendingFences
from ctdbpy.core.recovery.stale_copies import StaleCopies


def the_lock_tells_nothing(patch):
    patch.setattr(StaleCopies, "_were_left_out", lambda _self, _present: False)


def a_stale_node_keeps_the_lock(patch):
    patch.setattr(StaleCopies, "_is_any_absent", False)


def each_repeat_needs_a_write(patch):
    answer = Voter.answer
    patch.setattr(
        Voter, "answer", lambda self, request, *more: answer(self, replace(request, generation=0), *more)
    )


def a_restart_forgets_the_fence(patch):
    patch.setattr(PendingFences, "begin", lambda _self: None)
