# SPDX-License-Identifier: GPL-3.0-or-later
"""The leader changes the quorum configuration on all nodes, as in Raft's joint consensus.

The change is made during a recovery, when no node serves, and in two steps. First all nodes have to meet the
old rule and the new one, then only the new one. If the leader dies or a link breaks in between, each side of
the cluster either includes a node that knows of the change, or is too small by the old rule.

Source: docs/decisions/011.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.membership.departures import rule_for_the_rest
from ctdbpy.core.membership.election.cluster_lock import ClusterLock
from ctdbpy.core.quorum import QUORUM_CONFIGS, Quorum, QuorumConfig, QuorumRule, parse_quorum_config
from ctdbpy.core.recovery.control_round import ControlRound, RecoveryError
from ctdbpy.core.state import State
from ctdbpy.wire.codecs import Str0
from ctdbpy.wire.controls import Control

#: If a change is blocked for this long, the node raises a warning.
WARN_AFTER_S: Final = 10.0


class JointQuorum:
    """Decides on changes of the configuration, and sends them to all nodes."""

    def __init__(self, state: State, lock: ClusterLock) -> None:
        self._state = state
        self._lock = lock
        #: Since when something has prevented a change of the configuration.
        self._blocked_since_s: float | None = None

    def recovery_reason(self) -> str:
        """Why a recovery has to change or distribute the configuration, "" if none has to."""
        newest = self._newest()
        if newest != self._state.quorum_config or self._nodes_without(newest):
            return "not all nodes have the current quorum configuration"
        next_config = self._next_config(self._state.active())
        self._update_warning()
        return f"the quorum changes to {next_config}" if next_config else ""

    @property
    def is_awaited(self) -> bool:
        """True if a node that shuts down waits for a change, and this leader has the lock for it."""
        rule = rule_for_the_rest(self._state) if self._state.leaving else None
        return rule is not None and (rule.quorum is not Quorum.LOCK or self._lock.is_held)

    def reset(self) -> None:
        """Drop what this node was waiting for, because it no longer leads."""
        if self._state.quorum_change_blocker or self._blocked_since_s is not None:
            self._state.quorum_change_blocker = ""
            self._update_warning()

    def _update_warning(self) -> None:
        """Report what the change waits for. Not at once: nodes may still load their new files one by one."""
        state, blocker = self._state, self._state.quorum_change_blocker
        if not blocker:
            self._blocked_since_s = None
            state.set_warning("quorum", None)
        elif self._blocked_since_s is None:
            self._blocked_since_s = state.now_s
        elif state.now_s - self._blocked_since_s >= WARN_AFTER_S:
            state.set_warning(
                "quorum", codes.QUORUM_CHANGE_WAITS(quorum=state.quorum_config, blocker=blocker)
            )

    async def adopt(self, controls: ControlRound) -> None:
        """When a recovery begins: have all nodes follow the newest configuration that one of them knows.

        Raises RecoveryError.
        """
        before = self._state.quorum_config
        await self._distribute(controls, self._newest())
        self._check_majority(before)

    async def change(self, controls: ControlRound, members: Collection[int]) -> None:
        """Before a recovery ends: switch to the quorum in the configuration files, if possible.

        New nodes may vote from now on, because all members have the same records. Raises RecoveryError.
        """
        before = self._state.quorum_config
        while next_config := self._next_config(members):
            await self._distribute(controls, next_config)
        self._check_majority(before)

    def _check_majority(self, before: QuorumConfig) -> None:
        if self._state.quorum_config != before and not self._state.has_majority:
            # The guard does not know the new configuration yet, so it has not reported the missing majority.
            raise RecoveryError(f"too few nodes are connected: they need {self._state.quorum_config}")

    async def _distribute(self, controls: ControlRound, config: QuorumConfig) -> None:
        """Have every node that can store a quorum configuration store this one."""
        state = self._state
        nodes = self._nodes_without(config)
        await controls.call_all(nodes, Control.AGREE, Str0.pack(config.text))
        for pnn in state.profiles.keys() & nodes:
            # The node reports this itself, but only a moment later. It has no profile if it is lost by now.
            state.profiles[pnn] = state.profiles[pnn].changed(agreement=config.text)

    # -- facts --------------------------------------------------------------------------------------

    def _capable_nodes(self) -> list[int]:
        """Nodes that support AGREE, this one included. Remote nodes are only informed."""
        state = self._state
        return [
            pnn
            for pnn in state.connected()
            if pnn not in state.sites.remote and state.has_feature(pnn, QUORUM_CONFIGS)
        ]

    def _newest(self) -> QuorumConfig:
        """The newest configuration that a connected node knows.

        No newer one exists if enough nodes are connected for the old rule.
        """
        texts = (self._state.profiles[pnn].get("agreement") for pnn in self._capable_nodes())
        known = [self._state.quorum_config, *filter(None, map(parse_quorum_config, texts))]
        # Of two with one number, one that needs the lock wins: a node may serve by its second step already.
        newest = max(known, key=lambda each: (each.version, each.quorum is Quorum.LOCK))
        if newest.version and any(each.version == newest.version and each != newest for each in known):
            # A new node has led while the old ones were off. No node accepts another configuration with the
            # same number, so one of the two gets the next.
            return replace(newest, version=newest.version + 1)
        return newest

    def _nodes_without(self, config: QuorumConfig) -> list[int]:
        if not config.version:
            return []
        profiles = self._state.profiles
        return [pnn for pnn in self._capable_nodes() if profiles[pnn].get("agreement") != config.text]

    def _next_config(self, members: Collection[int]) -> QuorumConfig | None:
        """The next step towards the configured quorum. None if there is none, or something prevents it."""
        state = self._state
        current, configured = state.quorum_config, state.configured_rule
        wanted = self._wanted_rule()
        if current.next_rule is None and current.version and current.rule == wanted:
            state.quorum_change_blocker = self._describe_mismatch(configured)
            return None
        state.quorum_change_blocker = self._why_blocked(current, members)
        if state.quorum_change_blocker:
            return None
        if not current.version:
            return QuorumConfig(state.first_quorum_version, configured)
        if current.next_rule is not None:
            return QuorumConfig(current.version + 1, current.next_rule)
        return QuorumConfig(current.version + 1, current.rule, wanted)

    def _wanted_rule(self) -> QuorumRule:
        return rule_for_the_rest(self._state) or self._rule_of_survivor() or self._state.configured_rule

    def _rule_of_survivor(self) -> QuorumRule | None:
        """This node alone, if the files replace the other one of two nodes with an arbiter.

        The arbiter's vote counts for no other change, so the new node gets its vote in a second one.
        """
        state = self._state
        current, configured = state.quorum_config.rule, state.configured_rule
        is_replaced = current.voters & configured.voters == {state.pnn} and len(configured.members) > 1
        return QuorumRule(Quorum.MAJORITY, (state.pnn,)) if current.arbiter and is_replaced else None

    def _why_blocked(self, current: QuorumConfig, members: Collection[int]) -> str:
        """What prevents the next step, "" if nothing does."""
        state = self._state
        incoming, connected = current.next_rule or self._wanted_rule(), state.connected()
        legacy = [
            pnn for pnn in connected if pnn not in self._capable_nodes() and pnn not in state.sites.remote
        ]
        if legacy:
            return (
                f"node {_format_pnns(legacy)} runs a release that cannot take part in the change; upgrade it"
            )
        if not current.version:
            return ""
        if current.next_rule is None and (reason := self._describe_mismatch(state.configured_rule)):
            return reason
        # Deleted nodes are not waited for: by deleting them, an administrator confirms that they are off.
        staying = {*incoming.members} & {*state.configured_rule.members}
        absent = [pnn for pnn in current.rule.members if pnn in staying and pnn not in connected]
        if absent and not self._may_do_without_absent(current, incoming):
            return (
                f"node {_format_pnns(absent)} has to agree and cannot be reached; "
                "start it, or delete it if it is gone for good"
            )
        if current.arbiter and len(incoming.members) > 1 and not current.rule.is_met_by(connected):
            return "this node has its majority only with the arbiter; start the other one"
        if not incoming.is_met_by(connected):
            return f"{incoming} has to be connected; start more of them"
        if not incoming.is_met_by(members):
            # Stopped and banned nodes may lack commits. Alone, they could be a majority by the new rule.
            return f"{incoming} has to be active; resume or unban more of them"
        if incoming.quorum is Quorum.LOCK and not self._lock.is_held:
            return "the leader does not hold the cluster lock"
        return ""

    def _may_do_without_absent(self, current: QuorumConfig, incoming: QuorumRule) -> bool:
        """True if the same nodes change from a majority to the lock, and a majority has the last step.

        The absent nodes then have no majority without a node that tells them of the change.
        """
        if (current.rule.quorum, incoming.quorum) != (Quorum.MAJORITY, Quorum.LOCK) or current.rule.arbiter:
            return False
        informed = set(self._capable_nodes()).difference(self._nodes_without(current))
        return incoming.members == current.rule.members and current.rule.is_met_by(informed)

    def _describe_mismatch(self, configured: QuorumRule) -> str:
        """Which nodes are configured with another quorum, "" if none is."""
        profiles = self._state.profiles
        others = [pnn for pnn in self._capable_nodes() if profiles[pnn].get("wanted") != configured.text]
        if not others:
            return ""
        return (
            f"node {_format_pnns(others)} has another nodes file or quorum setting; "
            "make both the same on all nodes, then run 'ctdbctl node reload'"
        )


def _format_pnns(pnns: list[int]) -> str:
    return ", ".join(map(str, pnns))
