# SPDX-License-Identifier: GPL-3.0-or-later
"""The leader does not recover while an absent node may have commits that all connected nodes lack.

Source: docs/decisions/024.
"""

from __future__ import annotations

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.quorum import QuorumRule
from ctdbpy.core.records.rosters import are_databases_lost, data_statuses, is_cold_start, nodes_to_wait_for
from ctdbpy.core.state import State


class StaleCopies:
    """Says whether the leader has to wait for other nodes, and reports that to administrators."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._reason: Condition | None = None
        self._is_accepted = False
        self._is_promotion_ruled_out = False

    def why_wait(self) -> str:
        """Why this leader must not recover now, "" if it may. Ask after all connected nodes have answered."""
        reason = self._find_reason() if self._needs_proof else None
        self._report(reason)
        return reason.text if reason else ""

    def awaited(self) -> list[int]:
        """The absent nodes that this node would have to wait for as leader."""
        state = self._state
        if not self._needs_proof:
            return []
        # Nodes that an administrator has deleted from the files are not waited for.
        rule = state.quorum_config.rule
        voters = tuple(pnn for pnn in rule.members if pnn in state.configured_rule.voters)
        return nodes_to_wait_for(
            QuorumRule.of(rule.quorum, voters, state.quorum_config.arbiter),
            data_statuses(state),
            in_arbiter_roster=state.arbiter.is_member,
        )

    def accept(self, requester: str) -> str:
        """An administrator lets the cluster serve with the copies that it has. Returns why not, or ""."""
        if not self._reason:
            return f"node {self._state.pnn} does not wait for newer databases"
        if self._reason.involves(codes.SITE_MAY_BE_PROMOTED):
            self._is_promotion_ruled_out = True
        else:
            self._is_accepted = True
        self._state.log(LogLevel.WARNING, f"continuing with databases that may be stale: {requester}")
        self._report(None)
        return ""

    def reconcile(self) -> None:
        """Reset the wait and the administrator's override when this node serves. Only a leader waits."""
        state = self._state
        self._is_accepted &= state.is_recovering
        self._is_promotion_ruled_out &= state.is_recovering
        if self._reason and not (state.is_leader and state.is_recovering):
            self._report(None)

    @property
    def _needs_proof(self) -> bool:
        state = self._state
        return state.is_recovering and not (state.membership.trusted_generations or self._is_accepted)

    def _find_reason(self) -> Condition | None:
        """The gravest reason to wait. Ruling out a promotion does not end the wait for absent nodes."""
        present = data_statuses(self._state)
        if are_databases_lost(present):
            return codes.DATABASES_LOST()
        if (sites := self._sites_in_doubt()) and is_cold_start(present):
            return codes.SITE_MAY_BE_PROMOTED(site=min(sites))
        absent = self.awaited()
        return codes.DATABASES_STALE(peers=absent) if absent else None

    def _sites_in_doubt(self) -> set[str]:
        """The remote sites of which no node has sent its profile, which would show a promotion."""
        state = self._state
        if state.sites.is_newly_promoted or self._is_promotion_ruled_out:
            return set()
        heard = {state.nodes[pnn].site for pnn in state.sites.remote if pnn in state.profiles}
        return {state.nodes[pnn].site for pnn in state.sites.remote} - heard

    def _report(self, reason: Condition | None) -> None:
        if reason != self._reason:
            self._reason = reason
            self._state.set_warning("stale databases", reason)
            if reason:
                self._state.log(
                    LogLevel.WARNING, f"{reason}; to continue anyway, run 'ctdbctl db accept-stale'"
                )
