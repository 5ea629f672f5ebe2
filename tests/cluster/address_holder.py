# SPDX-License-Identifier: GPL-3.0-or-later
"""The address helper of a host, without a daemon: a test talks to it line by line."""

from __future__ import annotations

import os
import socket
import sys
import tempfile
from pathlib import Path
from typing import IO, Final

from ctdbpy.core.inputs import HostAddress, InterfacesChanged
from ctdbpy.daemon.addresses import parse_snapshot
from ctdbpy.lab import Lab
from ctdbpy.lab.lab import HostProcess

ROOT: Final = str(Path(__file__).resolve().parents[2])
_ENVIRONMENT: Final = {"PYTHONPATH": ROOT}
LIMIT_S: Final = 30.0


class Talk:
    """Lines from and to a program on a host."""

    def __init__(
        self,
        lab: Lab,
        host: str,
        module: str,
        *words: str,
        hears: bool = False,
        under: tuple[str, ...] = (),
    ) -> None:
        """`hears`: the program uses its standard input as a socket for both directions.

        `under` is the command that starts it, such as one that stands in for a container.
        """
        self.ours, theirs = socket.socketpair()
        self.ours.settimeout(LIMIT_S)
        self.errors = tempfile.TemporaryFile()  # noqa: SIM115 -- closed with us
        with open(theirs.detach(), "r+b", buffering=0) as talking, open(os.devnull, "rb") as nothing:
            streams: tuple[IO[bytes], IO[bytes], IO[bytes]] = (nothing, talking, self.errors)
            if hears:
                streams = (talking, self.errors, self.errors)
            command = [*under, sys.executable, "-P", "-m", module, *words]
            self.process: HostProcess = lab.connect(host, command, streams, env=_ENVIRONMENT)
        self._lines = self.ours.makefile("r", encoding="utf-8")

    def close(self) -> None:
        self._lines.close()
        self.ours.close()
        self.process.close()
        self.errors.close()

    def say(self, *lines: str) -> None:
        self.ours.sendall("".join(f"{line}\n" for line in lines).encode())

    def hear(self) -> str:
        """The next line."""
        try:
            line = self._lines.readline()
        except TimeoutError:
            line = ""
        if not line:
            self.errors.seek(0)
            raise AssertionError(f"{self.process} says nothing: {self.errors.read().decode()}")
        return line.rstrip("\n")


class Holder(Talk):
    """An address helper on a host, and the state that it reported last."""

    def __init__(self, lab: Lab, host: str, under: tuple[str, ...] = ()) -> None:
        super().__init__(lab, host, "ctdbpy.daemon.helpers.address_helper", "0", hears=True, under=under)
        self._deed = 0
        self.seen: InterfacesChanged = self.see()

    def close(self) -> None:
        self.ours.shutdown(socket.SHUT_RDWR)
        # If its connection ends, the helper is killed. It removes its addresses first.
        self.process.wait(timeout_s=LIMIT_S)
        super().close()

    def see(self) -> InterfacesChanged:
        """The next state that it reports."""
        while not (line := self.hear()).startswith("seen "):
            assert not line.startswith("done "), line
        self.seen = parse_snapshot(line.removeprefix("seen "))
        return self.seen

    def do(self, verb: str, *words: str) -> str:
        """Have it do something. Returns the error, "" if there was none."""
        self._deed += 1
        self.say(" ".join((verb, str(self._deed), *words)))
        return self.done(self._deed)

    def take(self, address: str, prefix: int) -> None:
        """Add an address and announce it: neighbours may still know it from another host."""
        assert self.do("put", address, str(prefix), "pub0") == ""
        self.say(f"announce {address} pub0")

    def done(self, deed: int) -> str:
        """Wait until it has finished. Returns the error, "" if there was none."""
        while not (line := self.hear()).startswith("done "):
            if line.startswith("seen "):
                self.seen = parse_snapshot(line.removeprefix("seen "))
        _verb, number, *error = line.split(" ", 2)
        assert int(number) == deed
        return "".join(error)

    def hear_until(self, line: str) -> None:
        """Wait until it sends this line."""
        while self.hear() != line:
            pass

    def see_until(self, place: HostAddress, *, stands: bool) -> None:
        """Wait until it reports that the address is on the interface, or is not."""
        while (place in self.seen.addresses) != stands:
            self.see()
