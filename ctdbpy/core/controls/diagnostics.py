# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls for diagnosis: log level, statistics, memory."""

from __future__ import annotations

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler, of_database
from ctdbpy.core.effects import SetLogLevel
from ctdbpy.core.messaging.requests import OK, Reply, Request
from ctdbpy.core.state import Database
from ctdbpy.wire.codecs import I32
from ctdbpy.wire.controls import Control


def _level(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=I32.pack(components.state.log_level))


def _set_level(components: Components, _request: Request, level: int) -> Reply:
    components.state.log_level = level
    components.state.emit(SetLogLevel(level))
    return OK


def _statistics(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=components.statistics_collector.current(components.memory().total).pack())


def _reset(components: Components, _request: Request, _value: None) -> Reply:
    components.statistics_collector.reset()
    return OK


def _of_database(components: Components, _request: Request, database: Database) -> Reply:
    return Reply(data=components.statistics_collector.of_database(database).pack())


def _history(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=components.statistics_collector.history().pack())


def _memory(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=components.memory().text.encode())


HANDLERS: dict[Control, Handler] = {
    Control.GET_DEBUG: _level,
    Control.SET_DEBUG: _set_level,
    Control.STATISTICS: _statistics,
    Control.STATISTICS_RESET: _reset,
    Control.GET_DB_STATISTICS: of_database(_of_database),
    Control.GET_STAT_HISTORY: _history,
    Control.DUMP_MEMORY: _memory,
}
