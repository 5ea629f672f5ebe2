# SPDX-License-Identifier: GPL-3.0-or-later
"""This node's copy of the quorum configuration.

It comes from the leader and is kept on disk. So it binds this node also after a restart with other files,
alone or among others.

Source: docs/decisions/011.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.effects import LogLevel, StoreQuorumConfig
from ctdbpy.core.inputs import QuorumConfigStored
from ctdbpy.core.procedures import PendingRequests, Promise
from ctdbpy.core.quorum import QuorumConfig
from ctdbpy.core.state import State
from ctdbpy.wire.constants import RunState

#: After a failed write, the quorum config is written again after this time.
RETRY_S: Final = 10.0


class QuorumStore:
    """Accepts and persists new quorum configurations."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._writes: PendingRequests[str] = PendingRequests()
        #: When a failed write is repeated.
        self.deadline_s: float | None = None

    def rejection_reason(self, config: QuorumConfig) -> str:
        """Why this node must not accept the quorum config, "" if it may.

        It may accept a higher version, and the one that it has already.
        """
        own = self._state.quorum_config
        if config.version > own.version or config == own:
            return ""
        return f"it has quorum configuration {own.text!r} already, and {config.text!r} is not newer"

    async def accept(self, config: QuorumConfig) -> str:
        """Write the quorum config to disk, then apply it. Returns an error, or ""."""
        state = self._state
        if config == state.quorum_config or (reason := self.rejection_reason(config)):
            return "" if config == state.quorum_config else reason
        error = await self._store(config)
        if reason := self.rejection_reason(config):
            return reason
        if error and state.runstate is RunState.SHUTDOWN:
            # It would return with the old one, and could make a majority by that.
            return f"cannot write the quorum configuration: {error}"
        if error:
            # Apply it anyway, or the recovery would never end. The missing file matters only if this
            # node restarts before it is written.
            state.log(LogLevel.ERROR, f"cannot write the quorum configuration: {error}; trying again")
            self.deadline_s = state.now_s + RETRY_S
        if config != state.quorum_config:
            state.set_quorum_config(config)
            state.log(LogLevel.NOTICE, f"new quorum: to serve, nodes need {config}")
            state.record_event("quorum", state.pnn, f"to serve, nodes need {config}")
        return ""

    def adopt(self, config: QuorumConfig) -> None:
        """Apply a quorum config that is in force already, and write it to disk afterwards."""
        self._state.set_quorum_config(config)
        self.store_soon()

    def store_soon(self) -> None:
        """Write the quorum config in force, and `state.removal`."""
        if self._state.quorum_config.version:
            self.deadline_s = self._state.now_s

    def on_stored(self, event: QuorumConfigStored) -> None:
        """A quorum config was written to disk, or could not be."""
        self._writes.resolve(event.request_id, event.error)

    def wake(self, now_s: float) -> None:
        """Repeat a failed write."""
        if self.deadline_s is not None and now_s >= self.deadline_s:
            self.deadline_s = None
            self._store(self._state.quorum_config)

    def _store(self, config: QuorumConfig) -> Promise[str]:
        request_id, promise = self._writes.new()
        removal = self._state.removal
        text = f"{config.text}\n{removal.text}" if removal else config.text
        self._state.emit(StoreQuorumConfig(request_id, text))
        return promise
