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

from ctdbpy.core.membership.election.cluster_lock import ClusterLock
from ctdbpy.core.quorum import AGREES, Agreement, Quorum, Rule, parse_agreement
from ctdbpy.core.recovery.control_round import ControlRound, Failed
from ctdbpy.core.state import State
from ctdbpy.wire.codecs import Str0
from ctdbpy.wire.controls import Control

#: If a change is blocked for this long, the node raises a warning.
TROUBLE_S: Final = 10.0


class Agreeing:
    """Decides on changes of the configuration, and sends them to all nodes."""

    def __init__(self, state: State, lock: ClusterLock) -> None:
        self._state = state
        self._lock = lock
        #: Since when something has prevented a change of the configuration.
        self._waits_since_s: float | None = None

    def reason(self) -> str:
        """Why a recovery has to change or distribute the configuration, "" if none has to."""
        newest = self._newest()
        if newest != self._state.agreement or self._lacking(newest):
            return "not all nodes have the current quorum configuration"
        following = self._following(self._state.active())
        self._tell_trouble()
        return f"the quorum changes to {following}" if following else ""

    def forget(self) -> None:
        """Drop what this node was waiting for, because it no longer leads."""
        if self._state.agreement_waits or self._waits_since_s is not None:
            self._state.agreement_waits = ""
            self._tell_trouble()

    def _tell_trouble(self) -> None:
        """Report what the change waits for. Not at once: nodes may still load their new files one by one."""
        state, waits = self._state, self._state.agreement_waits
        if not waits:
            self._waits_since_s = None
            state.trouble("quorum", "")
        elif self._waits_since_s is None:
            self._waits_since_s = state.now_s
        elif state.now_s - self._waits_since_s >= TROUBLE_S:
            state.trouble("quorum", f"what nodes need to serve stays {state.agreement}: {waits}")

    async def adopt(self, asking: ControlRound) -> None:
        """When a recovery begins: have all nodes follow the newest configuration that one of them knows.

        Raises RecoveryError.
        """
        before = self._state.agreement
        await self._tell(asking, self._newest())
        self._look(before)

    async def change(self, asking: ControlRound, members: Collection[int]) -> None:
        """Before a recovery ends: switch to the quorum in the configuration files, if possible.

        New nodes may vote from now on, because all members have the same records. Raises RecoveryError.
        """
        before = self._state.agreement
        while following := self._following(members):
            await self._tell(asking, following)
        self._look(before)

    def _look(self, before: Agreement) -> None:
        if self._state.agreement != before and not self._state.has_majority:
            # The guard does not know the new configuration yet, so it has not reported the missing majority.
            raise Failed(f"too few nodes are connected: they need {self._state.agreement}")

    async def _tell(self, asking: ControlRound, agreement: Agreement) -> None:
        """Have every node that can store a quorum configuration store this one."""
        state = self._state
        nodes = self._lacking(agreement)
        await asking.all(nodes, Control.AGREE, Str0.pack(agreement.text))
        for pnn in state.profiles.keys() & nodes:
            # The node reports this itself, but only a moment later. It has no profile if it is lost by now.
            state.profiles[pnn] = state.profiles[pnn].changed(agreement=agreement.text)

    # -- facts --------------------------------------------------------------------------------------

    def _ours(self) -> list[int]:
        """Nodes that support AGREE, this one included. Remote nodes are only informed."""
        state = self._state
        return [
            pnn
            for pnn in state.connected()
            if pnn not in state.sites.remote
            and (profile := state.profiles.get(pnn)) is not None
            and AGREES in profile.features
        ]

    def _newest(self) -> Agreement:
        """The newest configuration that a connected node knows.

        No newer one exists if enough nodes are connected for the old rule.
        """
        texts = (self._state.profiles[pnn].get("agreement") for pnn in self._ours())
        known = [self._state.agreement, *filter(None, map(parse_agreement, texts))]
        newest = max(known, key=lambda each: each.number)
        if newest.number and any(each.number == newest.number and each != newest for each in known):
            # A new node has led while the old ones were off. No node accepts another configuration with the
            # same number, so one of the two gets the next.
            return replace(newest, number=newest.number + 1)
        return newest

    def _lacking(self, agreement: Agreement) -> list[int]:
        if not agreement.number:
            return []
        profiles = self._state.profiles
        return [pnn for pnn in self._ours() if profiles[pnn].get("agreement") != agreement.text]

    def _following(self, members: Collection[int]) -> Agreement | None:
        """The next step towards the configured quorum. None if there is none, or something prevents it."""
        state = self._state
        own, wanted = state.agreement, state.wanted
        if own.coming is None and own.number and own.rule == wanted:
            state.agreement_waits = self._others_differ(wanted)
            return None
        state.agreement_waits = self._obstacle(own, members)
        if state.agreement_waits:
            return None
        if not own.number:
            return Agreement(1, wanted)
        if own.coming is not None:
            return Agreement(own.number + 1, own.coming)
        return Agreement(own.number + 1, own.rule, wanted)

    def _obstacle(self, own: Agreement, members: Collection[int]) -> str:
        """What prevents the next step, "" if nothing does."""
        state = self._state
        coming, connected = own.coming or state.wanted, state.connected()
        old = [pnn for pnn in connected if pnn not in self._ours() and pnn not in state.sites.remote]
        if old:
            return f"node {_names(old)} runs a release that cannot take part in the change; upgrade it"
        if not own.number:
            return ""
        if own.coming is None and (reason := self._others_differ(coming)):
            return reason
        # Deleted nodes are not waited for: by deleting them, an administrator confirms that they are off.
        staying = {*coming.members} & {*state.wanted.members}
        absent = [pnn for pnn in own.rule.members if pnn in staying and pnn not in connected]
        if absent:
            return (
                f"node {_names(absent)} has to agree and cannot be reached; start it, or delete it if it is "
                "gone for good"
            )
        if not coming.is_met_by(connected):
            return f"{coming} has to be connected; start more of them"
        if not coming.is_met_by(members):
            # Stopped and banned nodes may lack commits. Alone, they could be a majority by the new rule.
            return f"{coming} has to be active; resume or unban more of them"
        if coming.quorum is Quorum.LOCK and not self._lock.is_held:
            return "the leader does not hold the cluster lock"
        return ""

    def _others_differ(self, wanted: Rule) -> str:
        """Which nodes are configured with another quorum, "" if none is."""
        profiles = self._state.profiles
        others = [pnn for pnn in self._ours() if profiles[pnn].get("wanted") != wanted.text]
        if not others:
            return ""
        return (
            f"node {_names(others)} has another nodes file or quorum setting; make both the same on all "
            "nodes, then run 'ctdbctl node reload'"
        )


def _names(pnns: list[int]) -> str:
    return ", ".join(map(str, pnns))
