# SPDX-License-Identifier: GPL-3.0-or-later
"""Deleted nodes: this node learns that it is one, or finds that its quorum still needs them.

A node that was deleted while it was off returns with its old files and its old quorum configuration. With
other such nodes it may be a majority, or it may get the cluster lock. So its former peers tell it of the
deletion, and it stores that.

Source: docs/decisions/011.
"""

from __future__ import annotations

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.inputs import DeletionsReported
from ctdbpy.core.membership.lease import NodeLease
from ctdbpy.core.membership.quorum_config import QuorumStore
from ctdbpy.core.quorum import ARBITER, Removal, parse_quorum_config
from ctdbpy.core.state import NOBODY, State
from ctdbpy.wire.deletions import DeletionNotice


def deletion_notice(state: State) -> DeletionNotice | None:
    """What this node tells a host that is none of its peers. None if no node is deleted."""
    deleted = tuple(entry.pnn for entry in state.node_entries if entry.deleted)
    return DeletionNotice(deleted, state.quorum_config.text) if deleted else None


class Deletions:
    """Keeps `state.removal`, and reports both cases."""

    def __init__(self, state: State, quorum_store: QuorumStore, lease: NodeLease) -> None:
        self._state = state
        self._quorum_store = quorum_store
        self._lease = lease
        #: A node whose files delete this one, although no newer quorum configuration confirms that.
        self._informant: int | None = None
        self._last_inputs: object = None
        self._reported: Condition | None = None

    def on_reported(self, event: DeletionsReported) -> None:
        """Stop for good only if a newer configuration omits this node. One node's files may be wrong."""
        state, agreed = self._state, parse_quorum_config(event.notice.agreement)
        if agreed is None or state.pnn not in event.notice.deleted or state.removal:
            return
        is_counted = any(state.pnn in rule.voters for rule in agreed.rules)
        removal = Removal(event.pnn, agreed.version)
        if is_counted or agreed.version <= state.quorum_config.version or self._is_listed_again(removal):
            self._informant = event.pnn
            return
        self._set_removal(removal)
        self._lease.suspend(codes.NODE_REMOVED(node=state.pnn, peer=event.pnn))

    def reconcile(self) -> None:
        """End a removal that was undone, and update the warning."""
        state = self._state
        if state.removal and self._is_listed_again(state.removal):
            state.log(LogLevel.NOTICE, "the cluster has this node in its list again")
            self._set_removal(None)
        if self._informant is not None and (state.leader != NOBODY or self._informant in state.linked):
            self._informant = None
        inputs = (state.removal, self._informant, state.quorum_config, state.node_entries)
        if inputs == self._last_inputs:
            return
        self._last_inputs = inputs
        problem = self._find_problem()
        if problem != self._reported:
            self._reported = problem
            state.set_warning("deleted nodes", problem, is_urgent=True)
            if problem:
                state.log(LogLevel.ERROR, f"{problem}; {problem.repair}")

    def _set_removal(self, removal: Removal | None) -> None:
        self._state.removal = removal
        self._quorum_store.store_soon()

    def _is_listed_again(self, removal: Removal) -> bool:
        """True if a node that counts since the removal has a link with this one."""
        state = self._state
        for pnn in state.linked & state.profiles.keys():
            config = parse_quorum_config(state.profiles[pnn].get("agreement"))
            if config is not None and config.version >= removal.version and pnn in config.rule.voters:
                return True
        return False

    def _find_problem(self) -> Condition | None:
        state, config = self._state, self._state.quorum_config
        informant = state.removal.informant if state.removal else self._informant
        if informant is not None:
            return codes.NODE_REMOVED(node=state.pnn, peer=informant)
        listed = {entry.pnn for entry in state.node_entries if not entry.deleted}
        if config.is_met_by({*listed, ARBITER}):
            return None
        deleted = {pnn for rule in config.rules for pnn in rule.members} - listed
        return codes.QUORUM_COUNTS_DELETED(quorum=config, peers=sorted(deleted))
