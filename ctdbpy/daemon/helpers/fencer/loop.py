# SPDX-License-Identifier: GPL-3.0-or-later
"""The fencer's event loop: executes the daemon's requests on several devices concurrently."""

from __future__ import annotations

import errno
import gc
import select
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.daemon.helpers.fencer.device_protocol import (
    DeviceError,
    DeviceTimeout,
    Exchange,
    PowerDevice,
    PowerState,
    SendAndWait,
    status,
    switch,
)
from ctdbpy.daemon.helpers.fencer.devices import NetworkDevice
from ctdbpy.daemon.helpers.fencer.handshake import DaemonChannel
from ctdbpy.daemon.helpers.fencer.ipc import CancelRequest, FenceAction, FenceReply, FenceRequest

DATAGRAM_BYTES: Final = 2048
#: The kernel had no memory for a datagram. It is sent again after SEND_RETRY_S.
_NO_MEMORY: Final = (errno.ENOBUFS, errno.ENOMEM)
SEND_RETRY_S: Final = 0.01


@dataclass(slots=True, eq=False)
class _Job:
    request: FenceRequest
    device: NetworkDevice
    power: PowerDevice
    exchange: Exchange[PowerState]
    deadline_s: float
    #: When the current wait is over.
    due_s: float = 0.0
    #: A request for which the kernel had no memory.
    unsent: SendAndWait | None = None


class FencerLoop:
    """Call `run`; it returns when the daemon's end of the socket is closed."""

    def __init__(self, daemon: DaemonChannel, devices: Sequence[NetworkDevice]) -> None:
        self._daemon = daemon
        self._devices = devices
        self._jobs: dict[int, _Job] = {}
        self._poll = select.poll()
        self._poll.register(daemon.socket, select.POLLIN)
        self._poll.register(daemon.requests.wake_fd, select.POLLIN)

    def run(self) -> None:
        """Serve the daemon until it ends."""
        while True:
            now_s = time.monotonic()
            waits = [min(job.due_s, job.deadline_s) - now_s for job in self._jobs.values()]
            if not waits:
                gc.collect()
            timeout_ms = max(0.0, min(waits)) * 1000 if waits else None
            for fd, _events in self._poll.poll(timeout_ms):
                if fd == self._daemon.socket.fileno():
                    return
                if fd == self._daemon.requests.wake_fd:
                    self._handle_requests()
                elif (job := self._job_for_fd(fd)) is not None:
                    self._receive(job)
            now_s = time.monotonic()
            for job in tuple(self._jobs.values()):
                if now_s >= job.deadline_s:
                    self._advance(job, None, timed_out=True)
                elif now_s >= job.due_s and job.unsent is not None:
                    self._send(job, job.unsent)
                elif now_s >= job.due_s:
                    self._advance(job, None)

    def _handle_requests(self) -> None:
        for message in self._daemon.read():
            match message:
                case FenceRequest():
                    self._begin(message)
                case CancelRequest(request_id) if request_id in self._jobs:
                    self._finish(self._jobs[request_id], FenceReply(request_id, error="it was cancelled"))
                case _:
                    pass

    def _job_for_device(self, device: NetworkDevice) -> _Job | None:
        return next((job for job in self._jobs.values() if job.device is device), None)

    def _job_for_fd(self, fd: int) -> _Job | None:
        return next((job for job in self._jobs.values() if job.device.socket.fileno() == fd), None)

    def _begin(self, request: FenceRequest) -> None:
        device = self._devices[request.device]
        if (other := self._job_for_device(device)) is not None:
            if request.action is FenceAction.STATUS and other.request.action is not FenceAction.STATUS:
                text = f"the device is busy switching the node {other.request.action.value}"
                self._daemon.send(FenceReply(request.request_id, error=text))
                return
            # A fence must not wait for a status query.
            text = f"the device was needed to switch the node {request.action.value}"
            self._finish(other, FenceReply(other.request.request_id, error=text))
        if request.action is FenceAction.STATUS:
            # A status query is not urgent, so reread the secrets: the administrator may have fixed a file.
            device.read_secrets()
        try:
            power = device.new_session()
            device.connect()
        except DeviceError as error:
            self._daemon.send(FenceReply(request.request_id, error=str(error)))
            return
        exchange = (
            status(power)
            if request.action is FenceAction.STATUS
            else switch(power, on=request.action is FenceAction.ON)
        )
        job = _Job(request, device, power, exchange, time.monotonic() + request.timeout_s)
        self._jobs[request.request_id] = job
        self._poll.register(device.socket, select.POLLIN)
        self._advance(job, None)

    def _receive(self, job: _Job) -> None:
        try:
            data = job.device.socket.recv(DATAGRAM_BYTES)
        except BlockingIOError:
            return
        except OSError as error:
            self._fail(job, error)
            return
        self._advance(job, data)

    def _advance(self, job: _Job, data: bytes | None, *, timed_out: bool = False) -> None:
        """Resume the exchange with a datagram, with None after a wait, or with `DeviceTimeout`."""
        request_id = job.request.request_id
        try:
            step: SendAndWait = job.exchange.throw(DeviceTimeout()) if timed_out else job.exchange.send(data)
            while step.new_port:
                self._log_out(job, step.data)
                self._poll.register(job.device.socket, select.POLLIN)
                job.device.connect()
                step = job.exchange.send(None)
        except StopIteration as end:
            self._finish(job, FenceReply(request_id, end.value.state, has_switched=end.value.has_switched))
        except DeviceTimeout:
            self._finish(
                job, FenceReply(request_id, error=f"it has not finished in {job.request.timeout_s:g} s")
            )
        except DeviceError as error:
            self._finish(job, FenceReply(request_id, error=str(error)))
        else:
            self._send(job, step)

    def _send(self, job: _Job, step: SendAndWait) -> None:
        if step.data is not None:
            try:
                job.device.socket.send(step.data)
            except OSError as error:
                if error.errno in _NO_MEMORY:
                    job.unsent, job.due_s = step, time.monotonic() + SEND_RETRY_S
                else:
                    self._fail(job, error)
                return
        if step.wait_s is not None:
            job.unsent, job.due_s = None, time.monotonic() + step.wait_s

    def _fail(self, job: _Job, error: OSError) -> None:
        reason = (
            "nothing answers at its port" if isinstance(error, ConnectionRefusedError) else error.strerror
        )
        self._finish(job, FenceReply(job.request.request_id, error=f"it cannot be reached: {reason}"))

    def _finish(self, job: _Job, answer: FenceReply) -> None:
        job.exchange.close()
        del self._jobs[job.request.request_id]
        self._daemon.send(answer)
        self._log_out(job, job.power.close())

    def _log_out(self, job: _Job, logout: bytes | None) -> None:
        """Log out without waiting for an answer. If the datagram is lost, the session expires by itself."""
        if logout is not None:
            with suppress(OSError):
                job.device.socket.send(logout)
        self._poll.unregister(job.device.socket)
        job.device.change_port()
