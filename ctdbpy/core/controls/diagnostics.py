# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls for diagnosis: log level, statistics, memory."""

from __future__ import annotations

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler, with_database
from ctdbpy.core.effects import SetLogLevel
from ctdbpy.core.messaging.requests import OK, ControlReply, ControlRequest
from ctdbpy.core.state import Database
from ctdbpy.wire.codecs import I32
from ctdbpy.wire.controls import Control


def _get_log_level(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=I32.pack(components.state.log_level))


def _set_log_level(components: Components, _request: ControlRequest, level: int) -> ControlReply:
    components.state.log_level = level
    components.state.emit(SetLogLevel(level))
    return OK


def _get_statistics(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=components.statistics_collector.current(components.memory_used()).pack())


def _reset_statistics(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    components.statistics_collector.reset()
    return OK


def _get_db_statistics(components: Components, _request: ControlRequest, database: Database) -> ControlReply:
    return ControlReply(data=components.statistics_collector.for_database(database).pack())


def _get_stat_history(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=components.statistics_collector.history().pack())


def _dump_memory(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=components.memory_report().encode())


HANDLERS: dict[Control, Handler] = {
    Control.GET_DEBUG: _get_log_level,
    Control.SET_DEBUG: _set_log_level,
    Control.STATISTICS: _get_statistics,
    Control.STATISTICS_RESET: _reset_statistics,
    Control.GET_DB_STATISTICS: with_database(_get_db_statistics),
    Control.GET_STAT_HISTORY: _get_stat_history,
    Control.DUMP_MEMORY: _dump_memory,
}
