# SPDX-License-Identifier: GPL-3.0-or-later
"""Commit-confirm: the node rolls a configuration change back unless it is confirmed in time.

The node needs neither the command that made the change nor another node for this: a bad change may have cut
it off from both. `admin.configuration.rollback` decides whether a change is confirmed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.configuration.drift import ConfigurationDrift
from ctdbpy.core.effects import LogLevel, SetLogLevel
from ctdbpy.core.inputs import PublicAddressEntry
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import State
from ctdbpy.wire.extensions import TRIAL_S_MAX, TrialRequest, TrialStep
from ctdbpy.wire.tunables import Tunables

_WARNING_KEY: Final = "rollback"


@dataclass(frozen=True, slots=True)
class _UnconfirmedChange:
    """An unconfirmed change, and the settings to restore on rollback."""

    trial_id: int
    tunables: Tunables
    log_level: int
    addresses: tuple[PublicAddressEntry, ...]


@dataclass(eq=False, repr=False)
class CommitConfirm:
    """This node's unconfirmed change. There is at most one at a time.

    reload_nodes: Uses the nodes in the files. use_addresses: Uses these public addresses. Both return an
    error, or "".
    """

    _state: State
    _runner: Runner
    _configuration: ConfigurationDrift
    _reload_nodes: Callable[[], Awaitable[str]]
    _use_addresses: Callable[[tuple[PublicAddressEntry, ...]], str]

    def __post_init__(self) -> None:
        self._change: _UnconfirmedChange | None = None
        #: When the change is rolled back. None if there is none, or it is being finished.
        self.deadline_s: float | None = None
        #: The id of the last change that was rolled back, and the error of that rollback.
        self._rolled_back = (0, "")

    async def handle_request(self, request: TrialRequest, addresses: tuple[PublicAddressEntry, ...]) -> str:
        """Begin, extend, confirm or roll back a change. Returns an error, or "".

        addresses: The public addresses that this node knows now.
        """
        state, change = self._state, self._change
        if request.trial_id == self._rolled_back[0] and request.step == TrialStep.ROLL_BACK:
            # The administrator learns of it from the command.
            self._report(self._rolled_back[1])
            return self._rolled_back[1]
        if change is None and request.step == TrialStep.BEGIN:
            self._change = _UnconfirmedChange(
                request.trial_id, state.configured_tunables, state.log_level, addresses
            )
            self.deadline_s = state.now_s + min(request.limit_s, TRIAL_S_MAX)
            return (await self._configuration.apply_step(TrialStep.BEGIN))[0]
        if change is None:
            return "the change was not confirmed in time, and is rolled back"
        if self.deadline_s is None:
            return "a change is being confirmed or rolled back"
        if request.trial_id != change.trial_id:
            return f"another change awaits confirmation, for up to {self.deadline_s - state.now_s:.0f} s more"
        match request.step:
            case TrialStep.BEGIN | TrialStep.EXTEND:
                self.deadline_s = state.now_s + min(request.limit_s, TRIAL_S_MAX)
                return ""
            case TrialStep.CONFIRM:
                self.deadline_s = None
                error, _is_replaced = await self._configuration.apply_step(TrialStep.CONFIRM)
                self._change = None
                self._report("")
                return error
            case TrialStep.ROLL_BACK:
                self.deadline_s = None
                return await self._roll_back(change, is_requested=True)
            case _:
                return f"there is no step {request.step} of a trial"

    def wake(self, now_s: float) -> None:
        """Roll back a change that was not confirmed in time."""
        if self._change is not None and self.deadline_s is not None and now_s >= self.deadline_s:
            self.deadline_s = None
            self._runner.spawn("roll back", self._roll_back(self._change, is_requested=False))

    def _report(self, what: str) -> None:
        self._state.set_warning(_WARNING_KEY, codes.CONFIGURATION_ROLLED_BACK(what=what) if what else None)

    async def _roll_back(self, change: _UnconfirmedChange, *, is_requested: bool) -> str:
        state = self._state
        why = "the command asked for it" if is_requested else "it was not confirmed in time"
        text = f"the last change of the configuration was rolled back: {why}"
        state.log(LogLevel.WARNING, text)
        # Tunables first: they do not wait for a disk.
        state.set_tunables(change.tunables)
        state.log_level = change.log_level
        state.emit(SetLogLevel(change.log_level))
        error, is_replaced = await self._configuration.apply_step(TrialStep.ROLL_BACK)
        # A file that was not restored may have edits that were never applied.
        errors = (
            error,
            await self._reload_nodes() if is_replaced else "",
            self._use_addresses(change.addresses),
        )
        if error := "; ".join(filter(None, errors)):
            error = f"the last change of the configuration was rolled back only in part: {error}"
            state.log(LogLevel.ERROR, error)
        self._report(error or ("" if is_requested else text))
        self._change, self._rolled_back = None, (change.trial_id, error)
        return error
