# SPDX-License-Identifier: GPL-3.0-or-later
"""A writer on the test bed's LUN, which logs in again after any failure.

Each session is a process of `initiator`, because a call of libiscsi cannot be interrupted.
"""

from __future__ import annotations

import socket
import sys
import threading
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from ctdbpy.lab.bed import INITIATOR, LUN_BYTES, TARGET, Bed

_PROGRAM: Final = Path(__file__).with_name("initiator.py")
_BLOCK_BYTES: Final = 512
_BLOCKS: Final = LUN_BYTES // _BLOCK_BYTES
#: Linux's timeout for a SCSI command.
_COMMAND_TIMEOUT_S: Final = 30.0
#: A connection attempt that lasts longer backs off, and would miss the address's return.
_LOGIN_TIMEOUT_S: Final = 5.0
_RETRY_S: Final = 0.5


class IscsiWriter:
    """Writes its numbers to one block after the other. `progress`: when each write was acknowledged."""

    def __init__(
        self, bed: Bed, interval_s: float, on_error: Callable[[str], None] = lambda _text: None
    ) -> None:
        self.address = bed.addresses[0]
        self.progress: list[float] = []
        self._lab = bed.lab
        self._interval_s = interval_s
        self._on_error = on_error

    def run(self, stopping: threading.Event) -> None:
        """Write until the event is set."""
        while not stopping.is_set():
            try:
                with self._initiator() as ask:
                    while not stopping.is_set():
                        self._write_in_one_session(ask, stopping)
            except OSError as error:
                self._on_error(str(error))
                stopping.wait(_RETRY_S)

    def read_back(self) -> tuple[set[int], set[int]]:
        """Return the acknowledged numbers that the disk must have, and those that it has. Raises OSError."""
        count = len(self.progress)
        with self._initiator() as ask:
            ask("login")
            checksums = list(map(int, ask(f"checksums {min(count, _BLOCKS)}").split()))
        # On a full disk, the writer replaces its oldest blocks.
        expected = set(range(max(0, len(self.progress) + 1 - _BLOCKS), count))
        return expected, {each for each in expected if checksums[each % _BLOCKS] == _checksum(each)}

    def _write_in_one_session(self, ask: Callable[[str], str], stopping: threading.Event) -> None:
        try:
            ask("login")
            while not stopping.wait(self._interval_s):
                number = len(self.progress)
                ask(f"write {number % _BLOCKS} 1 {_word(number)}")
                self.progress.append(time.monotonic())
        except ConnectionAbortedError as error:
            self._on_error(str(error))
            stopping.wait(_RETRY_S)

    @contextmanager
    def _initiator(self) -> Iterator[Callable[[str], str]]:
        """Yield a function that runs a command. It raises ConnectionAbortedError if the command fails."""
        ours, theirs = socket.socketpair()
        argv = [sys.executable, "-IS", str(_PROGRAM), self.address, TARGET, INITIATOR]
        with ours, ours.makefile("r", encoding="utf-8") as answers:
            with open(theirs.detach(), "r+b", buffering=0) as line:
                process = self._lab.connect("c0", argv, (line, line, line))

            def ask(command: str) -> str:
                ours.settimeout(_LOGIN_TIMEOUT_S if command == "login" else _COMMAND_TIMEOUT_S)
                ours.sendall(f"{command}\n".encode())
                answer = ""
                for answer in answers:
                    word, _space, rest = answer.strip().partition(" ")
                    if word == "failed":
                        raise ConnectionAbortedError(rest)
                    if word in ("in", "done", "checksums"):
                        return rest
                raise OSError(f"the initiator has ended: {answer.strip()}")

            with closing(process):
                yield ask


def _word(number: int) -> str:
    return f"{number:015},"


def _checksum(number: int) -> int:
    word = _word(number).encode()
    return zlib.crc32(word * (_BLOCK_BYTES // len(word)))
