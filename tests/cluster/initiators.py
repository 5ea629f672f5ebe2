# SPDX-License-Identifier: GPL-3.0-or-later
"""iSCSI initiators on the lab's clients."""

from __future__ import annotations

import socket
import sys
import tempfile
from pathlib import Path
from typing import Final

from ctdbpy.lab import Lab
from ctdbpy.lab.lab import HostProcess

ROOT: Final = str(Path(__file__).resolve().parents[2])
INITIATOR: Final = "iqn.2026-11.com.example:initiator"
LIMIT_S: Final = 45.0


def target_of(address: str) -> str:
    return f"iqn.2026-11.com.example:disk{address[-3:]}"


class Initiator:
    """A program of ctdbpy.lab.clients.initiator on the client host."""

    def __init__(self, lab: Lab, address: str, name: str = INITIATOR) -> None:
        self.heard: list[str] = []
        self._ours, theirs = socket.socketpair()
        self._ours.settimeout(LIMIT_S)
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115 -- closed with us
        argv = [sys.executable, "-P", "-m", "ctdbpy.lab.clients.initiator", address, target_of(address), name]
        with open(theirs.detach(), "r+b", buffering=0) as talking:
            self._process: HostProcess = lab.connect(
                "c0", argv, (talking, talking, self._errors), env={"PYTHONPATH": ROOT}
            )
        self._lines = self._ours.makefile("r", encoding="utf-8")

    def close(self) -> None:
        self._lines.close()
        self._ours.close()
        self._process.close()
        self._errors.close()

    def say(self, line: str) -> None:
        self._ours.sendall(f"{line}\n".encode())

    def hear(self) -> str:
        """The next line."""
        try:
            line = self._lines.readline()
        except TimeoutError:
            line = ""
        if not line:
            self._errors.seek(0)
            raise AssertionError(
                f"{self._process} says nothing more; {self._errors.read().decode()} {self.heard}"
            )
        self.heard.append(line.rstrip("\n"))
        return self.heard[-1]

    def ask(self, line: str) -> str:
        """Its answer to a command, without the disk's reports of earlier events, and new logins (`again`)."""
        self.say(line)
        while (answer := self.hear()).startswith(("attention", "again")):
            pass
        return answer

    def hear_writes(self, count: int) -> None:
        """Wait for at least this many more writes."""
        for _ in range(count // 10):
            self._hear_of("wrote")

    def hear_again(self) -> None:
        """Wait until it reports that it has to log in again, and then more writes."""
        self._hear_of("again")
        self.hear_writes(50)

    def stop(self) -> None:
        """End the `fill`."""
        self.say("enough")
        self._hear_of("done")

    def _hear_of(self, word: str) -> None:
        while not (line := self.hear()).startswith(word):
            assert not line.startswith("failed"), line

    @property
    def again(self) -> list[str]:
        """The reason why it had to log in again."""
        return [line for line in self.heard if line.startswith("again")]
