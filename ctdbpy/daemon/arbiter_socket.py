# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's UDP socket to its arbiter. It signs the core's requests, and passes on signed replies."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.config.key_file import read_keys
from ctdbpy.core import effects, inputs
from ctdbpy.daemon.loop.tasks import Spawn
from ctdbpy.errors import ConfigError, ProtocolError
from ctdbpy.wire.arbiter import DATAGRAM_BYTES_MAX, Kind, VoteReply, seal, split_endpoint, unseal
from ctdbpy.wire.cluster_keys import ClusterKey

#: The key is read this often, because `ctdbctl arbiter add` may have replaced it. Without replies the socket
#: is made again as often: a connected socket keeps its source address when routes change.
REOPEN_S: Final = 2.0
#: So many earlier sockets stay open, for late replies.
RETIRED_MAX: Final = 8


@dataclass(eq=False, repr=False)
class ArbiterSocket:
    """key_file: the key that the arbiter has, too. step: gives the core an input."""

    key_file: Path
    step: Callable[[inputs.Input], None]
    spawn: Spawn

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._key: ClusterKey | None = None
        self._is_reading = False
        self._udp: socket.socket | None = None
        self._retired: list[socket.socket] = []
        self._address = ""
        self._reopen_s = self._reread_s = 0.0

    def ask(self, effect: effects.AskArbiter) -> None:
        """Send a request. One that cannot be sent is lost, as any datagram may be."""
        if effect.address != self._address or self._loop.time() >= self._reopen_s:
            self._retire(RETIRED_MAX if effect.address == self._address else 0)
            self._address, self._reopen_s = effect.address, self._loop.time() + REOPEN_S
        if not self._is_reading and self._loop.time() >= self._reread_s:
            self._is_reading, self._reread_s = True, self._loop.time() + REOPEN_S
            self.spawn("read the arbiter's key", self._read_key(effect))
        if self._key is not None:
            try:
                (self._udp or self._open()).send(seal(self._key, Kind.REQUEST, effect.request.pack()))
            except OSError as error:
                self.step(inputs.ArbiterAnswered(None, error.strerror or str(error)))

    def close(self) -> None:
        self._retire(0)

    def _retire(self, kept: int) -> None:
        """Send no more from the current socket, and close all but the last `kept` ones."""
        if self._udp is not None:
            self._retired.append(self._udp)
            self._udp = None
        while len(self._retired) > kept:
            udp = self._retired.pop(0)
            self._loop.remove_reader(udp)
            udp.close()

    async def _read_key(self, waiting: effects.AskArbiter) -> None:
        before = self._key
        try:
            if not (keys := await asyncio.to_thread(read_keys, self.key_file)):
                raise ConfigError(f"'{self.key_file}' is missing")
            self._key = keys[0]
        except ConfigError as error:
            self.step(inputs.ArbiterAnswered(None, str(error)))
        if self._key != before and waiting.address == self._address:
            self.ask(waiting)
        self._is_reading = False

    def _open(self) -> socket.socket:
        host, port = split_endpoint(self._address)
        udp = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)
        try:
            udp.setblocking(False)
            udp.connect((host, port))
        except OSError:
            udp.close()
            raise
        self._udp = udp
        self._loop.add_reader(udp, self._receive, udp)
        return udp

    def _receive(self, udp: socket.socket) -> None:
        try:
            datagram = udp.recv(DATAGRAM_BYTES_MAX)
        except BlockingIOError:
            return
        except OSError as error:
            self.step(inputs.ArbiterAnswered(None, error.strerror or str(error)))
            return
        body = b""
        with suppress(ProtocolError):
            body = unseal(datagram, Kind.REPLY, lambda _id: self._key)[1]
        if body:
            self._reopen_s = self._loop.time() + REOPEN_S
            self.step(inputs.ArbiterAnswered(VoteReply.unpack(body)))
