# SPDX-License-Identifier: GPL-3.0-or-later
"""Sends what this process logs to the log of the node's daemon.

The daemon takes the records at its log socket, so its present level, its format and its rate limit apply.
ctdbd and older releases have no such socket, and a daemon may be down. The process then writes to the same
place itself, which it knows from CTDB_LOGGING and CTDB_DEBUGLEVEL.

Nothing stays open between two records. So logs can be rotated, and a forked child may close all descriptors.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.loglevels import parse_log_level
from ctdbpy.config.paths import Paths
from ctdbpy.host.logging import forwarding
from ctdbpy.host.logging.lines import NOTICE, JsonFormatter, LineFormatter, printable_record, python_level
from ctdbpy.host.logging.syslog import SyslogHandler
from ctdbpy.host.process.pidfile import find_holder

__all__ = ["NOTICE", "start"]

_PROGRAM: Final = "ctdbpy"
#: For a script that was run by hand.
_DEFAULT_FILE: Final = Path("/var/log/ctdb/log.ctdb")
_WRITE_TIMEOUT_S: Final = 1.0


def start(name: str) -> None:
    """Send all records below the logger "ctdbpy" to the node's log, as `NAME: TEXT`.

    A later call replaces the name, and reads the environment again. Logging never raises, and never waits for
    another process: a record that nothing takes is lost.
    """
    logger = logging.getLogger("ctdbpy")
    for handler in tuple(logger.handlers):
        if isinstance(handler, _NodeLog):
            logger.removeHandler(handler)
    logger.addHandler(_NodeLog(name, dict(os.environ)))
    # The daemon decides, because its level can be changed while this process runs.
    logger.setLevel(logging.DEBUG)


class _NodeLog(logging.Handler):
    def __init__(self, process_name: str, environ: Mapping[str, str]) -> None:
        super().__init__()
        self._process_name = process_name
        self._environ = environ
        self._writer: threading.Thread | None = None

    def emit(self, record: logging.LogRecord) -> None:
        # `handleError` would print to stderr, which is a part of an event script's output.
        with suppress(Exception):
            paths = Paths.from_environment(self._environ)
            text = f"{self._process_name}: {record.getMessage()}"
            try:
                forwarding.send(paths.log_socket, record, text)
            except OSError:
                if record.levelno >= self._configured_level():
                    self._write_in_thread(paths, printable_record(record, text))

    def _write_in_thread(self, paths: Paths, record: logging.LogRecord) -> None:
        """A disk that hangs delays this process once. Until that write has ended, records are lost."""

        def write() -> None:
            with suppress(Exception):
                self._write(paths, record)

        if self._writer is None or not self._writer.is_alive():
            self._writer = threading.Thread(target=write, name="log", daemon=True)
            self._writer.start()
            self._writer.join(_WRITE_TIMEOUT_S)

    def _configured_level(self) -> int:
        level = parse_log_level(self._environ.get("CTDB_DEBUGLEVEL", ""))
        return NOTICE if level is None else python_level(level)

    def _write(self, paths: Paths, record: logging.LogRecord) -> None:
        """Write a record to where the daemon logs. Raises OSError."""
        kind, _colon, rest = self._environ.get("CTDB_LOGGING", "").partition(":")
        if kind == "syslog":
            _send_to_syslog(record, rest)
        elif kind == "file" and rest in ("", "-"):
            _write_to_daemon_stderr(record, paths)
        elif kind == "file":
            _append(record, Path(rest))
        elif not paths.test_mode and _DEFAULT_FILE.exists():
            _append(record, _DEFAULT_FILE)


def _send_to_syslog(record: logging.LogRecord, method: str = "") -> None:
    with closing(SyslogHandler(method or "nonblocking", _PROGRAM)) as syslog:
        syslog.send(record)


def _write_to_daemon_stderr(record: logging.LogRecord, paths: Paths) -> None:
    pid = find_holder(paths.pidfile)
    stderr = Path(f"/proc/{pid}/fd/2")
    # A socket cannot be opened again. It leads to systemd's journal, as syslog does.
    if pid is None or stderr.is_socket():
        _send_to_syslog(record)
    else:
        _append(record, stderr)


def _append(record: logging.LogRecord, path: Path) -> None:
    formatter = JsonFormatter(_PROGRAM) if _holds_json(path) else LineFormatter(_PROGRAM)
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NONBLOCK | os.O_NOCTTY, 0o644)
    try:
        os.write(fd, f"{formatter.format(record)}\n".encode())
    finally:
        os.close(fd)


def _holds_json(path: Path) -> bool:
    """Whether a log is a file of JSON lines. The environment does not name the format."""
    if not path.is_file():
        return False
    with path.open("rb", buffering=0) as file:
        return file.read(1) == b"{"
