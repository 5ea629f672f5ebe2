# SPDX-License-Identifier: GPL-3.0-or-later
"""Routine steps: those that only take the rebuild of one database, or one commit, a step further.

A recovery has some forty of them for each database, and so has each open of a persistent handle. Showing all
components the facts after each would take most of the time. So with many databases, and while handles change,
the node does that once for a row of routine steps: before the next other input, or after `SETTLE_WITHIN_S`.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.effects import (
    Effect,
    Listen,
    Log,
    LogLevel,
    ReplyToClient,
    ReplyToNode,
    SendControl,
    StartJob,
    Unlisten,
)
from ctdbpy.core.inputs import ClientControlArrived, Input, JobAnswered, NodeControlArrived, ReplyArrived
from ctdbpy.core.state import State
from ctdbpy.wire.controls import Control

SETTLE_WITHIN_S: Final = 0.02
MANY_DATABASES: Final = 32

_OF_COMMITS: Final = frozenset({Control.TRANS3_COMMIT, Control.UPDATE_RECORD})
_OF_REBUILDS: Final = frozenset(
    {
        Control.DB_FREEZE,
        Control.GET_COPY,
        Control.SET_HISTORY,
        Control.DB_PULL,
        Control.DB_TRANSACTION_START,
        Control.WIPE_DATABASE,
        Control.DB_PUSH_START,
        Control.DB_PUSH_CONFIRM,
        Control.DB_TRANSACTION_COMMIT,
        Control.KEEP_EMPTY,
        Control.DB_THAW,
    }
)


def is_routine(state: State, happened: Input) -> bool:
    """True if this input is routine, and so are the effects that it has had up to now."""
    if state.is_recovering:
        is_busy, controls = len(state.databases) >= MANY_DATABASES, _OF_REBUILDS
    else:
        is_busy, controls = state.now_s < state.handles_changed_s + SETTLE_WITHIN_S, _OF_COMMITS
    if not is_busy:
        return False
    if isinstance(happened, (NodeControlArrived, ClientControlArrived)):
        if happened.control.opcode not in controls:
            return False
    elif not isinstance(happened, (JobAnswered, ReplyArrived)):
        return False
    return all(_is_routine_effect(effect, controls) for effect in state.effects)


def _is_routine_effect(effect: Effect, controls: frozenset[Control]) -> bool:
    if isinstance(effect, SendControl):
        return effect.opcode in controls
    if isinstance(effect, Log):
        return effect.level in (LogLevel.INFO, LogLevel.DEBUG)
    return isinstance(effect, (StartJob, ReplyToNode, ReplyToClient, Listen, Unlisten))
