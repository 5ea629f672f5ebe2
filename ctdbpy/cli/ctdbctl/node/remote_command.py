# SPDX-License-Identifier: GPL-3.0-or-later
"""One node's part of `ctdbctl node exec`."""

from __future__ import annotations

import subprocess
import sys
import threading
import time
from typing import IO, Final

from ctdbpy.errors import ClientError
from ctdbpy.programs import kill_program
from ctdbpy.system.ssh import Host

#: ssh exits with this code if it did not reach the host. The command itself has not run then.
_EXIT_UNREACHABLE: Final = 255
#: The exit code for a command that timed out, as in timeout(1).
_EXIT_TIMEOUT: Final = 124
#: How long to keep reading output after the command exits, if there is a timeout.
_READ_TIMEOUT_S: Final = 1.0


class RemoteCommand:
    """A command on one node."""

    def __init__(self, pnn: int, address: str, line: str) -> None:
        self.pnn = pnn
        self.address = address
        self._line = line
        self._process: subprocess.Popen[bytes] | None = None
        self._readers: list[threading.Thread] = []
        self.output: dict[str, bytes] = {"out": b"", "err": b""}
        self.exit_code = 0
        self._started_s = 0.0

    def start(self, *, capture: bool) -> None:
        pipe = subprocess.PIPE if capture else None
        self._started_s = time.monotonic()
        host = Host.for_terminal(self.address, has_input=False)
        try:
            self._process = host.start(self._line, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe)
        except ClientError as error:
            raise ClientError(f"node {self.pnn}: {error}") from None
        for name, stream in (("out", self._process.stdout), ("err", self._process.stderr)):
            if stream is not None:
                # Each pipe has a thread that reads it, so that no node waits because its pipe is full.
                reader = threading.Thread(target=self._read, args=(name, stream), daemon=True)
                reader.start()
                self._readers.append(reader)

    def _read(self, name: str, stream: IO[bytes]) -> None:
        with stream:
            self.output[name] = stream.read()

    def wait(self, timeout_s: float | None) -> int:
        """Wait for the command to exit, at most `timeout_s` from its start. Returns its exit code."""
        assert self._process is not None
        timed_out = False
        try:
            rest_s = None if timeout_s is None else max(0.0, self._started_s + timeout_s - time.monotonic())
            code = self._process.wait(rest_s)
        except subprocess.TimeoutExpired:
            kill_program(self._process)
            timed_out, code = True, _EXIT_TIMEOUT
        for reader in self._readers:
            # A background child of the command may keep the pipe open.
            reader.join(None if timeout_s is None else _READ_TIMEOUT_S)
        if timed_out:
            text = f"the command did not end within {timeout_s:g} s\n"
            if self._readers:
                self.output["err"] += text.encode()
            else:
                sys.stderr.write(text)
        self.exit_code = code if code >= 0 else _EXIT_UNREACHABLE
        return self.exit_code
