# SPDX-License-Identifier: GPL-3.0-or-later
"""Fence devices for the fencer: OpenIPMI's simulator of a controller, and Net-SNMP as a power switch."""

from __future__ import annotations

import os
import select
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import TypeVar

import pytest

from ctdbpy.daemon.helpers.fencer.ipc import (
    TO_DAEMON,
    TO_FENCER,
    Device,
    FenceAction,
    FenceReply,
    FenceRequest,
    FencerHello,
    LogLine,
    Message,
    pack,
    pop_messages,
)
from ctdbpy.daemon.helpers.fencer.shared_memory import Mailbox, make_memory, make_wake_fd
from tests.unit.daemon.conftest import wait_until

LIMIT_S = 20.0
#: A timeout that a test lets expire. The log-in and the first requests must fit in, also on a busy machine.
EXPIRING_S = 4.0
M = TypeVar("M", bound=Message)
SECRET = "a-secret"

_CONTROLLER = """
name "controller"
set_working_mc 0x20
  startlan 1
    addr 127.0.0.1 {port}
    priv_limit admin
    allowed_auths_admin none md2 md5 straight
    guid a123456789abcdefa123456789abcdef
  endlan
  chassis_control "{script} 0x20"
  startnow false
  user 2 true "fencer" "{secret}" admin 10 none md2 md5 straight
"""
_BOARD = "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\nmc_enable 0x20\n"
#: Called as `SCRIPT 0x20 get|set power [0|1]`.
_CONTROLS = """#!/bin/sh
cd {directory}
case "$2 $3" in
    "get power") echo "power:$(cat power)" ;;
    "set power") echo "$4" >>told; [ -e lies ] || echo "$4" >power; [ ! -e refuses ] ;;
esac
"""
_SWITCH = """
agentaddress udp:127.0.0.1:{port}
rwcommunity {secret} 127.0.0.1
rocommunity reader 127.0.0.1
pass .1.3.6.1.4.1.318.1.1.12.3 /bin/sh {script}
pass .1.3.6.1.4.1.850.1.1.3.2.3.3.1.1 /bin/sh {script}
"""
#: Called as `SCRIPT -g OID` and `SCRIPT -s OID integer VALUE`. APC says 1 for on and 2 for off, and
#: Tripp Lite the opposite.
_OUTLET = """
cd {directory}
case $2 in
    *.318.*.7) on=1 ;;
    *.850.*.[46].1.7) on=2 ;;
    *) exit 0 ;;
esac
if [ "$1" = -s ]; then
    echo "$4" >>told
    [ -e lies ] || echo $(($4 == on)) >power
    [ ! -e refuses ] || echo not-writable
else
    printf '%s\\ninteger\\n%s\\n' "$2" $(($(cat power) ? on : 3 - on))
fi
"""


class Box:
    """A device with one host. With the file `lies`, it does nothing. With `refuses`, it reports a failure."""

    def __init__(self, directory: Path, port: int) -> None:
        self.directory = directory
        self.port = port
        (directory / "power").write_text("1\n")
        (directory / "secret").write_text(f"{SECRET}\n")

    @property
    def has_power(self) -> bool:
        return (self.directory / "power").read_text().strip() == "1"

    def lose_power(self) -> None:
        """Switch the host off. The file is replaced, because the device may read it at any moment."""
        new = self.directory / "power.new"
        new.write_text("0\n")
        new.replace(self.directory / "power")

    @property
    def told(self) -> bool:
        """Whether it was told to switch the host. Not a count: a slow device gets copies of a request."""
        return (self.directory / "told").exists()


def free_port() -> int:
    with closing(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def _is_bound(port: int) -> bool:
    return any(f":{port:04X} " in table.read_text() for table in Path("/proc/net").glob("udp*"))


def run_box(argv: Sequence[str], box: Box) -> Iterator[Box]:
    with (box.directory / "log").open("w") as log:
        process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=box.directory)
    try:
        wait_until(lambda: _is_bound(box.port) or process.poll() is not None, "the device answers")
        assert process.poll() is None, (box.directory / "log").read_text()
        yield box
    finally:
        process.kill()
        process.wait()


