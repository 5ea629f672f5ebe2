# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's interface to a helper that keeps working when the host is out of memory.

Requests and replies go through preallocated memory (`helpers.fencer.shared_memory`). A helper that exits is
restarted.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Final

from ctdbpy.daemon.helpers.fencer import ipc
from ctdbpy.daemon.helpers.fencer.ipc import FenceAction, FenceReply, Message
from ctdbpy.daemon.helpers.fencer.shared_memory import Mailbox, make_memory, make_wake_fd
from ctdbpy.daemon.processes.spawn import start_helper
from ctdbpy.errors import HostError
from ctdbpy.host.process.children import Child, Children

log = logging.getLogger("ctdbpy.daemon")

#: A process that exits is restarted after this time.
RESTART_DELAY_S: Final = 1.0
#: After a request's timeout, the process has this much more time to reply.
HANG_MARGIN_S: Final = 2.0


@dataclass(eq=False, repr=False)
class PreallocatedProcess:
    """Runs one process. `on_message` gets all messages except answers and lines for the log."""

    children: Children
    module: str
    name: str
    _: KW_ONLY
    on_message: Callable[[Message], None] = lambda _message: None
    on_start: Callable[[], None] = lambda: None

    def __post_init__(self) -> None:
        self._hello: Message | None = None
        self._descriptors: Sequence[int] = ()
        self._child: Child | None = None
        self._socket: socket.socket | None = None
        self._received = bytearray()
        self._requests: Mailbox | None = None
        self._replies: Mailbox | None = None
        self._pending: dict[int, asyncio.Future[FenceReply]] = {}
        self._request_id = 0
        self._restart_timer: asyncio.TimerHandle | None = None

    def start(self, hello: Message, descriptors: Sequence[int] = ()) -> None:
        """Start the process and send it `hello`. The caller keeps ownership of the descriptors."""
        self._hello, self._descriptors = hello, descriptors
        self._start()

    def stop(self, reason: str, *, kill: bool = True) -> None:
        """Stop the process, and fail pending requests. Without `kill` it exits when it sees EOF."""
        self._hello = None
        self._close(reason, kill=kill)

    async def request(
        self,
        device: int,
        action: FenceAction,
        timeout_s: float,
        register_cancel: Callable[[Callable[[], None]], None],
        *,
        kill: bool = True,
    ) -> FenceReply:
        """Send a request to a device. `register_cancel` gets a function that cancels the request.

        kill: if the process does not reply in time, kill and restart it.
        """
        if self._socket is None and self._hello is not None:
            self._start()
        if self._socket is None:
            return FenceReply(0, error=f"{self.name} does not run")
        self._request_id += 1
        request_id = self._request_id
        answer: asyncio.Future[FenceReply] = asyncio.get_running_loop().create_future()
        self._pending[request_id] = answer
        self.send(ipc.FenceRequest(request_id, device, action, timeout_s))
        register_cancel(lambda: self._cancel(request_id))
        try:
            async with asyncio.timeout(timeout_s + HANG_MARGIN_S if kill else timeout_s):
                return await answer
        except TimeoutError:
            if not kill:
                self.send(ipc.CancelRequest(request_id))
                return FenceReply(request_id, error=f"no answer in {timeout_s:g} s")
            self._on_exit("it hangs")
            return FenceReply(request_id, error=f"{self.name} hangs, and was started again")
        finally:
            self._pending.pop(request_id, None)

    def send(self, message: Message) -> None:
        """Send a message if the process runs."""
        if self._requests is not None and not self._requests.write(ipc.pack(message)):
            self._on_exit("it does not read its requests")

    def _cancel(self, request_id: int) -> None:
        if request_id in self._pending and self._socket is not None:
            self.send(ipc.CancelRequest(request_id))

    # -- the process ----------------------------------------------------------------------------------

    def _start(self) -> None:
        if self._restart_timer is not None:
            self._restart_timer.cancel()
        if self._hello is None:
            return
        try:
            # See ctdbpy.daemon.helpers.fencer.memory.
            environ = {"PYTHONMALLOC": "malloc"}
            self._child, self._socket = start_helper(self.children, self.module, environ=environ)
        except HostError as error:
            log.error("%s; trying again in %g s", error, RESTART_DELAY_S)
            self._restart_timer = asyncio.get_running_loop().call_later(RESTART_DELAY_S, self._start)
            return
        fd, memory = make_memory()
        self._requests = Mailbox(memory, ipc.TO_FENCER, make_wake_fd())
        self._replies = Mailbox(memory, ipc.TO_DAEMON, make_wake_fd())
        loop = asyncio.get_running_loop()
        loop.add_reader(self._socket.fileno(), self._on_exit, "its end of the socket is closed")
        loop.add_reader(self._replies.wake_fd, self._on_readable, self._replies)
        try:
            fds = [fd, self._requests.wake_fd, self._replies.wake_fd, *self._descriptors]
            hello = ipc.pack(self._hello)
            sent = socket.send_fds(self._socket, [hello], fds)
            assert sent == len(hello), "a socket takes more than this at once"
        except OSError as error:
            self._on_exit(error.strerror or "it ended at once")
        else:
            self.on_start()
        finally:
            os.close(fd)

    def _on_exit(self, reason: str) -> None:
        log.error("%s has ended (%s); it is started again", self.name, reason)
        self._close(f"{self.name} has ended", kill=True)
        self._restart_timer = asyncio.get_running_loop().call_later(RESTART_DELAY_S, self._start)

    def _close(self, reason: str, *, kill: bool) -> None:
        if self._restart_timer is not None:
            self._restart_timer.cancel()
        if self._child is not None and kill:
            # Before its socket closes, from which it would conclude that the daemon has exited.
            self._child.kill()
        if self._socket is not None:
            loop = asyncio.get_running_loop()
            loop.remove_reader(self._socket.fileno())
            self._socket.close()
        for mailbox in (self._requests, self._replies):
            if mailbox is not None:
                asyncio.get_running_loop().remove_reader(mailbox.wake_fd)
                os.close(mailbox.wake_fd)
        self._socket = self._child = self._requests = self._replies = None
        self._received.clear()
        for request_id, answer in self._pending.items():
            if not answer.done():
                answer.set_result(FenceReply(request_id, error=reason))

    def _on_readable(self, replies: Mailbox) -> None:
        self._received += replies.read()
        for message in ipc.pop_messages(self._received):
            match message:
                case FenceReply(request_id):
                    if request_id in self._pending and not self._pending[request_id].done():
                        self._pending[request_id].set_result(message)
                case ipc.LogLine(succeeded, text):
                    log.log(logging.INFO if succeeded else logging.WARNING, "%s: %s", self.name, text)
                case _:
                    self.on_message(message)
