# SPDX-License-Identifier: GPL-3.0-or-later
"""Heartbeats that this node rejects, and nodes that do not sign theirs.

Each kind of rejection is logged once an hour for each sender. The counts are kept for metrics.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.inputs import HeartbeatSigningChanged, HeartbeatsRejected
from ctdbpy.core.state import State
from ctdbpy.wire.constants import UNKNOWN_PNN
from ctdbpy.wire.structures import Profile, Profiles

#: A continuing rejection is logged again after this time.
LOG_INTERVAL_S: Final = 3600.0
#: A few old heartbeats are just late. This many within a second mean that a host replays recorded ones.
REPLAY_THRESHOLD: Final = 20

_TEXTS: Final = {
    "unsigned": "are not signed, and 'link security' is 'require'; run 'ctdbctl cluster key push'",
    "foreign": "are signed with a key that this node does not have; run 'ctdbctl cluster key push'",
    "forged": "have a wrong signature: another host sends them, or a key file was changed by hand",
    "old": "are old ones, sent again: another host has recorded them, or the network is very slow",
    "strange": "are not meant for this node, or damaged",
}


class RejectedHeartbeats:
    """What is known about the senders of heartbeats."""

    def __init__(self, state: State) -> None:
        self._state = state
        #: Nodes whose last heartbeat was signed, or was not.
        self._signed: dict[int, bool] = {}
        #: By sender and reason: the guard's last count, and the sum over all guards of this daemon.
        self._counts: dict[tuple[int, str], tuple[int, int]] = {}
        #: By sender and reason: when it may be logged again.
        self._next_log_s: dict[tuple[int, str], float] = {}

    def on_signing_changed(self, event: HeartbeatSigningChanged) -> None:
        """A node signs its heartbeats from now on, or does not."""
        was_signed = self._signed.get(event.pnn)
        self._signed[event.pnn] = event.is_signed
        if event.is_signed != was_signed and not (event.is_signed and was_signed is None):
            how = "are signed from now on" if event.is_signed else "are not signed with a key of this node"
            self._state.log(LogLevel.NOTICE, f"heartbeats of node {event.pnn} {how}")

    def on_rejected(self, event: HeartbeatsRejected) -> None:
        """The guard reports a new count."""
        state = self._state
        if any(node.address == event.source for node in state.nodes):
            # A guard that has just started does not know all nodes yet.
            return
        pnn = event.source if isinstance(event.source, int) else UNKNOWN_PNN
        sender = (pnn, event.reason)
        before, total = self._counts.get(sender, (0, 0))
        # A guard that was started again counts from 0.
        increase = event.count - before if event.count >= before else event.count
        self._counts[sender] = (event.count, total + increase)
        if event.reason == "old" and increase < REPLAY_THRESHOLD:
            return
        if state.now_s < self._next_log_s.get(sender, 0.0):
            return
        self._next_log_s[sender] = state.now_s + LOG_INTERVAL_S
        if pnn == UNKNOWN_PNN:
            host = f"a host that is not a node ({event.source or 'unknown'})"
            text = f"{host} sends datagrams to the port for heartbeats"
        else:
            text = f"refused heartbeats from the address of node {pnn}: they {_TEXTS[event.reason]}"
        state.log(LogLevel.WARNING, text)

    def report(self) -> Profiles:
        """For each sender: whether its heartbeats are signed, and how many were rejected, by reason."""
        state = self._state
        fields: dict[int, dict[str, str]] = {}
        for node in state.others():
            if state.keys and node.pnn in self._signed and node.is_connected:
                fields[node.pnn] = {"signed": "yes" if self._signed[node.pnn] else "no"}
        for (pnn, reason), (_last, total) in self._counts.items():
            fields.setdefault(pnn, {})[reason] = str(total)
        return Profiles(tuple(Profile.of(pnn, **fields[pnn]) for pnn in sorted(fields)))
