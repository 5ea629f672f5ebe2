# SPDX-License-Identifier: GPL-3.0-or-later
"""Deliberate mistakes that show when a cluster shrinks, or when its removed nodes return."""

from __future__ import annotations

from ctdbpy.core.controls import extensions
from ctdbpy.core.membership import departures
from ctdbpy.core.membership.deletions import Deletions
from ctdbpy.core.membership.graceful_leave import GracefulLeave
from ctdbpy.core.membership.quorum_config import QuorumStore
from ctdbpy.core.recovery.joint_quorum import JointQuorum
from ctdbpy.core.recovery.stale_copies import StaleCopies
from ctdbpy.wire.constants import RunState


def a_deleted_node_has_to_agree(patch):
    why_blocked = JointQuorum._why_blocked

    def waiting_for_all(self, current, members):
        is_any_absent = not current.rule.voters.issubset(self._state.connected())
        return "a node is absent" if is_any_absent else why_blocked(self, current, members)

    patch.setattr(JointQuorum, "_why_blocked", waiting_for_all)


def the_lock_waits_for_absent_nodes(patch):
    patch.setattr(JointQuorum, "_may_do_without_absent", lambda _self, _current, _incoming: False)


def a_leaving_node_forgets_the_new_quorum(patch):
    """Its roster alone would make it wait, so that check is taken out, too."""
    accept = QuorumStore.accept

    async def accept_unless_leaving(self, config):
        return "" if self._state.runstate is RunState.SHUTDOWN else await accept(self, config)

    patch.setattr(QuorumStore, "accept", accept_unless_leaving)
    patch.setattr(GracefulLeave, "_is_agreed", lambda _self, _rule: True)
    patch.setattr(StaleCopies, "awaited", lambda _self: [])


def a_successor_counts_at_once(patch):
    patch.setattr(JointQuorum, "_rule_of_survivor", lambda _self: None)


def a_retiring_node_keeps_its_vote(patch):
    patch.setattr(departures, "_is_retiring", lambda _state, _pnn: False)


def a_forced_quorum_counts_deleted_nodes(patch):
    patch.setattr(extensions, "forced_config", lambda current, *_more, **_options: current)


def a_removed_node_ignores_the_notice(patch):
    patch.setattr(Deletions, "on_reported", lambda _self, _event: None)


def a_removed_node_forgets_the_notice(patch):
    patch.setattr(Deletions, "_set_removal", lambda self, removal: setattr(self._state, "removal", removal))
