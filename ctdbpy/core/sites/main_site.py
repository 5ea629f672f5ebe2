# SPDX-License-Identifier: GPL-3.0-or-later
"""Which site is the main one, and which remote nodes take part in the current generation.

The main site is where the voters are. A promotion is a quorum config that a remote site makes by
itself, with a far higher version. Every node that learns of it adopts it.

Source: docs/decisions/020.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.membership.lease import NodeLease
from ctdbpy.core.membership.quorum_config import QuorumStore
from ctdbpy.core.quorum import QuorumConfig, QuorumRule, parse_quorum_config
from ctdbpy.core.state import State

#: A promotion raises the version beyond the next multiple of this. The old main site may have made
#: changes that the promoted one does not know, but not that many.
PROMOTION_STEP: Final = 1_000_000
#: Two sites that are promoted without knowing of each other get versions that differ by at least this.
_PER_NODE: Final = 1000


class MainSite:
    """Follows promotions, and keeps `state.sites.members`."""

    def __init__(self, state: State, quorum_store: QuorumStore, lease: NodeLease) -> None:
        self._state = state
        self._quorum_store = quorum_store
        self._lease = lease
        self._remote = state.sites.remote
        self._profile_changes = 0
        #: Another site continued without this node. `Components.reconcile` declares its copies invalid.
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
        state.shut_out(state.shut_out_nodes().difference(members))
        return ""

    def has_left_out(self, pnn: int) -> bool:
        """True if this node is at the main site, which serves without that remote node since its loss."""
        state = self._state
        is_lost = pnn in state.sites.remote and pnn not in state.linked
        is_member = pnn in state.sites.members - state.shut_out_nodes()
        return is_lost and not (is_member or state.is_recovering or state.own.is_remote)

    async def promote(self) -> str:
        """Make this node's site the main one. Returns an error, or ""."""
        state = self._state
        if not state.own.is_remote:
            return f"node {state.pnn} is at no remote site"
        if state.is_following and state.is_recovering:
            return (
                f"node {state.leader} leads the main site, and this node lacks its data; wait until it serves"
            )
        if state.is_recovering and all(node.is_connected for node in state.main_others()):
            # `ctdbctl` warns of lost transactions only if it misses a node of the main site.
            return "this node may lack data of the main site; wait until it serves, or shut that site down"
        site_nodes = tuple(node.pnn for node in state.nodes if node.is_remote and node.site == state.own.site)
        rule = QuorumRule(state.configured_rule.quorum, site_nodes)
        if not rule.is_met_by(state.connected()):
            return f"site '{state.own.site}' would need {rule}; start more of them"
        version = (state.quorum_config.version // PROMOTION_STEP + 1) * PROMOTION_STEP + site_nodes[
            0
        ] * _PER_NODE
        return await self._quorum_store.accept(QuorumConfig(version, rule))

    def reconcile(self) -> None:
        """Learn quorum configs from other nodes. Stop serving if nodes have joined or left the main site."""
        state = self._state
        if self._profile_changes != state.profile_changes:
            self._profile_changes = state.profile_changes
            self._adopt_newer_configs()
        moved, self._remote = self._remote ^ state.sites.remote, state.sites.remote
        state.sites.is_newly_promoted &= state.is_recovering
        if state.pnn in moved:
            state.sites.is_newly_promoted = not state.own.is_remote
            state.record_event("quorum", state.pnn, f"the main site is '{state.sites.main}' now")
            self._lease.suspend(codes.MAIN_SITE_CHANGED(site=state.sites.main))
        if moved & {state.pnn, *state.membership.may_serve}:
            state.request_recovery("nodes have moved to or from a remote site")

    def validate(self) -> None:
        """Assert that remote nodes neither vote nor lead, and that members are shut out only all together."""
        state, sites = self._state, self._state.sites
        assert sites.remote == {node.pnn for node in state.nodes if node.is_remote}, sites
        assert sites.members <= sites.remote, sites
        assert sites.members & state.shut_out_nodes() in (frozenset(), sites.members), sites
        assert not (state.own.is_remote and state.is_leader)
        assert state.policy.is_voter is not state.own.is_remote

    def _adopt_newer_configs(self) -> None:
        state = self._state
        for profile in list(state.profiles.values()):
            config = parse_quorum_config(profile.get("agreement"))
            if config is None or config.version <= state.quorum_config.version:
                continue
            if state.own.is_remote:
                self._quorum_store.adopt(config)
            elif config.version >= PROMOTION_STEP and state.sites.remote.issuperset(config.rule.members):
                self._demote(config)

    def _demote(self, promoted: QuorumConfig) -> None:
        """Another site was promoted. If it did not take part until now, the two sites have different data."""
        state = self._state
        self.is_outdated = state.sites.members.isdisjoint(promoted.rule.members)
        self._quorum_store.adopt(promoted)
        more = "; its databases replace those of this node" if self.is_outdated else ""
        state.log(LogLevel.WARNING, f"site '{state.sites.main}' was promoted to be the main site{more}")
