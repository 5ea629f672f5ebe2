# SPDX-License-Identifier: GPL-3.0-or-later
"""Sans-I/O building blocks for the protocols of fence devices.

An `Exchange` is a generator. It yields what to send and how long to wait, and receives the next datagram, or
None after a timeout. So a protocol reads from top to bottom, and `loop` can run several exchanges
concurrently.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from typing import Final, Protocol, TypeVar

from ctdbpy.errors import CtdbpyError

T = TypeVar("T")

#: A request is retransmitted after each of these intervals. Devices are slow, but after 4 s without a
#: response a device counts as unreachable, and the next one is tried.
WAITS_S: Final = (0.2, 0.4, 0.8, 1.2, 1.4)
#: How often the power state is polled after a command.
LOOK_S: Final = 0.1
#: The command is repeated if the host is still on after this time.
AGAIN_S: Final = 3.0
#: After a refused command, keep polling for this long: the host may be powering off already.
REFUSED_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Ask:
    """Send `data`, and wait for a datagram.

    data None: only wait. wait_s None: keep the previous deadline. new_port: send `data`, then continue
    immediately from a new socket.
    """

    data: bytes | None
    wait_s: float | None
    new_port: bool = False


Talk = Generator[Ask, bytes | None, T]


class DeviceError(CtdbpyError):
    """A device has refused a request, or failed to execute it."""


class NoAnswer(DeviceError):
    """A device has not answered a request."""

    def __init__(self, waited_s: float) -> None:
        super().__init__(f"it does not answer ({waited_s:g} s)")


class TimeUp(CtdbpyError):
    """The device's timeout has expired. The loop throws this into the exchange."""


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
    """A device that controls the power of one host."""

    def open(self) -> Talk[None]:
        """Log in, if the device requires it."""

    def is_on(self) -> Talk[bool]:
        """Whether the host has power."""

    def turn(self, *, on: bool) -> Talk[None]:
        """Power the host on or off. It may take a moment until `is_on` changes."""

    def close(self) -> bytes | None:
        """Return the logout datagram, if one is needed. It is sent even after an error."""


def status(power: Power) -> Talk[str]:
    """Ask whether the host is on or off."""
    yield from power.open()
    return "on" if (yield from power.is_on()) else "off"


def switch(power: Power, *, on: bool) -> Talk[str]:
    """Power the host on or off, and wait until the device reports the new state.

    Only the reported state counts: an accepted command may fail, and many BMCs refuse to power off a host
    that is off already.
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
            failure = DeviceError(f"it accepts the command, but the host does not go {wanted}")
            is_done = yield from _reaches(power, AGAIN_S, on=on)
    except TimeUp as time_up:
        raise failure or time_up from None
    return wanted


def _reaches(power: Power, limit_s: float, *, on: bool) -> Talk[bool]:
    """Poll until the host is in this state. Returns False once the pauses add up to `timeout_s`."""
    for _ in range(round(limit_s / LOOK_S)):
        if (yield from power.is_on()) is on:
            return True
        yield from pause(LOOK_S)
    return False
