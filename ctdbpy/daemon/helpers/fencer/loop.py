# SPDX-License-Identifier: GPL-3.0-or-later
"""The fencer's event loop: executes the daemon's requests on several devices concurrently."""

from __future__ import annotations

import errno
import gc
import select
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.daemon.helpers.fencer.device_protocol import Ask, DeviceError, Power, Talk, TimeUp, status, switch
from ctdbpy.daemon.helpers.fencer.devices import NetworkDevice
from ctdbpy.daemon.helpers.fencer.ipc import Answer, Deed, Order, Stop, pack, take
from ctdbpy.daemon.helpers.fencer.shared_memory import Mailbox

DATAGRAM_BYTES: Final = 2048
#: The kernel had no memory for a datagram. It is sent again after SEND_RETRY_S.
_NO_MEMORY: Final = (errno.ENOBUFS, errno.ENOMEM)
SOON_S: Final = 0.01


@dataclass(slots=True, eq=False)
class _Job:
    order: Order
    device: NetworkDevice
    power: Power
    talk: Talk[str]
    ends_s: float
    #: When the current wait is over.
    due_s: float = 0.0
    #: A request for which the kernel had no memory.
    unsent: Ask | None = None


class Loop:
    """Call `run`; it returns when the daemon's end of the socket is closed."""

    def __init__(
        self,
        daemon: socket.socket,
        orders: Mailbox,
        answers: Mailbox,
        devices: Sequence[NetworkDevice],
    ) -> None:
        self._daemon = daemon
        self._orders = orders
        self._answers = answers
        self._devices = devices
        self._jobs: dict[int, _Job] = {}
        self._received = bytearray()
        self._poll = select.poll()
        self._poll.register(daemon, select.POLLIN)
        self._poll.register(orders.wake_fd, select.POLLIN)

    def run(self) -> None:
        """Serve the daemon until it ends."""
        while True:
            now_s = time.monotonic()
            waits = [min(job.due_s, job.ends_s) - now_s for job in self._jobs.values()]
            if not waits:
                gc.collect()
            timeout_ms = max(0.0, min(waits)) * 1000 if waits else None
            for fd, _events in self._poll.poll(timeout_ms):
                if fd == self._daemon.fileno():
                    return
                if fd == self._orders.wake_fd:
                    self._take_orders()
                elif (job := self._job_at(fd)) is not None:
                    self._hear(job)
            now_s = time.monotonic()
            for job in tuple(self._jobs.values()):
                if now_s >= job.ends_s:
                    self._advance(job, None, is_over=True)
                elif now_s >= job.due_s and job.unsent is not None:
                    self._send(job, job.unsent)
                elif now_s >= job.due_s:
                    self._advance(job, None)

    def _take_orders(self) -> None:
        self._received += self._orders.read()
        for message in take(self._received):
            match message:
                case Order():
                    self._begin(message)
                case Stop(number) if number in self._jobs:
                    self._end(self._jobs[number], Answer(number, error="it was cancelled"))
                case _:
                    pass

    def _job_of(self, device: NetworkDevice) -> _Job | None:
        return next((job for job in self._jobs.values() if job.device is device), None)

    def _job_at(self, fd: int) -> _Job | None:
        return next((job for job in self._jobs.values() if job.device.socket.fileno() == fd), None)

    def _begin(self, order: Order) -> None:
        device = self._devices[order.device]
        if (other := self._job_of(device)) is not None:
            # A fence must not wait for a status query.
            text = f"the device was needed to switch the node {order.deed.value}"
            self._end(other, Answer(other.order.number, error=text))
        if order.deed is Deed.STATUS:
            # A status query is not urgent, so reread the secrets: the administrator may have fixed a file.
            device.read_secrets()
        try:
            power = device.power()
            device.connect()
        except DeviceError as error:
            self._tell(Answer(order.number, error=str(error)))
            return
        talk = status(power) if order.deed is Deed.STATUS else switch(power, on=order.deed is Deed.ON)
        job = _Job(order, device, power, talk, time.monotonic() + order.limit_s)
        self._jobs[order.number] = job
        self._poll.register(device.socket, select.POLLIN)
        self._advance(job, None)

    def _hear(self, job: _Job) -> None:
        try:
            data = job.device.socket.recv(DATAGRAM_BYTES)
        except BlockingIOError:
            return
        except OSError as error:
            self._fail(job, error)
            return
        self._advance(job, data)

    def _advance(self, job: _Job, data: bytes | None, *, is_over: bool = False) -> None:
        """Resume the exchange with a datagram, with None after a wait, or with `DeviceTimeout`."""
        number = job.order.number
        try:
            ask: Ask = job.talk.throw(TimeUp()) if is_over else job.talk.send(data)
            while ask.new_port:
                self._leave_port(job, ask.data)
                self._poll.register(job.device.socket, select.POLLIN)
                job.device.connect()
                ask = job.talk.send(None)
        except StopIteration as end:
            self._end(job, Answer(number, state=end.value))
        except TimeUp:
            self._end(job, Answer(number, error=f"it has not finished in {job.order.limit_s:g} s"))
        except DeviceError as error:
            self._end(job, Answer(number, error=str(error)))
        else:
            self._send(job, ask)

    def _send(self, job: _Job, ask: Ask) -> None:
        if ask.data is not None:
            try:
                job.device.socket.send(ask.data)
            except OSError as error:
                if error.errno in _NO_MEMORY:
                    job.unsent, job.due_s = ask, time.monotonic() + SOON_S
                else:
                    self._fail(job, error)
                return
        if ask.wait_s is not None:
            job.unsent, job.due_s = None, time.monotonic() + ask.wait_s

    def _fail(self, job: _Job, error: OSError) -> None:
        why = "nothing answers at its port" if isinstance(error, ConnectionRefusedError) else error.strerror
        self._end(job, Answer(job.order.number, error=f"it cannot be reached: {why}"))

    def _end(self, job: _Job, answer: Answer) -> None:
        job.talk.close()
        del self._jobs[job.order.number]
        self._tell(answer)
        self._leave_port(job, job.power.close())

    def _leave_port(self, job: _Job, last: bytes | None) -> None:
        """Log out without waiting for an answer. If the datagram is lost, the session expires by itself."""
        if last is not None:
            with suppress(OSError):
                job.device.socket.send(last)
        self._poll.unregister(job.device.socket)
        job.device.change_port()

    def _tell(self, answer: Answer) -> None:
        self._answers.write(pack(answer))
