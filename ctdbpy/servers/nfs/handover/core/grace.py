# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps this node's server in a grace period while one is needed.

NFS-Ganesha has no call that ends a grace period. So its own is short, and its timer is restarted again and
again.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.servers.nfs.handover.core.effects import BeginGrace, RenewGrace
from ctdbpy.servers.nfs.handover.core.state import NEVER, State

_RENEW_S: Final = 1.0
#: A grace period counts as over this long before its end, which leaves the time to block the ports.
MARGIN_S: Final = 1.5
#: A server has this long to begin one before its ports are blocked.
_BEGIN_S: Final = 2.0
#: If the reason may end soon, the node first waits this part of that time: it cannot end a grace period.
_DELAY_S: Final = 1.0
#: The ports stay blocked at most this long: that also stops clients without locks, perhaps on all nodes.
_BLOCK_S: Final = 60.0
#: NFS-Ganesha looks at its timer only every 10 s, and accepts reclaims until then.
_LIFT_S: Final = 11.0


class Grace:
    """reason: why one is needed, or "". is_delayed: it is missing, and is not begun yet."""

    def __init__(self, state: State) -> None:
        self._state = state
        self.reason = ""
        self.is_delayed = False
        self._needed_since_s = self._renewed_s = self._server_since_s = NEVER
        #: The end of the last call that may have restarted the server's timer.
        self._called_s = NEVER

    @property
    def is_running(self) -> bool:
        """Whether the server is certainly in a grace period."""
        return self._state.now_s < self._certain_until_s

    @property
    def has_expired(self) -> bool:
        """Whether the server's timer has run out, so that it may have granted locks."""
        return self._state.now_s >= self._certain_until_s + MARGIN_S

    @property
    def may_be_running(self) -> bool:
        """Whether the server may still accept the reclaims of all clients that it was told of."""
        state = self._state
        is_recent = state.now_s < self._called_s + state.traits.grace_s + _LIFT_S
        return state.traits.has_online_grace and is_recent

    @property
    def _certain_until_s(self) -> float:
        return self._renewed_s + max(self._state.traits.grace_s - MARGIN_S, 2 * _RENEW_S)

    @property
    def is_missing(self) -> bool:
        """Whether the server should be in a grace period, and may not be."""
        state = self._state
        is_given_up = state.now_s >= max(self._needed_since_s, self._renewed_s) + _BLOCK_S
        return bool(self.reason) and state.traits.has_online_grace and not (self.is_running or is_given_up)

    @property
    def must_block(self) -> bool:
        """Whether clients have to be kept from the server instead, because it starts or does not obey."""
        state = self._state
        is_late = state.now_s >= self._needed_since_s + _BEGIN_S
        return self.is_missing and (
            is_late or not state.server or self._server_since_s > self._needed_since_s
        )

    def on_server_changed(self) -> None:
        self._renewed_s = self._called_s = NEVER
        self._server_since_s = self._state.now_s

    def on_called(self) -> None:
        """A call has ended that restarts the server's timer. One that has failed may have done so, too."""
        self._called_s = self._state.now_s

    def on_renewed(self, began_s: float) -> None:
        """A call that began at this time has succeeded."""
        if began_s >= self._server_since_s:
            self._renewed_s = began_s

    def reconcile(self, reason: str, *, may_end_soon: bool) -> None:
        """Begin or renew the grace period if there is a reason.

        may_end_soon: it is needed only for clients of a lost remote node, whose records may be deleted now.
        """
        state = self._state
        if reason and not self.reason:
            self._needed_since_s = state.now_s
        self.reason = reason
        self.is_delayed = may_end_soon and self.is_missing and state.now_s < self._needed_since_s + _DELAY_S
        if self.is_delayed or not (reason and state.server and state.traits.has_online_grace):
            return
        if self.is_running:
            if state.now_s >= self._renewed_s + _RENEW_S:
                state.start(RenewGrace())
        elif "grace" not in state.running:
            is_retry = "grace" in state.errors
            if state.start(BeginGrace(state.records.v4_clients)) and not is_retry:
                state.log(f"a grace period begins: {reason}")
