# SPDX-License-Identifier: GPL-3.0-or-later
"""A log file that outlasts its rotation, its deletion, a full disk and I/O errors."""

from __future__ import annotations

import logging
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.host.logging.lines import warning_record
from ctdbpy.host.logging.streams import STDERR, print_error

#: O_NONBLOCK, because the open of a FIFO would wait for a reader.
_FLAGS: Final = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC | os.O_NONBLOCK | os.O_NOCTTY


class LogFile(logging.Handler):
    """Writes each line without a buffer. A line that the file does not take goes to standard error.

    After an error, each line opens the file again. path: None for standard error itself.
    """

    def __init__(self, path: Path | None) -> None:
        super().__init__()
        self.path = path
        #: Another thread sets this after a rotation.
        self.must_reopen = False
        self._fd: int | None = None if path else STDERR
        self._error = ""
        self._missed_lines = 0
        self._ends_within_line = False
        self._has_warned_of_old_file = False
        self._reopen()

    def emit(self, record: logging.LogRecord) -> None:
        line = self.format(record)
        if self.must_reopen or self._error or self._is_deleted():
            self._reopen()
        if self._missed_lines:
            text = f"{self._missed_lines} log lines could not be written: {self._error}"
            if self._write(self.format(warning_record(text))):
                self._missed_lines = 0
        if not self._missed_lines and self._write(line):
            self._error = ""
            return
        if self.path:
            if not self._missed_lines:
                print_error(f"cannot log to '{self.path}': {self._error}; lines go to standard error")
            print_error(line)
        self._missed_lines += 1

    def close_file(self) -> None:
        """Not `close`, which Python also calls at its exit, when a write may still hang."""
        if self.path and self._fd is not None:
            with suppress(OSError):
                os.close(self._fd)
            self._fd = None

    def _reopen(self) -> None:
        """Open the file that has the name now. Until that works, a renamed one stays in use."""
        self.must_reopen = False
        if self.path is None:
            return
        try:
            # Not its parents: they may be missing because a file system is not mounted.
            self.path.parent.mkdir(0o755, exist_ok=True)
            fd = os.open(self.path, _FLAGS, 0o644)
        except OSError as error:
            self.must_reopen, self._error = True, str(error.strerror)
            if self._is_deleted():
                self.close_file()
            elif not self._has_warned_of_old_file:
                text = f"cannot open '{self.path}': {self._error}; still writing to the old file"
                self._has_warned_of_old_file = self._write(self.format(warning_record(text)))
            return
        self._has_warned_of_old_file = False
        os.set_blocking(fd, True)
        self.close_file()
        self._fd = fd

    def _is_deleted(self) -> bool:
        try:
            return self._fd is None or os.fstat(self._fd).st_nlink == 0
        except OSError:
            return True

    def _write(self, line: str) -> bool:
        if self._fd is None:
            return False
        data = f"{line}\n".encode(errors="backslashreplace")
        try:
            if self._ends_within_line and os.fstat(self._fd).st_size:
                data = b"\n" + data
            while data:
                written = os.write(self._fd, data)
                data = data[written:]
                self._ends_within_line = bool(data)
        except OSError as error:
            self._error = str(error.strerror)
            return False
        return True
