# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs notify.sh with node-up and node-down when the membership changes.

A lost node is down only when a recovery without it has ended: before that, it was fenced if there are fence
devices, and its leases have expired. So another cluster manager may act on this at once.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.effects import RunNotifyScript
from ctdbpy.core.state import State
from ctdbpy.wire.constants import NodeFlag, flag_names

UP: Final = "node-up"
DOWN: Final = "node-down"


class MembershipNotifier:
    """Compares the nodes that took part in the last recovery with those before."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._known: set[int] = set()
        self._remote: set[int] = set()

    def reconcile(self) -> None:
        """Report what the last recovery has changed."""
        state = self._state
        if state.sites.remote and not state.is_recovering:
            self._reconcile_remote()
        current = state.membership.admitted
        if current is self._known or state.is_recovering:
            return
        before, self._known = self._known, current
        for pnn in sorted((before ^ current) - {state.pnn}):
            self._notify(pnn, is_up=pnn in current)

    def _reconcile_remote(self) -> None:
        """Remote nodes are out for a moment after each recovery. Only inactive ones count as down."""
        state = self._state
        before = self._remote
        self._remote = before.intersection(state.active()) | state.sites.members
        for pnn in sorted((before ^ self._remote) - {state.pnn}):
            self._notify(pnn, is_up=pnn in self._remote)

    def _notify(self, pnn: int, *, is_up: bool) -> None:
        state = self._state
        node = state.peer(pnn)
        if node is None:
            return  # The nodes file has become shorter.
        reason = "" if is_up else self._reason(pnn)
        environment = (
            ("CTDB_NODE", str(pnn)),
            ("CTDB_NODE_NAME", node.name),
            ("CTDB_NODE_ADDRESS", node.address),
            ("CTDB_NODE_STATE", flag_names(node.flags)),
            ("CTDB_REASON", reason),
        )
        state.emit(RunNotifyScript(UP if is_up else DOWN, environment))
        # Every node notes it, because `ctdbctl events` shows the history of one node.
        text = "the cluster goes on with it" if is_up else f"the cluster goes on without it: {reason}"
        state.record_event("up" if is_up else "down", pnn, text)

    def _reason(self, pnn: int) -> str:
        """Why the node has the first of its flags."""
        reasons = self._state.history.flag_reasons(pnn)
        flags = self._state.nodes[pnn].flags
        return next(
            (reasons[flag].text for flag in NodeFlag if flag & flags and flag in reasons), "it is gone"
        )
