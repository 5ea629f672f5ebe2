# SPDX-License-Identifier: GPL-3.0-or-later
"""The mounts of SMB clients. They know nothing of the cluster but one address."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from itertools import count
from random import Random
from typing import Final

from ctdbpy.sim.smb.hosts import SmbHost
from ctdbpy.sim.smb.network import PublicNetwork, Socket
from ctdbpy.sim.smb.servers import Samba, Smbd
from ctdbpy.wire.forwarding import SMB_PORT
from ctdbpy.wire.structures import Connection, SockAddr

#: A client repeats a SYN or a request that is not acknowledged after this time.
RETRY_S: Final = 0.2
#: A client that waits for an answer sends an echo after this time.
ECHO_S: Final = 30.0
#: Clients compete for these.
LOCKS: Final = ("a", "b", "c", "d")


class Request(Enum):
    """Only those that change a record need the daemon."""

    OPEN = auto()
    WRITE = auto()
    CLOSE = auto()
    LOG_OFF = auto()


@dataclass(frozen=True, slots=True)
class Habits:
    """How a program uses its mount: writes to each file, the pauses between them and between files."""

    writes: tuple[int, int]
    busy_pause_s: tuple[float, float]
    idle_pause_s: tuple[float, float]
    log_off_share: float = 0.0


HABITS: Final = (
    # It never closes its file, and writes often or seldom.
    Habits((10**6, 10**6), (0.02, 0.5), (0.0, 0.1)),
    Habits((10**6, 10**6), (0.5, 20.0), (0.0, 0.1)),
    # It works in bursts. Its pauses are about as long as a drain waits for.
    Habits((0, 3), (0.01, 1.0), (0.3, 1.2)),
    Habits((0, 4), (0.01, 0.3), (0.1, 6.0)),
    # It connects for each job.
    Habits((1, 6), (0.01, 0.8), (0.0, 0.5), log_off_share=0.8),
)


class Mount:
    """One session, which is set up again when it is lost.

    ports: the unused ports of the client.
    """

    def __init__(
        self, network: PublicNetwork, samba: Samba, client: str, address: str, ports: Iterator[int]
    ) -> None:
        self.client = client
        self.address = address
        self._network = network
        self._world = network.world
        self._samba = samba
        self._ports = ports
        self._random = Random(f"mount {client} {next(ports)} of {network.world.seed}")
        self.habits = self._random.choice(HABITS)
        #: The session gets a second connection, to any address of its node (multichannel).
        self.has_channels = self._random.random() < 0.3
        #: Its connections, as far as it knows.
        self.sockets: list[Socket] = []
        self.smbd: Smbd | None = None
        #: It has sent a SYN or a request, and waits.
        self.is_waiting = False
        #: It closes its file, and then does nothing. With `logs_off`, it ends its session, too.
        self.is_stopped = self.logs_off = False
        #: Called with each new connection and each answer, and when its last connection has ended.
        self.on_connected: Callable[[Socket], None] = lambda _socket: None
        self.on_answered: Callable[[Smbd, Socket], None] = lambda _smbd, _socket: None
        self.on_lost: Callable[[Smbd], None] = lambda _smbd: None
        self._request: tuple[Request, Socket] | None = None
        self._writes_left = 0
        self._turns = count(1)
        self._turn = 0

    @property
    def is_retransmitting(self) -> bool:
        """It keeps sending packets, so it needs no tickle."""
        return self.is_waiting and (self._request is None or not self._request[1].is_unanswered)

    def wake(self, delay_s: float = 0.0) -> None:
        """Take the next step after this time, and not at any other."""
        turn = self._turn = next(self._turns)
        self._world.later(delay_s, lambda: self._step() if self._turn == turn else None)

    def _step(self) -> None:
        self.is_waiting = True
        if self.smbd is None:
            self._set_up_session()
            return
        if self._request is None and (request := self._choose(self.smbd)):
            self._request = request, self._random.choice(self.sockets)
        if self._request is None:
            self.is_waiting = False
        else:
            self.wake(RETRY_S)
            self._advance(self.smbd, *self._request)

    def _set_up_session(self) -> None:
        if self.is_stopped:
            self.is_waiting = False
            return
        host = self._network.deliver(self.client, self.address)
        if isinstance(host, SmbHost) and host.can_answer(self.address) and host.node.accepts_clients:
            self.smbd = self._samba.fork(host)
            self._connect(self.smbd, self.address)
        self.wake(RETRY_S)

    def _connect(self, smbd: Smbd, address: str) -> None:
        endpoints = Connection(SockAddr(self.client, next(self._ports)), SockAddr(address, SMB_PORT))
        socket = Socket(endpoints, smbd.host, self._world.now_s)
        socket.on_client_closed = lambda: self._on_closed(socket)
        self.on_connected(socket)
        self._network.sockets[endpoints] = smbd.host.sockets[endpoints] = socket
        self.sockets.append(socket)
        smbd.adopt(socket)

    def _add_channel(self, smbd: Smbd) -> None:
        host = smbd.host
        address = self._random.choice((self.address, host.fixed_address, *sorted(host.assigned)))
        if self._network.deliver(self.client, address) is host and host.can_answer(address):
            self._connect(smbd, address)

    def _choose(self, smbd: Smbd) -> Request | None:
        if smbd.open_files:
            return Request.WRITE if self._writes_left and not self.is_stopped else Request.CLOSE
        if self.is_stopped:
            return Request.LOG_OFF if self.logs_off else None
        has_worked = self._writes_left < 0
        return (
            Request.LOG_OFF
            if has_worked and self._random.random() < self.habits.log_off_share
            else Request.OPEN
        )

    def _advance(self, smbd: Smbd, request: Request, socket: Socket) -> None:
        now_s = self._world.now_s
        if not socket.is_unanswered or now_s - socket.last_data_s > ECHO_S:
            if not self._network.transmit(socket):
                return
            socket.is_unanswered, socket.last_data_s = True, now_s
        is_ready = smbd.is_running and socket.is_open_on_server and socket.registered_s <= now_s
        if not is_ready or not smbd.host.can_answer(socket.address):
            return
        if request is Request.WRITE or smbd.node.is_serving:
            socket.is_unanswered, socket.last_data_s = False, now_s
            self._request, self.is_waiting = None, False
            self.on_answered(smbd, socket)
            self._execute(smbd, request)

    def _execute(self, smbd: Smbd, request: Request) -> None:
        random = self._random
        match request:
            case Request.OPEN:
                smbd.open_files, self._writes_left = 1, random.randint(*self.habits.writes)
                self._samba.try_lock(smbd, random.choice(LOCKS))
                if self.has_channels and len(self.sockets) == 1:
                    self._add_channel(smbd)
            case Request.WRITE:
                self._writes_left -= 1
                if not smbd.lock:
                    self._samba.try_lock(smbd, random.choice(LOCKS))
            case Request.CLOSE:
                smbd.open_files, self._writes_left = 0, -1
                self._samba.unlock(smbd)
            case Request.LOG_OFF:
                smbd.exit()
        pause_s = self.habits.busy_pause_s if smbd.open_files else self.habits.idle_pause_s
        self.wake(0.0 if self.is_stopped else random.uniform(*pause_s))

    def _on_closed(self, socket: Socket) -> None:
        self.sockets.remove(socket)
        if self._request is not None and self._request[1] is socket:
            self._request = None
        if not self.sockets and self.smbd is not None:
            self.on_lost(self.smbd)
            self.smbd, self._writes_left = None, 0
            self.wake(self._random.uniform(0.0, 0.01))
