# SPDX-License-Identifier: GPL-3.0-or-later
"""Commit-confirm: the node rolls a configuration change back unless it is confirmed in time.

The node needs neither the command that made the change nor another node for this: a bad change may have cut
it off from both. `admin.configuration.rollback` decides whether a change is confirmed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from ctdbpy.core.configuration.drift import Configuration
from ctdbpy.core.effects import LogLevel, SetLogLevel
from ctdbpy.core.inputs import PublicAddress
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import State
from ctdbpy.wire.extensions import TRIAL_S_MAX, TrialRequest, TrialStep
from ctdbpy.wire.tunables import Tunables

_TROUBLE: Final = "rollback"


@dataclass(frozen=True, slots=True)
class _Trial:
    """An unconfirmed change, and the settings to restore on rollback."""

    trial_id: int
    tunables: Tunables
    log_level: int
    addresses: tuple[PublicAddress, ...]


class Trials:
    """This node's unconfirmed change. There is at most one at a time.

    reload_nodes: Uses the nodes in the files. use_addresses: Uses these public addresses. Both return an
    error, or "".
    """

    def __init__(
        self,
        state: State,
        runner: Runner,
        configuration: Configuration,
        reload_nodes: Callable[[], Awaitable[str]],
        use_addresses: Callable[[tuple[PublicAddress, ...]], str],
    ) -> None:
        self._state = state
        self._runner = runner
        self._configuration = configuration
        self._reload_nodes = reload_nodes
        self._use_addresses = use_addresses
        self._trial: _Trial | None = None
        #: When the change is rolled back. None if there is none, or it is being finished.
        self.deadline_s: float | None = None
        #: The id of the last change that was rolled back, and the error of that rollback.
        self._rolled_back = (0, "")

    async def take(self, wanted: TrialRequest, addresses: tuple[PublicAddress, ...]) -> str:
        """Begin, extend, confirm or roll back a change. Returns an error, or "".

        addresses: The public addresses that this node knows now.
        """
        state, trial = self._state, self._trial
        if wanted.trial_id == self._rolled_back[0] and wanted.step == TrialStep.ROLL_BACK:
            # The administrator learns of it from the command.
            state.trouble(_TROUBLE, self._rolled_back[1])
            return self._rolled_back[1]
        if trial is None and wanted.step == TrialStep.BEGIN:
            self._trial = _Trial(wanted.trial_id, state.given_tunables, state.log_level, addresses)
            self.deadline_s = state.now_s + min(wanted.limit_s, TRIAL_S_MAX)
            return (await self._configuration.step_files(TrialStep.BEGIN))[0]
        if trial is None:
            return "the change was not confirmed in time, and is rolled back"
        if self.deadline_s is None:
            return "a change is being confirmed or rolled back"
        if wanted.trial_id != trial.trial_id:
            return f"another change awaits confirmation, for up to {self.deadline_s - state.now_s:.0f} s more"
        match wanted.step:
            case TrialStep.BEGIN | TrialStep.EXTEND:
                self.deadline_s = state.now_s + min(wanted.limit_s, TRIAL_S_MAX)
                return ""
            case TrialStep.CONFIRM:
                self.deadline_s = None
                error, _is_replaced = await self._configuration.step_files(TrialStep.CONFIRM)
                self._trial = None
                state.trouble(_TROUBLE, "")
                return error
            case TrialStep.ROLL_BACK:
                self.deadline_s = None
                return await self._roll_back(trial, is_asked=True)
            case _:
                return f"there is no step {wanted.step} of a trial"

    def wake(self, now_s: float) -> None:
        """Roll back a change that was not confirmed in time."""
        if self._trial is not None and self.deadline_s is not None and now_s >= self.deadline_s:
            self.deadline_s = None
            self._runner.spawn("roll back", self._roll_back(self._trial, is_asked=False))

    async def _roll_back(self, trial: _Trial, *, is_asked: bool) -> str:
        state = self._state
        why = "the command asked for it" if is_asked else "it was not confirmed in time"
        text = f"the last change of the configuration was rolled back: {why}"
        state.log(LogLevel.WARNING, text)
        # Tunables first: they do not wait for a disk.
        state.set_tunables(trial.tunables)
        state.log_level = trial.log_level
        state.emit(SetLogLevel(trial.log_level))
        error, is_replaced = await self._configuration.step_files(TrialStep.ROLL_BACK)
        # A file that was not restored may have edits that were never applied.
        errors = (
            error,
            await self._reload_nodes() if is_replaced else "",
            self._use_addresses(trial.addresses),
        )
        if error := "; ".join(filter(None, errors)):
            error = f"the last change of the configuration was rolled back only in part: {error}"
            state.log(LogLevel.ERROR, error)
        state.trouble(_TROUBLE, error or ("" if is_asked else text))
        self._trial, self._rolled_back = None, (trial.trial_id, error)
        return error
