# SPDX-License-Identifier: GPL-3.0-or-later
"""The quorum for the nodes that stay, if nodes shut down without which they are no majority.

The leader changes to it while the leaving nodes still vote, and these wait for that. So a majority has the
new rule on disk, and the nodes that have left cannot return as a majority by the old one.

Source: docs/decisions/011.
"""

from __future__ import annotations

from ctdbpy.core.quorum import Quorum, QuorumRule
from ctdbpy.core.state import State
from ctdbpy.wire.constants import RunState


def rule_for_the_rest(state: State) -> QuorumRule | None:
    """The rule that lets the other nodes serve on. None if they need none, or if there is none."""
    configured, leaving = state.configured_rule, _leaving_voters(state)
    if not leaving:
        return None
    staying = configured.voters.intersection(state.connected()) - leaving
    if configured.is_met_by(staying) or staying.isdisjoint(state.active()):
        return None
    retiring = {pnn for pnn in leaving if _is_retiring(state, pnn)}
    if retiring:
        rule = QuorumRule(Quorum.MAJORITY, tuple(pnn for pnn in configured.members if pnn not in retiring))
    elif state.config.falls_back_to_lock:
        rule = QuorumRule(Quorum.LOCK, configured.members)
    else:
        return None
    is_other_change_due = state.quorum_config.rule not in (configured, rule)
    return None if is_other_change_due else rule


def _leaving_voters(state: State) -> set[int]:
    leaving = state.leaving & state.linked
    if state.runstate is RunState.SHUTDOWN:
        leaving.add(state.pnn)
    return leaving & state.configured_rule.voters


def _is_retiring(state: State, pnn: int) -> bool:
    return pnn in state.profiles and bool(state.profiles[pnn].get("retiring"))
