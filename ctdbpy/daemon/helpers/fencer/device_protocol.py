# SPDX-License-Identifier: GPL-3.0-or-later
"""Conversations with fence devices, without sockets and clocks.

A talk is a generator. It yields what to send and how long to wait, and gets the next datagram, or None when
the time is over. So a protocol reads from top to bottom, and `ctdbpy.daemon.helpers.fencer.loop` can hold several talks at
once.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from typing import Final, Protocol, TypeVar

from ctdbpy.errors import CtdbpyError

T = TypeVar("T")

#: A request is sent again after each of these times. Devices are slow, but 4 s without an answer mean that
#: the device is not there, and then the next device gets its turn.
WAITS_S: Final = (0.2, 0.4, 0.8, 1.2, 1.4)
#: How often a device is asked whether the host is off by now.
LOOK_S: Final = 0.1
#: The order is given again if the host is still on after this time.
AGAIN_S: Final = 3.0
#: After a refused order the host has this long to go off all the same: it may be on its way already.
REFUSED_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Ask:
    """Send `data`, and wait for a datagram.

    Without data, wait on. `wait_s` None: until the time set before. new_port: `data` is the last datagram
    from this socket, and the talk goes on at once from another one.
    """

    data: bytes | None
    wait_s: float | None
    new_port: bool = False


Talk = Generator[Ask, bytes | None, T]


class DeviceError(CtdbpyError):
    """A device does not do what it is asked for."""


class NoAnswer(DeviceError):
    """A device has not answered a request."""

    def __init__(self, waited_s: float) -> None:
        super().__init__(f"it does not answer ({waited_s:g} s)")


class TimeUp(CtdbpyError):
    """The device's time limit is over. The loop raises this inside of the talk."""


def exchange(
    request: Callable[[], bytes], read: Callable[[bytes], T | None], waits_s: Sequence[float] = WAITS_S
) -> Talk[T]:
    """Send a request until `read` accepts an answer. `request` is called each time that it is sent."""
    for wait_s in waits_s:
        answer = yield Ask(request(), wait_s)
        while answer is not None:
            found = read(answer)
            if found is not None:
                return found
            answer = yield Ask(None, None)
    raise NoAnswer(sum(waits_s))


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

    def close(self) -> bytes | None:
        """The datagram that logs out, if one is needed. It is sent however the talk has ended."""


def status(power: Power) -> Talk[str]:
    """Ask whether the host is on or off."""
    yield from power.open()
    return "on" if (yield from power.is_on()) else "off"


def switch(power: Power, *, on: bool) -> Talk[str]:
    """Switch the host, and wait until the device reports the new state.

    Only that state counts. An accepted order may fail, and many controllers refuse to switch off a host that
    is off already.
    """
    wanted = "on" if on else "off"
    yield from power.open()
    is_done = (yield from power.is_on()) is on
    failure = None
    try:
        while not is_done:
            try:
                yield from power.turn(on=on)
            except DeviceError as error:
                failure = error
                if not (yield from _reaches(power, REFUSED_S, on=on)):
                    raise
                break
            failure = DeviceError(f"it accepts the order, but the host does not go {wanted}")
            is_done = yield from _reaches(power, AGAIN_S, on=on)
    except TimeUp as time_up:
        raise failure or time_up from None
    return wanted


def _reaches(power: Power, limit_s: float, *, on: bool) -> Talk[bool]:
    """Ask until the host is in this state. False if it is not after pauses of `limit_s` in all."""
    for _ in range(round(limit_s / LOOK_S)):
        if (yield from power.is_on()) is on:
            return True
        yield from pause(LOOK_S)
    return False
