# SPDX-License-Identifier: GPL-3.0-or-later
"""Which site is the main one, and which remote nodes take part in the current generation.

The main site is where the voters are. A promotion is a quorum config that a remote site makes by
itself, with a far higher version. Every node that learns of it adopts it.

Source: docs/decisions/020.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.membership.lease import ServeLease
from ctdbpy.core.membership.quorum_config import Agreements
from ctdbpy.core.quorum import Agreement, Rule, parse_agreement
from ctdbpy.core.state import State

#: A promotion raises the version beyond the next multiple of this. The old main site may have made
#: changes that the promoted one does not know, but not that many.
PROMOTION: Final = 1_000_000
#: Two sites that are promoted without knowing of each other get versions that differ by at least this.
_PER_NODE: Final = 1000


class Sites:
    """Follows promotions, and keeps `state.sites.members`."""

    def __init__(self, state: State, agreements: Agreements, serve_lease: ServeLease) -> None:
        self._state = state
        self._agreements = agreements
        self._serve_lease = serve_lease
        self._remote = state.sites.remote
        self._profile_changes = 0
        #: Another site continued without this node. `Components.settle` declares its copies invalid.
        self.is_outdated = False

    def set_members(self, generation: int, members: Collection[int]) -> str:
        """The leader names the remote nodes that take part from now on. Returns why they cannot, or ""."""
        state = self._state
        if state.is_recovering or generation != state.generation:
            return "a recovery has begun"
        for pnn in sorted(set(members) - state.sites.members):
            if pnn not in state.sites.remote:
                return f"node {pnn} is at no remote site in the configuration of node {state.pnn}"
            if pnn not in state.linked:
                return f"node {state.pnn} has no link to node {pnn}"
        state.sites.members = frozenset(members)
        state.membership.admit(members)
        state.shut_out(state.shut_out_now().difference(members))
        return ""

    async def promote(self) -> str:
        """Make this node's site the main one. Returns an error, or ""."""
        state = self._state
        if not state.own.is_remote:
            return f"node {state.pnn} is at no remote site"
        if state.is_led and state.is_recovering:
            return (
                f"node {state.leader} leads the main site, and this node lacks its data; wait until it serves"
            )
        if state.is_recovering and all(node.is_connected for node in state.main_others()):
            # `ctdbctl` warns of lost transactions only if it misses a node of the main site.
            return "this node may lack data of the main site; wait until it serves, or shut that site down"
        here = tuple(node.pnn for node in state.nodes if node.is_remote and node.site == state.own.site)
        rule = Rule(state.wanted.quorum, here)
        if not rule.is_met_by(state.connected()):
            return f"site '{state.own.site}' would need {rule}; start more of them"
        number = (state.agreement.number // PROMOTION + 1) * PROMOTION + here[0] * _PER_NODE
        return await self._agreements.take(Agreement(number, rule))

    def settle(self) -> None:
        """Learn quorum configs from other nodes. Stop serving if nodes have joined or left the main site."""
        state = self._state
        if self._profile_changes != state.profile_changes:
            self._profile_changes = state.profile_changes
            self._learn_agreements()
        moved, self._remote = self._remote ^ state.sites.remote, state.sites.remote
        if state.pnn in moved:
            state.note("quorum", state.pnn, f"the main site is '{state.sites.main}' now")
            self._serve_lease.suspend(f"the main site is '{state.sites.main}' now")
        if moved & {state.pnn, *state.membership.may_serve}:
            state.want_recovery("nodes have moved to or from a remote site")

    def _learn_agreements(self) -> None:
        state = self._state
        for profile in list(state.profiles.values()):
            known = parse_agreement(profile.get("agreement"))
            if known is None or known.number <= state.agreement.number:
                continue
            if state.own.is_remote:
                self._agreements.follow(known)
            elif known.number >= PROMOTION and state.sites.remote.issuperset(known.rule.members):
                self._give_way(known)

    def _give_way(self, promoted: Agreement) -> None:
        """Another site was promoted. If it did not take part until now, the two sites have different data."""
        state = self._state
        self.is_outdated = state.sites.members.isdisjoint(promoted.rule.members)
        self._agreements.follow(promoted)
        more = "; its databases replace those of this node" if self.is_outdated else ""
        state.log(LogLevel.WARNING, f"site '{state.sites.main}' was promoted to be the main site{more}")
