# SPDX-License-Identifier: GPL-3.0-or-later
"""Puts load on SMB servers: a program on a client's host that reads an order per line and answers each.

    python -m benchmarks.smb_load

Orders and answers are JSON objects. `smb_questions` gives the orders. Each connection repeats one kind of
work, and sends the next request when it has the answer to the one before.
"""

from __future__ import annotations

import json
import random
import select
import sys
import time
from collections.abc import Callable, Generator, Sequence
from typing import Any

from ctdbpy.errors import LabError
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.smb import Request, SmbConnection, SmbResponse

SHARE = "share"
#: What the directories of this work have in them, made by `prepare`.
FILES = 1000
LISTED = 100
_LOCK_BYTES = 16

Work = Generator[Request, SmbResponse, None]


class Client:
    """A connection and its work."""

    def __init__(self, number: int, address: str, login: Sequence[str]) -> None:
        self.number = number
        self.connection = SmbConnection(address, SHARE, *login)
        self.random = random.Random(number)
        #: Of the file or directory that stays open.
        self.handle = b""
        #: How often the server has told of a change.
        self.notified = 0
        self._watching = -1
        self._awaited = -1
        self._work: Work | None = None
        self._begun_s = 0.0

    def open(self, name: str, options: int = 0) -> None:
        """Open the file or directory that stays open."""
        request = smb.create(name, smb.READ_AND_WRITE, smb.OPEN, options)
        self.handle = self.connection.call(request).handle

    def watch(self) -> None:
        """Ask for the next change in the directory that stays open."""
        self._watching = self.connection.send(smb.watch(self.handle))

    def leave(self) -> None:
        """Close what stayed open, which also ends the watch."""
        if self.handle:
            self._awaited, self._watching = self.connection.send(smb.close(self.handle)), -1
            self.handle = b""
            while self._awaited not in [answer.message_id for answer in self.connection.receive()]:
                pass

    def begin(self, kind: Callable[[Client], Work]) -> None:
        """Send the first request of a new piece of work."""
        self._begun_s = time.monotonic()
        self._work = kind(self)
        self._awaited = self.connection.send(next(self._work))

    def take(self, answer: SmbResponse) -> float | None:
        """Go on after an answer. Returns how long this piece of work took if it is done now."""
        if answer.message_id == self._watching:
            self.notified += 1
            self.watch()
        if answer.message_id != self._awaited:
            return None
        if answer.status not in (smb.OK, smb.NO_MORE_FILES):
            raise LabError(f"the SMB server refused a request: status {answer.status:#x}")
        assert self._work is not None, "an answer is awaited"
        try:
            self._awaited = self.connection.send(self._work.send(answer))
        except StopIteration:
            return time.monotonic() - self._begun_s
        return None


# -- kinds of work -------------------------------------------------------------------------------


def open_many(client: Client) -> Work:
    """Open and close one of many files in a directory."""
    name = f"many\\{client.random.randrange(FILES)}"
    opened = yield smb.create(name, smb.READ_ATTRIBUTES, smb.OPEN)
    yield smb.close(opened.handle)


def create_and_delete(client: Client) -> Work:
    """Create a file and delete it."""
    name = f"new\\{client.number}-{client.random.randrange(1 << 60)}"
    access = smb.READ_AND_WRITE | smb.DELETE
    created = yield smb.create(name, access, smb.CREATE_NEW, smb.DELETE_ON_CLOSE)
    yield smb.close(created.handle)


def lock_range(client: Client) -> Work:
    """Lock a range of a file that all clients have open, and unlock it."""
    offset = client.number * _LOCK_BYTES
    yield smb.lock(client.handle, offset, _LOCK_BYTES, smb.LOCK_NOW)
    yield smb.lock(client.handle, offset, _LOCK_BYTES, smb.UNLOCK)


