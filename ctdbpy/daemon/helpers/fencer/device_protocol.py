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
RETRY_INTERVALS_S: Final = (0.2, 0.4, 0.8, 1.2, 1.4)
#: How often the power state is polled after a command.
POLL_INTERVAL_S: Final = 0.1
#: The command is repeated if the host is still on after this time.
COMMAND_RETRY_S: Final = 3.0
#: After a refused command, keep polling for this long: the host may be powering off already.
REFUSAL_GRACE_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class SendAndWait:
    """Send `data`, and wait for a datagram.

    data None: only wait. wait_s None: keep the previous deadline. new_port: send `data`, then continue
    immediately from a new socket.
    """

    data: bytes | None
    wait_s: float | None
    new_port: bool = False


@dataclass(frozen=True, slots=True)
class PowerState:
    """The result of an exchange: "on" or "off", and whether the exchange has changed that."""

    state: str
    has_switched: bool = False


Exchange = Generator[SendAndWait, bytes | None, T]


class DeviceError(CtdbpyError):
    """A device has refused a request, or failed to execute it."""


class NoResponse(DeviceError):
    """A device has not answered a request."""

    def __init__(self, waited_s: float) -> None:
        super().__init__(f"it does not answer ({waited_s:g} s)")


class DeviceTimeout(CtdbpyError):
    """The device's timeout has expired. The loop throws this into the exchange."""


def exchange(
    request: Callable[[], bytes],
    read: Callable[[bytes], T | None],
    waits_s: Sequence[float] = RETRY_INTERVALS_S,
) -> Exchange[T]:
    """Send a request until `read` accepts an answer. `request` is called each time that it is sent."""
    for wait_s in waits_s:
        answer = yield SendAndWait(request(), wait_s)
        while answer is not None:
            parsed = read(answer)
            if parsed is not None:
                return parsed
            answer = yield SendAndWait(None, None)
    raise NoResponse(sum(waits_s))


def pause(seconds: float) -> Exchange[None]:
    """Wait, and ignore datagrams meanwhile."""
    answer = yield SendAndWait(None, seconds)
    while answer is not None:
        answer = yield SendAndWait(None, None)


class PowerDevice(Protocol):
    """A device that controls the power of one host."""

    def open(self) -> Exchange[None]:
        """Log in, if the device requires it."""

    def is_on(self) -> Exchange[bool]:
        """Whether the host has power."""

    def set_power(self, *, on: bool) -> Exchange[None]:
        """Power the host on or off. It may take a moment until `is_on` changes."""

    def close(self) -> bytes | None:
        """Return the logout datagram, if one is needed. It is sent even after an error."""


def status(power: PowerDevice) -> Exchange[PowerState]:
    """Ask whether the host is on or off."""
    yield from power.open()
    return PowerState("on" if (yield from power.is_on()) else "off")


def switch(power: PowerDevice, *, on: bool) -> Exchange[PowerState]:
    """Power the host on or off, and wait until the device reports the new state.

    Only the reported state counts: an accepted command may fail, and many BMCs refuse to power off a host
    that is off already.
    """
    target_state = "on" if on else "off"
    yield from power.open()
    is_done = (yield from power.is_on()) is on
    has_switched, failure = not is_done, None
    try:
        while not is_done:
            try:
                yield from power.set_power(on=on)
            except DeviceError as error:
                failure = error
                if not (yield from _wait_for_state(power, REFUSAL_GRACE_S, on=on)):
                    raise
                break
            failure = DeviceError(f"it accepts the command, but the host does not go {target_state}")
            is_done = yield from _wait_for_state(power, COMMAND_RETRY_S, on=on)
    except DeviceTimeout as timeout:
        raise failure or timeout from None
    return PowerState(target_state, has_switched)


def _wait_for_state(power: PowerDevice, timeout_s: float, *, on: bool) -> Exchange[bool]:
    """Poll until the host is in this state. Returns False once the pauses add up to `timeout_s`."""
    for _ in range(round(timeout_s / POLL_INTERVAL_S)):
        if (yield from power.is_on()) is on:
            return True
        yield from pause(POLL_INTERVAL_S)
    return False
