# SPDX-License-Identifier: GPL-3.0-or-later
"""The levels and the formats of log lines."""

from __future__ import annotations

import copy
import json
import logging
import os
import socket
import traceback
from datetime import datetime

from ctdbpy.wire.text import printable

NOTICE = 25
"""Python's number for a level that logging does not have: between INFO and WARNING."""

_LEVELS = ((0, logging.ERROR), (2, logging.WARNING), (4, NOTICE), (9, logging.INFO), (10, logging.DEBUG))
"""(highest CTDB level, Python's level) in order."""

logging.addLevelName(NOTICE, "NOTICE")


def python_level(level: int) -> int:
    """Return Python's level for CTDB's 0-10. Raises ValueError outside."""
    for highest, name in _LEVELS:
        if 0 <= level <= highest:
            return name
    raise ValueError(f"log level {level} is not from 0 to 10")


def printable_record(record: logging.LogRecord, text: str) -> logging.LogRecord:
    """Return a copy of a record for the formatters, with `text` and the traceback as its message."""
    prepared = copy.copy(record)
    # The text becomes one line, even if it quotes names with line breaks. Lines of a traceback are indented,
    # so that they cannot look like log lines.
    trace = [f"  {printable(line)}" for line in traceback_text(record).splitlines()]
    prepared.msg = prepared.message = "\n".join((printable(text), *trace))
    # JSON can keep the line breaks of the text.
    prepared.lines = [*map(printable, text.split("\n")), *trace]
    prepared.args = prepared.exc_info = prepared.exc_text = None
    return prepared


def warning_record(text: str) -> logging.LogRecord:
    """Return a warning of the log about itself."""
    return logging.makeLogRecord({"msg": text, "levelno": logging.WARNING})


def traceback_text(record: logging.LogRecord) -> str:
    """Return the traceback of a record, or "" if it has none."""
    if record.exc_info and record.exc_info[1] is not None:
        return "".join(traceback.format_exception(record.exc_info[1]))
    return record.exc_text or ""


class LineFormatter(logging.Formatter):
    """`2026-01-31T12:00:00.123456+0100 HOST ctdbpyd[123]: NOTICE: text`: time and host as upstream."""

    def __init__(self, program: str) -> None:
        super().__init__()
        self._prefix = f"{socket.gethostname()} {program}[{os.getpid()}]"

    def format(self, record: logging.LogRecord) -> str:
        """Return the whole line, several when a traceback follows."""
        zone = self.formatTime(record, "%z")
        microseconds = int((record.created - int(record.created)) * 1e6)
        when = f"{self.formatTime(record, '%Y-%m-%dT%H:%M:%S')}.{microseconds:06d}{zone}"
        return f"{when} {self._prefix}: {logging.getLevelName(record.levelno)}: {record.getMessage()}"


class JsonFormatter(logging.Formatter):
    """Writes each line as a JSON object, for programs that collect logs."""

    def __init__(self, program: str) -> None:
        super().__init__()
        self._origin = {"host": socket.gethostname(), "program": program, "pid": os.getpid()}

    def format(self, record: logging.LogRecord) -> str:
        """Return one line, even if the message has several."""
        when = datetime.fromtimestamp(record.created).astimezone().isoformat(timespec="microseconds")
        lines = getattr(record, "lines", [record.getMessage()])
        content = {"level": logging.getLevelName(record.levelno), "text": "\n".join(lines)}
        number = getattr(record, "incident", None)
        # The number as well, because tools show generations as numbers.
        context = {"incident": None if number is None else f"{number:08x}", "generation": number}
        return json.dumps({"time": when, **self._origin, **content, **context}, ensure_ascii=False)
