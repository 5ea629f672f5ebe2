# SPDX-License-Identifier: GPL-3.0-or-later
"""Conversations with fence devices, without sockets and clocks.

A talk is a generator. It yields what to send and how long to wait, and gets the next datagram, or None when
the time is over. So a protocol reads from top to bottom, and `ctdbpy.fencer.loop` can hold several talks at
once.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Final, Protocol, TypeVar

from ctdbpy.errors import CtdbpyError

T = TypeVar("T")

#: A request is sent again after each of these times. Controllers are slow, but 4 s without a word mean that
#: the device is not there, and then the next device gets its turn.
WAITS_S: Final = (0.2, 0.4, 0.8, 1.2, 1.4)
#: How often a device is asked whether the host is off by now.
LOOK_S: Final = 0.1
#: The order is given again if the host is still on after this time.
AGAIN_S: Final = 3.0


@dataclass(frozen=True, slots=True)
class Ask:
    """Send `data`, and wait for a datagram.

    Without data, wait on. `wait_s` None: until the time set before.
    """

    data: bytes | None
    wait_s: float | None


Talk = Generator[Ask, bytes | None, T]


class DeviceError(CtdbpyError):
    """A device does not do what it is asked for."""


class TimeUp(CtdbpyError):
    """The device's time limit is over. The loop raises this inside of the talk."""


def exchange(request: Callable[[], bytes], read: Callable[[bytes], T | None]) -> Talk[T]:
    """Send a request until `read` accepts an answer. `request` is called each time that it is sent."""
    for wait_s in WAITS_S:
        answer = yield Ask(request(), wait_s)
        while answer is not None:
            found = read(answer)
            if found is not None:
                return found
            answer = yield Ask(None, None)
    raise DeviceError(f"it does not answer ({sum(WAITS_S):g} s)")


def pause(seconds: float) -> Talk[None]:
    """Wait, and ignore datagrams meanwhile."""
    answer = yield Ask(None, seconds)
    while answer is not None:
        answer = yield Ask(None, None)


class Power(Protocol):
    """A device that can switch one host."""

    def open(self) -> Talk[None]:
        """Log in, if the device wants that."""

    def is_on(self) -> Talk[bool]:
        """Whether the host has power."""

    def turn(self, *, on: bool) -> Talk[None]:
        """Switch the host. It may take a moment until `is_on` changes."""

    def close(self) -> Talk[None]:
        """Log out. Errors do not matter any more."""


def status(power: Power) -> Talk[str]:
    """Ask whether the host is on or off."""
    yield from power.open()
    answer = "on" if (yield from power.is_on()) else "off"
    yield from power.close()
    return answer


def switch(power: Power, *, on: bool) -> Talk[str]:
    """Switch the host, and wait until the device reports the new state. An accepted order may still fail."""
    wanted = "on" if on else "off"
    yield from power.open()
    yield from power.turn(on=on)
    told_s = 0.0
    try:
        while (yield from power.is_on()) is not on:
            yield from pause(LOOK_S)
            told_s += LOOK_S
            if told_s >= AGAIN_S:
                told_s = 0.0
                yield from power.turn(on=on)
    except TimeUp:
        raise DeviceError(f"it accepts the order, but the host does not go {wanted}") from None
    yield from power.close()
    return wanted
