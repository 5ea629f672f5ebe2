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
from typing import Final

from ctdbpy.daemon.helpers.fencer.ipc import (
    TO_DAEMON,
    TO_FENCER,
    Answer,
    Deed,
    Message,
    Note,
    Order,
    Stop,
    pack,
    take,
)
from ctdbpy.daemon.helpers.fencer.shared_memory import Mailbox, make_memory, make_wake_fd
from ctdbpy.daemon.processes.spawn import start_helper
from ctdbpy.errors import HostError
from ctdbpy.host.process.children import Child, Children

log = logging.getLogger("ctdbpy.daemon")

#: A process that exits is restarted after this time.
AGAIN_S: Final = 1.0
#: After a request's timeout, the process has this much more time to reply.
HANGS_S: Final = 2.0


class ReservedProcess:
    """Runs one process. `on_message` gets all messages except answers and lines for the log."""

    def __init__(
        self,
        children: Children,
        module: str,
        name: str,
        *,
        on_message: Callable[[Message], None] = lambda _message: None,
        on_start: Callable[[], None] = lambda: None,
    ) -> None:
        self._children = children
        self._module = module
        self._name = name
        self._on_message = on_message
        self._on_start = on_start
        self._hello: Message | None = None
        self._descriptors: Sequence[int] = ()
        self._child: Child | None = None
        self._socket: socket.socket | None = None
        self._received = bytearray()
        self._orders: Mailbox | None = None
        self._answers: Mailbox | None = None
        self._waiting: dict[int, asyncio.Future[Answer]] = {}
        self._number = 0
        self._again: asyncio.TimerHandle | None = None

    @property
    def pid(self) -> int | None:
        """The process id, None while none runs."""
        return self._child.pid if self._child is not None else None

    def start(self, hello: Message, descriptors: Sequence[int] = ()) -> None:
        """Start the process and send it `hello`. The caller keeps ownership of the descriptors."""
        self._hello, self._descriptors = hello, descriptors
        self._start()

    def stop(self, reason: str, *, kills: bool = True) -> None:
        """Stop the process, and fail pending requests. Without `kill` it exits when it sees EOF."""
        self._hello = None
        self._close(reason, kills=kills)

    async def order(
        self,
        device: int,
        deed: Deed,
        limit_s: float,
        on_begin: Callable[[Callable[[], None]], None],
        *,
        kills: bool = True,
    ) -> Answer:
        """Send a request to a device. `register_cancel` gets a function that cancels the request.

        kill: if the process does not reply in time, kill and restart it.
        """
        if self._socket is None and self._hello is not None:
            self._start()
        if self._socket is None:
            return Answer(0, error=f"{self._name} does not run")
        self._number += 1
        number = self._number
        answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        self._waiting[number] = answer
        self.send(Order(number, device, deed, limit_s))
        on_begin(lambda: self._give_up(number))
        try:
            async with asyncio.timeout(limit_s + HANGS_S if kills else limit_s):
                return await answer
        except TimeoutError:
            if not kills:
                self.send(Stop(number))
                return Answer(number, error=f"no answer in {limit_s:g} s")
            self._ended("it hangs")
            return Answer(number, error=f"{self._name} hangs, and was started again")
        finally:
            self._waiting.pop(number, None)

    def send(self, message: Message) -> None:
        """Send a message if the process runs."""
        if self._orders is not None and not self._orders.write(pack(message)):
            self._ended("it does not read its requests")

    def _give_up(self, number: int) -> None:
        if number in self._waiting and self._socket is not None:
            self.send(Stop(number))

    # -- the process ----------------------------------------------------------------------------------

    def _start(self) -> None:
        if self._again is not None:
            self._again.cancel()
            self._again = None
        if self._hello is None:
            return
        try:
            # See ctdbpy.daemon.helpers.fencer.memory.
            environ = {"PYTHONMALLOC": "malloc"}
            self._child, self._socket = start_helper(self._children, self._module, environ=environ)
        except HostError as error:
            log.error("%s; trying again in %g s", error, AGAIN_S)
            self._again = asyncio.get_running_loop().call_later(AGAIN_S, self._start)
            return
        fd, memory = make_memory()
        self._orders = Mailbox(memory, TO_FENCER, make_wake_fd())
        self._answers = Mailbox(memory, TO_DAEMON, make_wake_fd())
        loop = asyncio.get_running_loop()
        loop.add_reader(self._socket.fileno(), self._ended, "its end of the socket is closed")
        loop.add_reader(self._answers.wake_fd, self._readable, self._answers)
        try:
            fds = [fd, self._orders.wake_fd, self._answers.wake_fd, *self._descriptors]
            hello = pack(self._hello)
            sent = socket.send_fds(self._socket, [hello], fds)
            assert sent == len(hello), "a socket takes more than this at once"
        except OSError as error:
            self._ended(error.strerror or "it ended at once")
        else:
            self._on_start()
        finally:
            os.close(fd)

    def _ended(self, reason: str) -> None:
        log.error("%s has ended (%s); it is started again", self._name, reason)
        self._close(f"{self._name} has ended", kills=True)
        self._again = asyncio.get_running_loop().call_later(AGAIN_S, self._start)

    def _close(self, reason: str, *, kills: bool) -> None:
        if self._again is not None:
            self._again.cancel()
            self._again = None
        if self._socket is not None:
            loop = asyncio.get_running_loop()
            loop.remove_reader(self._socket.fileno())
            self._socket.close()
        for mailbox in (self._orders, self._answers):
            if mailbox is not None:
                asyncio.get_running_loop().remove_reader(mailbox.wake_fd)
                os.close(mailbox.wake_fd)
        if self._child is not None and kills:
            self._child.kill()
        self._socket = self._child = self._orders = self._answers = None
        self._received.clear()
        for number, answer in self._waiting.items():
            if not answer.done():
                answer.set_result(Answer(number, error=reason))

    def _readable(self, answers: Mailbox) -> None:
        self._received += answers.read()
        for message in take(self._received):
            match message:
                case Answer(number):
                    if number in self._waiting and not self._waiting[number].done():
                        self._waiting[number].set_result(message)
                case Note(done, text):
                    log.log(logging.INFO if done else logging.WARNING, "%s: %s", self._name, text)
                case _:
                    self._on_message(message)
