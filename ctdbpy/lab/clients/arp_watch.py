# SPDX-License-Identifier: GPL-3.0-or-later
"""Asks the public network again and again which network card has an address, and writes down every answer.

Run on a client host as `python -m ctdbpy.lab.clients.arp_watch INTERVAL_S INTERFACE OWN_ADDRESS ADDRESS...`.
A line of output is the number of the question, the address, and the card that answered.
"""

from __future__ import annotations

import contextlib
import socket
import struct
import sys
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import count, pairwise
from pathlib import Path

from ctdbpy.lab.lab import Lab

INTERVAL_S = 0.02
_ARP = 0x0806
_SO_RCVBUFFORCE = 33
_FRAME = struct.Struct("!6s6sHHHBBH6s4s6s4s")
_EVERYBODY = b"\xff" * 6


@dataclass(frozen=True, slots=True)
class Answer:
    """One answer to a question: which card has the address."""

    question: int
    address: str
    card: str


class Watch:
    """This program on a host of a lab. It ends with the lab."""

    def __init__(self, lab: Lab, host: str, addresses: Iterable[str], interval_s: float = INTERVAL_S) -> None:
        self._log, self._position = lab.path(host, "/tmp/arp"), 0
        argv = [sys.executable, "-m", __name__, str(interval_s), "pub0", lab.address(host), *addresses]
        lab.spawn(host, argv, self._log, env={"PYTHONPATH": str(Path(__file__).resolve().parents[3])})

    def answers(self) -> list[Answer]:
        return read_answers(self._log.read_text(encoding="ascii"))

    def new_answers(self) -> list[Answer]:
        """The answers since the last call."""
        with self._log.open("rb") as log:
            log.seek(self._position)
            data = log.read()
        self._position += data.rfind(b"\n") + 1
        return read_answers(data.decode())


def read_answers(text: str) -> list[Answer]:
    """All answers written so far. The last line may be incomplete."""
    words = (line.split() for line in text.splitlines(keepends=True) if line.endswith("\n"))
    return [Answer(int(question), address, card) for question, address, card in words]


def longest_silence_s(
    answers: Iterable[Answer], address: str, *, since: int, until: int, interval_s: float = INTERVAL_S
) -> float:
    """The longest time between two questions in which no card answered for an address."""
    heard = sorted({each.question for each in answers if each.address == address})
    moments = [since, *(each for each in heard if since < each < until), until]
    return max(after - before for before, after in pairwise(moments)) * interval_s


def longest_double_s(answers: Iterable[Answer], address: str, *, interval_s: float = INTERVAL_S) -> float:
    """The longest time in which two cards answered for an address."""
    cards: dict[int, set[str]] = {}
    for each in answers:
        if each.address == address:
            cards.setdefault(each.question, set()).add(each.card)
    doubles = {question for question, who in cards.items() if len(who) > 1}
    return max((_run(doubles, first) for first in doubles), default=0) * interval_s


def _run(doubles: set[int], first: int) -> int:
    return next(length for length in count() if first + length not in doubles)


def _questions(own_card: bytes, own: str, addresses: list[str]) -> Iterator[bytes]:
    for address in addresses:
        target = socket.inet_aton(address)
        head = (_EVERYBODY, own_card, _ARP, 1, 0x0800, 6, 4, 1)
        yield _FRAME.pack(*head, own_card, socket.inet_aton(own), bytes(6), target)


def ask(interval_s: float, interface: str, own: str, addresses: list[str]) -> Iterator[list[Answer]]:
    """Ask for all addresses again and again, and yield the answers to each round of questions."""
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ARP)) as wire:
        wire.bind((interface, _ARP))
        wire.setblocking(False)
        # All answers to a question come at once.
        wire.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, max(len(addresses), 32) << 13)
        own_card = wire.getsockname()[4]
        frames = list(_questions(own_card, own, addresses))
        for question in count():
            for frame in frames:
                # The cable may be out for a moment.
                with contextlib.suppress(OSError):
                    wire.send(frame)
            time.sleep(interval_s)
            answers = []
            with contextlib.suppress(BlockingIOError):
                while True:
                    answers += _parse(question, wire.recv(2048), addresses)
            yield answers


def _parse(question: int, data: bytes, addresses: list[str]) -> list[Answer]:
    if len(data) < _FRAME.size:
        return []
    fields = _FRAME.unpack_from(data)
    address = socket.inet_ntoa(fields[9])
    is_answer = fields[7] == 2 and fields[0] != _EVERYBODY and address in addresses
    return [Answer(question, address, fields[8].hex(":"))] if is_answer else []


def main(argv: list[str]) -> None:
    """Ask until killed."""
    interval, interface, own, *addresses = argv
    for answers in ask(float(interval), interface, own, addresses):
        sys.stdout.writelines(f"{each.question} {each.address} {each.card}\n" for each in answers)
        sys.stdout.flush()


if __name__ == "__main__":
    main(sys.argv[1:])
