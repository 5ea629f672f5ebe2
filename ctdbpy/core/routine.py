# SPDX-License-Identifier: GPL-3.0-or-later
"""Routine steps of a recovery: those that only take one database a step further.

A recovery has some forty of them for each database. Showing all components the facts after each would take
most of its time. So with many databases, the node does that once for a row of routine steps: before the next
other input, or after `SETTLE_WITHIN_S`.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.effects import Effect, Listen, Log, LogLevel, ReplyToNode, SendControl, StartJob, Unlisten
from ctdbpy.core.inputs import Input, JobAnswered, NodeControlArrived, ReplyArrived
from ctdbpy.core.state import State
from ctdbpy.wire.controls import Control

SETTLE_WITHIN_S: Final = 0.02
MANY_DATABASES: Final = 32

_CONTROLS: Final = frozenset(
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
    if len(state.databases) < MANY_DATABASES or not state.is_recovering:
        return False
    if isinstance(happened, NodeControlArrived):
        if happened.control.opcode not in _CONTROLS:
            return False
    elif not isinstance(happened, (JobAnswered, ReplyArrived)):
        return False
    return all(map(_is_routine_effect, state.effects))


def _is_routine_effect(effect: Effect) -> bool:
    if isinstance(effect, SendControl):
        return effect.opcode in _CONTROLS
    if isinstance(effect, Log):
        return effect.level in (LogLevel.INFO, LogLevel.DEBUG)
    return isinstance(effect, (StartJob, ReplyToNode, Listen, Unlisten))