def run_controller(tmp_path: Path) -> Iterator[Box]:
    """A management controller, while the iterator lasts."""
    box = Box(tmp_path, free_port())
    script = tmp_path / "control"
    script.write_text(_CONTROLS.format(directory=tmp_path))
    script.chmod(0o755)
    text = _CONTROLLER.format(port=box.port, script=script, secret=SECRET)
    (tmp_path / "lan.conf").write_text(text)
    (tmp_path / "board").write_text(_BOARD)
    yield from run_box(["ipmi_sim", "-c", "lan.conf", "-f", "board", "-s", str(tmp_path), "-n"], box)


@pytest.fixture
def controller(tmp_path: Path) -> Iterator[Box]:
    """A management controller."""
    yield from run_controller(tmp_path)


@pytest.fixture
def switch(tmp_path: Path) -> Iterator[Box]:
    """A network power switch with the host at outlet 7."""
    box = Box(tmp_path, free_port())
    (tmp_path / "outlet").write_text(_OUTLET.format(directory=tmp_path))
    text = _SWITCH.format(port=box.port, secret=SECRET, script=tmp_path / "outlet")
    (tmp_path / "snmpd.conf").write_text(text)
    argv = ["/usr/sbin/snmpd", "-f", "-Lo", "-C", "-c", "snmpd.conf", "-p", "pid", "-I", "-smux"]
    yield from run_box([*argv, f"--persistentDir={tmp_path}"], box)


def ipmi(box: Box, **options: str) -> Device:
    given = {"port": str(box.port), "username": "fencer", **options}
    return Device("ipmi", "127.0.0.1", tuple(given.items()), (("password", str(box.directory / "secret")),))


class Process:
    """The fencer process, or another one of its room, as the daemon runs it."""

    def __init__(
        self, hello: Message, module: str = "ctdbpy.daemon.helpers.fencer", descriptors: Sequence[int] = ()
    ) -> None:
        self.socket, theirs = socket.socketpair()
        self.socket.settimeout(LIMIT_S)
        with theirs:
            self.process = subprocess.Popen(
                [sys.executable, "-m", module, "0"],
                stdin=theirs.fileno(),
                env={**os.environ, "PYTHONMALLOC": "malloc"},
            )
        self._received = bytearray()
        self._number = 0
        self.notes: list[str] = []
        fd, memory = make_memory()
        self._orders = Mailbox(memory, TO_FENCER, make_wake_fd())
        self._answers = Mailbox(memory, TO_DAEMON, make_wake_fd())
        fds = [fd, self._orders.wake_fd, self._answers.wake_fd, *descriptors]
        socket.send_fds(self.socket, [pack(hello)], fds)
        os.close(fd)

    def send(self, message: Message) -> None:
        assert self._orders.write(pack(message))

    def order(self, deed: FenceAction, device: int = 0, limit_s: float = LIMIT_S) -> int:
        self._number += 1
        self.send(FenceRequest(self._number, device, deed, limit_s))
        return self._number

    def answer(self) -> FenceReply:
        return self.next(FenceReply)

    def next(self, kind: type[M]) -> M:
        """Wait for the next message of this kind, and drop others."""
        while True:
            for message in pop_messages(self._received):
                if isinstance(message, LogLine):
                    self.notes.append(message.text)
                if isinstance(message, kind):
                    return message
            ended = self.socket.fileno()
            found, _, _ = select.select([self._answers.wake_fd, ended], [], [], LIMIT_S)
            assert found, "the fencer does not answer"
            assert ended not in found, "the fencer has ended"
            self._received += self._answers.read()

    def ask(self, deed: FenceAction, device: int = 0, limit_s: float = LIMIT_S) -> FenceReply:
        self.order(deed, device, limit_s)
        return self.answer()

    def close(self) -> None:
        self.socket.close()
        os.close(self._orders.wake_fd)
        os.close(self._answers.wake_fd)
        assert self.process.wait(LIMIT_S) == 0


@pytest.fixture
def start() -> Iterator[Callable[..., Process]]:
    """Starts fencer processes."""
    running: list[Process] = []

    def begin(*devices: Device, realtime: bool = False) -> Process:
        running.append(Process(FencerHello(devices, realtime)))
        return running[-1]

    yield begin
    for process in running:
        process.close()
