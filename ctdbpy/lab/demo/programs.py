# SPDX-License-Identifier: GPL-3.0-or-later
"""Programs on the client host, which report what they do in lines of JSON."""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import IO, Any, Final

from ctdbpy.admin.demo.result import CLIENT_TIMEOUT_S
from ctdbpy.errors import LabError
from ctdbpy.lab.demo.voicemail import Message
from ctdbpy.lab.lab import HostProcess, Lab

_READ_BYTES: Final = 1 << 16


class ClientProcess:
    """A client process. `lines`: its reports so far. Its errors go to a file on the host's disk."""

    def __init__(self, lab: Lab, host: str, module: str, arguments: Sequence[str], name: str) -> None:
        stdin_read, stdin_write = os.pipe()
        lines_read, lines_write = os.pipe()
        self.name = name
        self._stdin: IO[bytes] = os.fdopen(stdin_write, "wb", buffering=0)
        self._stdout: IO[bytes] = os.fdopen(lines_read, "rb", buffering=0)
        os.set_blocking(lines_read, False)
        self._log = lab.path(host, f"/var/log/{name}.log")
        root = str(Path(__file__).resolve().parents[3])
        with (
            os.fdopen(stdin_read, "rb") as stdin,
            os.fdopen(lines_write, "wb") as out,
            self._log.open("wb") as errors,
        ):
            self._process: HostProcess = lab.connect(
                host,
                [sys.executable, "-m", module, *arguments],
                (stdin, out, errors),
                env={"PYTHONPATH": root},
            )
        self._buffer = b""
        self.lines: list[dict[str, Any]] = []
        self.longest_us = 0
        self.is_done = False
        self._reported_s = time.monotonic()

    def poll(self) -> list[dict[str, Any]]:
        """Return its new reports. Raises `LabError` if it has ended early, or is not served in time."""
        reports: list[dict[str, Any]] = []
        while data := self._read():
            *lines, self._buffer = (self._buffer + data).split(b"\n")
            reports += [json.loads(line) for line in lines]
        for line in reports:
            self.longest_us = max(self.longest_us, line["longest_us"])
            self.is_done = self.is_done or bool(line.get("done"))
        self.lines += reports
        if data == b"" and not self.is_done:
            stderr = self._log.read_text(encoding="utf-8", errors="replace").strip()
            raise LabError(
                f"cannot go on without '{self.name}': it has ended: {stderr[-600:] or 'no output'}"
            )
        if reports:
            self._reported_s = time.monotonic()
        elif not self.is_done and time.monotonic() - self._reported_s > CLIENT_TIMEOUT_S:
            raise LabError(f"cannot serve the client '{self.name}' within {CLIENT_TIMEOUT_S:g} s")
        return reports

    def _read(self) -> bytes | None:
        """Return new output. None: there is none yet. No bytes: the program has exited."""
        try:
            return os.read(self._stdout.fileno(), _READ_BYTES)
        except BlockingIOError:
            return None

    def finish(self) -> None:
        """Ask the process to exit after its current operation."""
        self._stdin.close()
        # A client that only holds a file has had nothing to report.
        self._reported_s = time.monotonic()

    def close(self) -> None:
        """Kill the process."""
        self.finish()
        self._stdout.close()
        self._process.close()


def acknowledged_messages(writers: Sequence[ClientProcess]) -> list[Message]:
    return [Message(*line["message"]) for writer in writers for line in writer.lines if "message" in line]
