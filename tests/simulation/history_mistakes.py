# SPDX-License-Identifier: GPL-3.0-or-later
"""Deliberate mistakes in the rules for histories: each function puts one in place of the right code."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.core.records import ancestry
from ctdbpy.core.records.histories import Histories
from ctdbpy.core.recovery import sources, stale_copies


async def _done(*_arguments):
    return ""


def a_copy_that_loses_is_not_kept(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Histories, "keep_copy", _done)


def kept_copies_are_not_reported(patch: pytest.MonkeyPatch) -> None:
    listed = Histories.on_listed
    patch.setattr(Histories, "on_listed", lambda self, found: listed(self, replace(found, paths=())))


def the_highest_number_wins(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(
        sources, "choose", lambda copies, _: max(copies, key=lambda pnn: copies[pnn].content.number)
    )


def a_booted_node_does_not_wait(patch: pytest.MonkeyPatch) -> None:
    """The generation in the lock file would make it wait, too, so that check is also taken out."""
    patch.setattr(stale_copies.StaleCopies, "_were_left_out", lambda _self, _present: False)
    patch.setattr(stale_copies, "nodes_to_wait_for", lambda _rule, _present, **_arbiter: [])


def an_ancestor_is_kept(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ancestry, "_covers", lambda *_arguments: False)