def list_and_change(client: Client) -> Work:
    """Create and delete a file in a directory that all clients watch, then list the directory."""
    name = f"listed\\new-{client.number}"
    created = yield smb.create(name, smb.DELETE, smb.CREATE_NEW, smb.DELETE_ON_CLOSE)
    yield smb.close(created.handle)
    answer = yield smb.list_directory(client.handle, first=True)
    while answer.status == smb.OK:
        answer = yield smb.list_directory(client.handle, first=False)


KINDS = {kind.__name__: kind for kind in (open_many, create_and_delete, lock_range, list_and_change)}


class Load:
    """Carries out orders. Each one calls the method of the same name."""

    def __init__(self) -> None:
        self._clients: list[Client] = []
        self._idle: list[SmbConnection] = []

    def prepare(self, address: str, login: Sequence[str]) -> dict[str, Any]:
        """Make the files and directories that the work needs."""
        connection = SmbConnection(address, SHARE, *login)
        for directory, count in (("many", FILES), ("new", 0), ("listed", LISTED)):
            self._make(connection, directory, smb.DIRECTORY)
            for number in range(count):
                self._make(connection, f"{directory}\\{number}")
        self._make(connection, "locked")
        connection.close()
        return {}

    @staticmethod
    def _make(connection: SmbConnection, name: str, options: int = 0) -> None:
        made = connection.call(smb.create(name, smb.READ_AND_WRITE, smb.OPEN_IF, options))
        connection.call(smb.close(made.handle))

    def connect(self, addresses: Sequence[str], clients: int, login: Sequence[str]) -> dict[str, Any]:
        """Connect this many clients to each server."""
        places = [address for _ in range(clients) for address in addresses]
        self._clients = [Client(number, address, login) for number, address in enumerate(places)]
        return {}

    def idle(self, addresses: Sequence[str], sessions: int, login: Sequence[str]) -> dict[str, Any]:
        """Open sessions that do nothing, spread over the servers. With 0, end them."""
        for connection in self._idle:
            connection.close()
        self._idle = [
            SmbConnection(addresses[number % len(addresses)], SHARE, *login) for number in range(sessions)
        ]
        return {}

    def run(self, kind: str, duration_s: float) -> dict[str, Any]:
        """Repeat one kind of work on all connections."""
        for client in self._clients:
            client.notified = 0
            if kind == "lock_range":
                client.open("locked")
            elif kind == "list_and_change":
                client.open("listed", smb.DIRECTORY)
                client.watch()
        began_s = time.monotonic()
        took_s = self._repeat(KINDS[kind], began_s + duration_s)
        elapsed_s = time.monotonic() - began_s
        for client in self._clients:
            client.leave()
        return {
            "took_ms": [round(each * 1000, 3) for each in took_s],
            "elapsed_s": elapsed_s,
            "notified": sum(client.notified for client in self._clients),
        }

    def _repeat(self, kind: Callable[[Client], Work], until_s: float) -> list[float]:
        """Work until the time is up, and finish what has begun. Returns how long each piece took."""
        took_s = []
        clients = {client.connection.fileno(): client for client in self._clients}
        busy = len(clients)
        with select.epoll() as poller:
            for number, client in clients.items():
                poller.register(number, select.EPOLLIN)
                client.begin(kind)
            while busy:
                for number, _event in poller.poll():
                    client = clients[number]
                    for answer in client.connection.receive():
                        done_s = client.take(answer)
                        if done_s is None:
                            continue
                        took_s.append(done_s)
                        if time.monotonic() < until_s:
                            client.begin(kind)
                        else:
                            busy -= 1
        return took_s


def main() -> None:
    """Carry out orders until stdin ends."""
    load = Load()
    for line in sys.stdin:
        order = json.loads(line)
        before_ns = time.process_time_ns()
        answer: dict[str, Any] = getattr(load, order.pop("do"))(**order)
        answer["own_cpu_ns"] = time.process_time_ns() - before_ns
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
