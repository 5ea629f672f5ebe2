# SPDX-License-Identifier: GPL-3.0-or-later
"""The fencer works when its host has no memory left, where no program can be started."""

from __future__ import annotations

import os
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ctdbpy.daemon.helpers.fencer.ipc import FenceAction
from tests.unit.daemon.conftest import wait_until
from tests.unit.daemon.helpers.fencer.conftest import LIMIT_S, Box, Process, ipmi

_VERSION_2 = Path("/sys/fs/cgroup")
pytestmark = pytest.mark.root("CAP_IPC_LOCK")

_VERSION_1 = _VERSION_2 / "memory"
_LIMIT_BYTES = 96 << 20
#: Each version of cgroups has two of these.
_LIMITS = {"limit_in_bytes": _LIMIT_BYTES, "oom_control": 1, "high": _LIMIT_BYTES, "swap.max": 0}
_SO_TIMESTAMP = 29
_TIME = struct.Struct("ll")
_HOG = "kept = []\nwhile True: kept.append(bytearray(b'x') * (1 << 16))"


def _parent_group() -> Path:
    """In version 2 of cgroups, only the top one can have both processes and limited groups."""
    if os.access(_VERSION_1 / "memory.oom_control", os.W_OK):
        groups = (line.split(":") for line in Path("/proc/self/cgroup").read_text().splitlines())
        return _VERSION_1 / next(path for _number, kinds, path in groups if kinds == "memory").lstrip("/")
    controllers = _VERSION_2 / "cgroup.subtree_control"
    if not (os.access(controllers, os.W_OK) and "memory" in controllers.read_text()):
        pytest.skip("needs root and the memory controller of cgroups")
    return _VERSION_2


class Group:
    """Processes that share little memory. If it is used up, they wait for more; none is killed."""

    def __init__(self) -> None:
        self._path = _parent_group() / f"ctdbpy-test-{os.getpid()}"
        self._path.mkdir()
        for name, value in _LIMITS.items():
            if (file := self._path / f"memory.{name}").exists():
                file.write_text(str(value))

    def add(self, pid: int) -> None:
        (self._path / "cgroup.procs").write_text(str(pid))

    @property
    def is_full(self) -> bool:
        if self._path.is_relative_to(_VERSION_1):
            return "under_oom 1" in (self._path / "memory.oom_control").read_text()
        # Version 2 lets processes exceed the limit, and makes them sleep for each further allocation.
        return int((self._path / "memory.current").read_text()) > _LIMIT_BYTES * 1.05

    def remove(self) -> None:
        wait_until(lambda: not (self._path / "cgroup.procs").read_text(), "all its processes end")
        self._path.rmdir()


@pytest.fixture
def group() -> Iterator[Group]:
    found = Group()
    yield found
    found.remove()


@contextmanager
def no_memory(group: Group, fencer: Process) -> Iterator[None]:
    group.add(fencer.process.pid)
    hog = subprocess.Popen(["sh", "-c", 'read go; exec "$@"', "-", sys.executable, "-c", _HOG], stdin=-1)
    try:
        group.add(hog.pid)
        assert hog.stdin is not None
        with hog.stdin as words:
            words.write(b"\n")
        wait_until(lambda: group.is_full, "the memory is full")
        yield
        assert group.is_full, "there was no memory all the time"
    finally:
        hog.kill()
        hog.wait()


def test_a_host_is_switched_off_while_no_memory_is_free(
    group: Group, controller: Box, start: Callable[..., Process]
) -> None:
    fencer = start(ipmi(controller), realtime=True)
    assert fencer.ask(FenceAction.STATUS).state == "on"
    assert "memory locked" in fencer.notes
    with no_memory(group, fencer):
        assert fencer.ask(FenceAction.OFF).state == "off"


@pytest.mark.long
def test_the_first_request_leaves_within_a_tenth_of_a_second(
    group: Group, controller: Box, start: Callable[..., Process]
) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as device:
        device.bind(("127.0.0.1", 0))
        device.settimeout(LIMIT_S)
        # The kernel notes when the request arrives, however late this process runs.
        device.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMP, 1)
        fencer = start(ipmi(controller), ipmi(controller, port=str(device.getsockname()[1])), realtime=True)
        assert fencer.ask(FenceAction.STATUS).state == "on"
        with no_memory(group, fencer):
            began_s = time.time()
            fencer.order(FenceAction.OFF, device=1)
            ordered_s = time.time()
            _request, ((_level, _kind, stamp),), *_ = device.recvmsg(512, socket.CMSG_SPACE(_TIME.size))
    seconds, microseconds = _TIME.unpack(stamp)
    arrived_s = seconds + microseconds / 1e6
    print(f"the request left after {(arrived_s - began_s) * 1000:.1f} ms")
    assert arrived_s - ordered_s < 0.1
