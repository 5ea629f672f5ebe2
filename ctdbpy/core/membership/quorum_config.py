# SPDX-License-Identifier: GPL-3.0-or-later
"""This node's copy of the quorum configuration.

It comes from the leader and is kept on disk. So it binds this node also after a restart with other files,
alone or among others.

Source: docs/decisions/011.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.effects import KeepAgreement, LogLevel
from ctdbpy.core.inputs import AgreementKept
from ctdbpy.core.procedures import Pending, Promise
from ctdbpy.core.quorum import Agreement
from ctdbpy.core.state import State

#: After a failed write, the quorum config is written again after this time.
AGAIN_S: Final = 10.0


class Agreements:
    """Accepts and persists new quorum configurations."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._writes: Pending[str] = Pending()
        self._again_s: float | None = None

    def refusal(self, agreement: Agreement) -> str:
        """Why this node must not accept the quorum config, "" if it may.

        It may accept a higher version, and the one that it has already.
        """
        own = self._state.agreement
        if agreement.number > own.number or agreement == own:
            return ""
        return f"it has quorum configuration {own.text!r} already, and {agreement.text!r} is not newer"

    async def take(self, agreement: Agreement) -> str:
        """Write the quorum config to disk, then apply it. Returns an error, or ""."""
        state = self._state
        if agreement == state.agreement or (reason := self.refusal(agreement)):
            return "" if agreement == state.agreement else reason
        error = await self._keep(agreement)
        if reason := self.refusal(agreement):
            return reason
        if error:
            # Apply it anyway, or the recovery would never end. The missing file matters only if this
            # node restarts before it is written.
            state.log(LogLevel.ERROR, f"cannot write the quorum configuration: {error}; trying again")
            self._again_s = state.now_s + AGAIN_S
        if agreement != state.agreement:
            state.agree(agreement)
            state.log(LogLevel.NOTICE, f"new quorum: to serve, nodes need {agreement}")
            state.note("quorum", state.pnn, f"to serve, nodes need {agreement}")
        return ""

    def follow(self, agreement: Agreement) -> None:
        """Apply a quorum config that is in force already, and write it to disk afterwards."""
        self._state.agree(agreement)
        self._again_s = self._state.now_s

    def kept(self, kept: AgreementKept) -> None:
        """A quorum config was written to disk, or could not be."""
        self._writes.resolve(kept.keep_id, kept.error)

    @property
    def deadline_s(self) -> float | None:
        """When a failed write is repeated."""
        return self._again_s

    def wake(self, now_s: float) -> None:
        """Repeat a failed write."""
        if self._again_s is not None and now_s >= self._again_s:
            self._again_s = None
            self._keep(self._state.agreement).when_done(lambda: None)

    def _keep(self, agreement: Agreement) -> Promise[str]:
        keep_id, promise = self._writes.new()
        self._state.emit(KeepAgreement(keep_id, agreement.text))
        return promise
