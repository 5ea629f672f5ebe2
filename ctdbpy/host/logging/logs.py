# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's log: Python's logging with upstream's levels and locations.

A thread of its own writes the lines, so that a slow disk or syslog never delays the daemon. Lines that do not
fit into the queue are counted and reported. Levels are CTDB's numbers wherever this module takes or returns
them: 0 ERROR, 1 WARNING, 3 NOTICE, 5 INFO, 10 DEBUG.
"""

from __future__ import annotations

import logging
import logging.handlers
import os
import queue
import sys
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TextIO

from ctdbpy.errors import HostError
from ctdbpy.host.logging.forwarding import FORWARDED
from ctdbpy.host.logging.lines import JsonFormatter, LineFormatter, printable_record, python_level
from ctdbpy.host.logging.rate_limit import LogRateLimiter
from ctdbpy.host.logging.syslog import SYSLOG_METHODS, SyslogHandler
from ctdbpy.wire.text import with_node_names

QUEUE_LINES_MAX = 10_000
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
        self._listener = _Writer(self._queue_handler.waiting, handler)
        self._logger = logging.getLogger("ctdbpy")
        self._logger.propagate = False
        self._logger.setLevel(python_level(level))
        self._logger.addHandler(self._queue_handler)
        default_size = threading.stack_size(_STACK_BYTES)
        try:
            self._listener.start()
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

        form: text or json; syslog has a format of its own. Raises HostError if the location is not valid or
        the file cannot be written. If there is no syslog, lines go to stderr until there is one, as upstream
        does.
        """
        kind, _colon, rest = location.partition(":")
        note: str | None = None
        handler: logging.Handler
        lines = JsonFormatter(program) if form == "json" else LineFormatter(program)
        if is_interactive or (kind == "file" and rest in ("", "-")):
            handler = logging.StreamHandler(sys.stderr)
            handler.setFormatter(lines)
        elif kind == "file":
            handler = _LogFile(Path(rest))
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
        """Open the log file again after rotation. Returns a line for the log that says how it went."""
        if not isinstance(self._handler, _LogFile):
            return "there is no log file to reopen"
        return self._handler.reopen()

    @property
    def lost(self) -> int:
        """Lines dropped because the queue was full."""
        return self._queue_handler.lost

    def close(self) -> None:
        """Write all lines in the queue and stop. Lines logged later are lost."""
        self._logger.removeHandler(self._queue_handler)
        self._queue_handler.finish()
        self._listener.stop()
        self._handler.close()


class _Writer(logging.handlers.QueueListener):
    """The thread that writes the lines."""

    def __init__(self, waiting: _Queue, handler: logging.Handler) -> None:
        super().__init__(waiting, handler)
        self._waiting = waiting

    def enqueue_sentinel(self) -> None:
        """Tell the thread to exit. Blocks while the queue is full."""
        self._waiting.put(None)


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
            self._put(_warning(text))
        self._put(record)

    def _put(self, record: logging.LogRecord) -> None:
        try:
            if self._unreported:
                text = f"{self._unreported} log lines were lost: the log is written too slowly"
                self.queue.put_nowait(_warning(text))
                self._unreported = 0
            self.queue.put_nowait(record)
        except queue.Full:
            self.lost += 1
            self._unreported += 1

    def finish(self) -> None:
        """Report the lines that were suppressed since the last report."""
        for text in self._rate_limiter.summaries(0.0, flush=True):
            self._put(_warning(text))


def _warning(text: str) -> logging.LogRecord:
    return logging.makeLogRecord({"msg": text, "levelno": logging.WARNING, "created": time.time()})


class _LogFile(logging.StreamHandler[TextIO]):
    """A log file that can be opened again under the same name."""

    def __init__(self, path: Path) -> None:
        self._path = path
        super().__init__(self._open())

    def _open(self) -> TextIO:
        try:
            fd = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o644)
        except OSError as error:
            raise HostError(f"cannot log to '{self._path}': {error.strerror}") from error
        return open(fd, "a", encoding="utf-8", errors="backslashreplace")

    def reopen(self) -> str:
        """Open the file that has the configured name now. If that fails, keep using the old one."""
        try:
            stream = self._open()
        except HostError as error:
            return f"{error}; still writing to the old file"
        old = self.setStream(stream)
        if old is not None:
            old.close()
        return f"log file '{self._path}' opened again"

    def close(self) -> None:
        super().close()
        self.stream.close()
