# SPDX-License-Identifier: GPL-3.0-or-later
"""Emulates a WAN link between some hosts of a lab and all others, with delay, jitter and packet loss.

The hosts at the far end share a bridge. A process carries frames between that bridge and the lab's own one.
It works in user space, because the kernels of many test machines have no netem. If the process exits, the
link is cut.

    LINK-a ── process ── LINK-b      two TAP devices of this process, one in each bridge
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import IO, Final

from ctdbpy.errors import LabError
from ctdbpy.waiting import readable

_START_TIMEOUT_S: Final = 20.0
_EXIT_TIMEOUT_S: Final = 5.0
_ROUND_TRIP_MS_MAX: Final = 60_000.0
_TUNSETIFF: Final = 0x400454CA
_IFF_TAP_WITHOUT_HEADER: Final = 0x0002 | 0x1000
_FRAME_BYTES_MAX: Final = 65536
#: Frames in flight in one direction. Further ones are lost, as in a router whose buffer is full.
_FRAMES_MAX: Final = 50_000
#: Frames that are read from one device before the other one has its turn.
_READ_BATCH: Final = 64
#: A busy machine must not add to the configured delay.
_NICENESS: Final = -15


@dataclass(frozen=True, slots=True)
class WanProfile:
    """The properties of a WAN link.

    jitter_ms: the maximum random extra delay in each direction; frames stay in order. loss_percent: applies
    to each direction; 100 cuts the link.
    """

    round_trip_ms: float = 0.0
    jitter_ms: float = 0.0
    loss_percent: float = 0.0

    def __post_init__(self) -> None:
        """Raise `LabError` if a value is out of range."""
        for name, value, limit in (
            ("round trip", self.round_trip_ms, _ROUND_TRIP_MS_MAX),
            ("jitter", self.jitter_ms, _ROUND_TRIP_MS_MAX),
            ("loss", self.loss_percent, 100.0),
        ):
            if not 0 <= value <= limit:
                raise LabError(f"cannot make a line with a {name} of {value:g}: give 0 to {limit:g}")

    @property
    def is_local(self) -> bool:
        """True if there is no delay and no loss, so that no link is needed."""
        return self == WanProfile()

    def __str__(self) -> str:
        jitter = f" +{self.jitter_ms:g}" if self.jitter_ms else ""
        return f"{self.round_trip_ms:g}{jitter}ms" + (f",{self.loss_percent:g}%" if self.loss_percent else "")


class WanLink:
    """A link from the switch's bridge `near` to a new bridge `name`, in this process's network."""

    def __init__(
        self, name: str, near: str, profile: WanProfile, run_ip: Callable[[list[str]], None]
    ) -> None:
        self.name = name
        self.profile = profile
        #: The hosts at the far end.
        self.hosts: set[str] = set()
        self._run_ip = run_ip
        self._process = subprocess.Popen(
            [sys.executable, "-m", "ctdbpy.lab.namespaces.wan_emulator", f"{name}-a", f"{name}-b"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        try:
            self.set(profile)
            assert self._process.stdout is not None
            if not readable([self._process.stdout], _START_TIMEOUT_S):
                raise LabError(f"cannot make a line: its process says nothing for {_START_TIMEOUT_S:g} s")
            if self._process.stdout.readline() != b"up\n":
                raise LabError("cannot make a line: its process ended (is there a /dev/net/tun?)")
            run_ip(
                [
                    f"link add {name} type bridge mcast_snooping 0",
                    f"link set {name} up",
                    *(f"link set {name}-{end} txqueuelen 10000" for end in "ab"),
                    f"link set {name}-a master {near} up",
                    f"link set {name}-b master {name} up",
                ]
            )
        except BaseException:
            self._stop()
            raise

    def set(self, profile: WanProfile) -> None:
        """Change the profile. Frames in flight are not affected."""
        self.profile = profile
        assert self._process.stdin is not None
        words = (profile.round_trip_ms, profile.jitter_ms, profile.loss_percent)
        try:
            self._process.stdin.write(" ".join(map(str, words)).encode() + b"\n")
            self._process.stdin.flush()
        except BrokenPipeError:
            raise LabError(f"cannot change line '{self.name}': its process has ended") from None

    def close(self) -> None:
        """Remove the link and the bridge at its far end."""
        self._stop()
        self._run_ip([f"link delete {self.name}"])

    def _stop(self) -> None:
        assert self._process.stdin is not None and self._process.stdout is not None
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.close()
        try:
            self._process.wait(_EXIT_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait(_EXIT_TIMEOUT_S)
        self._process.stdout.close()


class _Direction:
    """One direction of a link, with its queue of frames in flight."""

    def __init__(self, source: int, target: int) -> None:
        self.source = source
        self._target = target
        self._frames: deque[tuple[float, bytes]] = deque()
        self._last_s = 0.0

    def receive(self, profile: WanProfile, random: Random) -> None:
        """Read frames from the source, and drop each one or schedule its arrival."""
        began_s = time.monotonic() + profile.round_trip_ms / 2000
        for _ in range(_READ_BATCH):
            try:
                frame = os.read(self.source, _FRAME_BYTES_MAX)
            except (BlockingIOError, OSError):
                return  # Nothing is left, or the device is not up yet.
            if len(self._frames) >= _FRAMES_MAX or random.random() * 100 < profile.loss_percent:
                continue
            arrival_s = began_s + random.random() * profile.jitter_ms / 1000
            self._last_s = max(self._last_s, arrival_s)
            self._frames.append((self._last_s, frame))

    def deliver(self) -> float:
        """Deliver the frames that have arrived. Returns the seconds until the next one does."""
        now_s = time.monotonic()
        while self._frames and self._frames[0][0] <= now_s:
            # The device's queue may be full, or the device not up yet. The frame is lost then.
            with contextlib.suppress(OSError):
                os.write(self._target, self._frames.popleft()[1])
        return self._frames[0][0] - now_s if self._frames else 1.0


def main() -> None:
    """Forward frames between two new TAP devices until EOF on stdin. Each input line is a new profile."""
    near, far = (_open_device(name) for name in sys.argv[1:])
    with contextlib.suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, 0, _NICENESS)
        # With autogroup scheduling, niceness counts only within a session.
        os.setsid()
        Path("/proc/self/autogroup").write_text(str(_NICENESS), encoding="ascii")
    random = Random()
    profile = _read_profile(sys.stdin.buffer)
    if profile is None:
        return
    print("up", flush=True)
    directions = {near: _Direction(near, far), far: _Direction(far, near)}
    with select.epoll() as epoll:
        for descriptor in (near, far, sys.stdin.fileno()):
            epoll.register(descriptor, select.EPOLLIN)
        while True:
            wait_s = max(0.0, min(direction.deliver() for direction in directions.values()))
            for descriptor, _events in epoll.poll(wait_s):
                if descriptor in directions:
                    directions[descriptor].receive(profile, random)
                elif (changed := _read_profile(sys.stdin.buffer)) is None:
                    return
                else:
                    profile = changed


def _read_profile(stream: IO[bytes]) -> WanProfile | None:
    words = stream.readline().split()
    return WanProfile(*map(float, words)) if words else None


def _open_device(name: str) -> int:
    """Create a TAP device, and return its descriptor."""
    descriptor = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(descriptor, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _IFF_TAP_WITHOUT_HEADER))
    return descriptor


if __name__ == "__main__":
    main()
