# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's log: Python's logging with upstream's levels and locations.

A thread of its own writes the lines, so that a slow disk or syslog never delays the daemon. Lines that do not
fit into the queue are counted and reported. Levels are CTDB's numbers wherever this module takes or returns
them: 0 ERROR, 1 WARNING, 3 NOTICE, 5 INFO, 10 DEBUG.
"""

from __future__ import annotations

import logging
import logging.handlers
import queue
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

from ctdbpy.errors import HostError
from ctdbpy.host.logging.forwarding import FORWARDED
from ctdbpy.host.logging.lines import (
    JsonFormatter,
    LineFormatter,
    printable_record,
    python_level,
    warning_record,
)
from ctdbpy.host.logging.log_file import LogFile
from ctdbpy.host.logging.rate_limit import LogRateLimiter
from ctdbpy.host.logging.syslog import SYSLOG_METHODS, SyslogHandler
from ctdbpy.wire.text import with_node_names

QUEUE_LINES_MAX = 10_000
#: A daemon that exits waits this long for room in the queue, and again for the lines in it.
CLOSE_TIMEOUT_S = 3.0
# The writer thread's stack size. mlockall makes the whole stack resident, and the default is 8 MiB.
_STACK_BYTES = 512 << 10

_Queue = queue.Queue[logging.LogRecord | None]
"""The writer thread's queue. None tells the thread to exit."""


class Logs:
    """The open log. Everything logged below the logger `ctdbpy` goes there."""

    def __init__(self, handler: logging.Handler, level: int, note: str | None) -> None:
        self.note = note
        """A warning to log first if the configured location is unavailable. Usually None."""
        #: CTDB's number of the level in force. `set_level` changes it.
        self.level = level
        self._handler = handler
        self._queue_handler = _QueueHandler()
        self._writer = threading.Thread(target=self._write_lines, name="log", daemon=True)
        self._logger = logging.getLogger("ctdbpy")
        self._logger.propagate = False
        self._logger.setLevel(python_level(level))
        self._logger.addHandler(self._queue_handler)
        default_size = threading.stack_size(_STACK_BYTES)
        try:
            self._writer.start()
        finally:
            threading.stack_size(default_size)

    @classmethod
    def open(
        cls,
        location: str,
        level: int,
        *,
        form: str = "text",
        is_interactive: bool = False,
        program: str = "ctdbpyd",
    ) -> Logs:
        """Start logging to `file:PATH` or `syslog[:METHOD]`. An interactive daemon logs to stderr.

        form: text or json; syslog has a format of its own. Raises HostError if the location is not valid.
        While the file cannot be written, or there is no syslog, lines go to stderr.
        """
        kind, _colon, rest = location.partition(":")
        note: str | None = None
        handler: logging.Handler
        lines = JsonFormatter(program) if form == "json" else LineFormatter(program)
        if is_interactive or (kind == "file" and rest in ("", "-")):
            handler = LogFile(None)
            handler.setFormatter(lines)
        elif kind == "file":
            handler = LogFile(Path(rest))
            handler.setFormatter(lines)
        elif kind == "syslog" and rest in ("", *SYSLOG_METHODS):
            syslog = SyslogHandler(rest, program)
            note = syslog.connect()
            handler = syslog
        else:
            raise HostError(f"cannot log to '{location}': write file:PATH, syslog or syslog:METHOD")
        return cls(handler, level, note)

    def set_level(self, level: int) -> None:
        """Change the level. Raises ValueError outside 0-10."""
        self._logger.setLevel(python_level(level))
        self.level = level

    def set_incident_source(self, incident: Callable[[], int | None]) -> None:
        """Set the callback that returns the current recovery's generation, or None, for each line."""
        self._queue_handler.incident = incident

    def set_node_names_source(self, names: Callable[[], Mapping[int, str]]) -> None:
        """Write the names of nodes after their numbers. `names` is called for each line."""
        self._queue_handler.node_names = names

    def reopen(self) -> str:
        """Have the next line open the log file again, after rotation. Returns a line for the log."""
        if not isinstance(self._handler, LogFile) or self._handler.path is None:
            return "there is no log file to reopen"
        self._handler.must_reopen = True
        return f"log file '{self._handler.path}' opened again"

    @property
    def lost(self) -> int:
        """Lines dropped because the queue was full."""
        return self._queue_handler.lost

    def close(self) -> None:
        """Write all lines in the queue, unless the log hangs, and stop. Lines logged later are lost."""
        self._logger.removeHandler(self._queue_handler)
        self._queue_handler.finish()
        with suppress(queue.Full):
            self._queue_handler.waiting.put(None, timeout=CLOSE_TIMEOUT_S)
            self._writer.join(CLOSE_TIMEOUT_S)

    def _write_lines(self) -> None:
        while (record := self._queue_handler.waiting.get()) is not None:
            # No error may end this thread. `handle` would hold a lock that Python's exit waits for.
            with suppress(Exception):
                self._handler.emit(record)
        if isinstance(self._handler, LogFile):
            self._handler.close_file()
        self._handler.close()


class _QueueHandler(logging.handlers.QueueHandler):
    """The daemon's end of the queue. It never waits, but counts lines that do not fit and reports them."""

    def __init__(self) -> None:
        self.waiting: _Queue = queue.Queue(QUEUE_LINES_MAX)
        super().__init__(self.waiting)
        self.lost = 0
        self._unreported = 0
        self._rate_limiter = LogRateLimiter()
        self.incident: Callable[[], int | None] = lambda: None
        self.node_names: Callable[[], Mapping[int, str]] = dict

    def prepare(self, record: logging.LogRecord) -> logging.LogRecord:
        """Format a line. Its incident is read now: another may begin before the line is written."""
        text = record.getMessage()
        # Lines of other processes quote what programs and users have written, so they stay as they are.
        if record.name != FORWARDED:
            text = with_node_names(text, self.node_names())
        prepared = printable_record(record, text)
        prepared.incident = self.incident()
        return prepared

    def enqueue(self, record: logging.LogRecord) -> None:
        """Put one line into the queue, unless there are too many similar ones or the queue is full."""
        # Debug lines are not rate-limited.
        if record.levelno > logging.DEBUG and not self._rate_limiter.allow(record.msg, record.created):
            return
        for text in self._rate_limiter.summaries(record.created):
            self._put(warning_record(text))
        self._put(record)

    def _put(self, record: logging.LogRecord) -> None:
        try:
            if self._unreported:
                text = f"{self._unreported} log lines were lost: the log is written too slowly"
                self.queue.put_nowait(warning_record(text))
                self._unreported = 0
            self.queue.put_nowait(record)
        except queue.Full:
            self.lost += 1
            self._unreported += 1

    def finish(self) -> None:
        """Report the lines that were suppressed since the last report."""
        for text in self._rate_limiter.summaries(0.0, flush=True):
            self._put(warning_record(text))
