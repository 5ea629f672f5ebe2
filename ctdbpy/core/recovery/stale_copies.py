# SPDX-License-Identifier: GPL-3.0-or-later
"""The leader does not recover while an absent node may have commits that all connected nodes lack.

If the cluster lock is the quorum, it also steps down: the absent node may be running, and needs the lock.

Source: docs/decisions/024.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.membership.election.cluster_lock import ClusterLock
from ctdbpy.core.quorum import QuorumRule
from ctdbpy.core.records.rosters import (
    DataStatus,
    are_databases_lost,
    data_statuses,
    is_cold_start,
    nodes_to_wait_for,
)
from ctdbpy.core.recovery.generations import is_later, latest
from ctdbpy.core.state import State
from ctdbpy.wire.constants import INVALID_GENERATION

_LOCK_WARNING_KEY: Final = "generation in the cluster lock"


class StaleCopies:
    """Says whether the leader has to wait for other nodes, and reports that to administrators."""

    def __init__(self, state: State, lock: ClusterLock) -> None:
        self._state = state
        self._lock = lock
        self._lacks_generation = False
        self._reason: Condition | None = None
        self._is_accepted = False
        self._is_promotion_ruled_out = False

    def why_wait(self) -> str:
        """Why this leader must not recover now, "" if it may. Ask after all connected nodes have answered."""
        reason = self._find_reason()
        self._report(reason)
        if not reason and self._needs_proof:
            self._warn_of_empty_lock()
        return reason.text if reason else ""

    def awaited(self) -> list[int]:
        """The absent nodes that this node would have to wait for as leader."""
        state = self._state
        if not self._needs_proof:
            return []
        # Nodes that an administrator has deleted from the files are not waited for.
        rule = state.quorum_config.rule
        voters = tuple(pnn for pnn in rule.members if pnn in state.configured_rule.voters)
        present = data_statuses(state)
        return nodes_to_wait_for(
            QuorumRule.of(rule.quorum, voters, state.quorum_config.arbiter),
            present,
            in_arbiter_roster=state.arbiter.is_member,
        ) or (sorted(voters - present.keys()) if self._were_left_out(present) else [])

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

    def give_up_absent(self) -> None:
        """An administrator has forced the quorum, so the next recovery waits for no absent node."""
        self._is_accepted = not are_databases_lost(data_statuses(self._state))

    def reconcile(self) -> None:
        """End the wait and the administrator's override when this node serves, or another one does."""
        state = self._state
        is_served_elsewhere = state.policy.lock_is_quorum and self._lock.is_held_out_of_reach
        self._is_accepted &= state.is_recovering and not is_served_elsewhere
        self._is_promotion_ruled_out &= state.is_recovering
        if state.stale_reason and not (is_served_elsewhere or state.is_inactive):
            self._report(self._find_reason())
        elif self._reason and not (state.is_leader and state.is_recovering):
            self._report(None)
        if self._lacks_generation and not (state.is_recovering or self._is_any_absent):
            self._lacks_generation = False
            state.set_warning(_LOCK_WARNING_KEY, None)

    @property
    def _needs_proof(self) -> bool:
        state = self._state
        return state.is_recovering and not (state.membership.trusted_generations or self._is_accepted)

    @property
    def _is_any_absent(self) -> bool:
        return not all(node.is_connected for node in self._state.main_others())

    def _were_left_out(self, present: Mapping[int, DataStatus]) -> bool:
        """True if the lock file has a generation that none of these nodes has taken part in."""
        state, written = self._state, self._lock.value
        if written is None or not state.policy.lock_is_quorum or state.sites.is_newly_promoted:
            return False
        if is_cold_start(present) and written % len(state.nodes) in present:
            # One of them has led that recovery, and may have been restarted before its end.
            return False
        told = [self._generations_of(pnn) for pnn in present]
        # An unfinished generation proves nothing about earlier ones: its leader's clock may be ahead.
        if not all(told) or any(written in each for each in told):
            return False
        served = latest(each[0] for each in told)
        return served != INVALID_GENERATION and is_later(written, served)

    def _generations_of(self, pnn: int) -> tuple[int, ...]:
        """A node's `data_generation`, then its `begun_generations`. Empty if it does not tell them."""
        state = self._state
        if pnn == state.pnn:
            return state.data_generation, *state.begun_generations
        words = state.profiles[pnn].get("generations").split() if pnn in state.profiles else []
        return tuple(int(word) for word in words if word.isdecimal())

    def _warn_of_empty_lock(self) -> None:
        """This leader goes on. Say so if the lock file should have known whether it may."""
        state = self._state
        was_written = state.policy.lock_is_quorum and state.data_generation != INVALID_GENERATION
        if self._lock.is_blank and was_written and self._is_any_absent and not self._lacks_generation:
            self._lacks_generation = True
            warning = codes.LOCK_REPLACED(lock=state.cluster_lock)
            state.set_warning(_LOCK_WARNING_KEY, warning)
            state.log(LogLevel.WARNING, warning.text)

    def _find_reason(self) -> Condition | None:
        """The gravest reason to wait. Ruling out a promotion does not end the wait for absent nodes."""
        if not self._needs_proof:
            return None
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
        state = self._state
        state.stale_reason = reason if state.policy.lock_is_quorum and self._is_any_absent else None
        if reason != self._reason:
            self._reason = reason
            state.set_warning("stale databases", reason)
            if reason:
                state.log(LogLevel.WARNING, f"{reason}; to continue anyway, run 'ctdbctl db accept-stale'")
