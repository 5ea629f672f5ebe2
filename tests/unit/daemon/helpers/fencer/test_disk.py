# SPDX-License-Identifier: GPL-3.0-or-later
"""The process of the disk heartbeat, with real files."""

from __future__ import annotations

import mmap
import os
import re
import select
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ctdbpy import syscalls
from ctdbpy.daemon.helpers.fencer.ipc import (
    DiskHello,
    DiskIoResult,
    DiskNodeState,
    DiskPeerChanged,
    DiskShutdown,
    FenceAction,
)
from ctdbpy.host.process.pidfile import PidFile
from ctdbpy.wire.disk_slots import AREA_BYTES, BLOCK_BYTES, Slot, SlotFlag
from tests.unit.daemon.conftest import wait_until
from tests.unit.daemon.helpers.fencer.conftest import Process

Begin = Callable[..., Process]


@pytest.fixture
def disk(tmp_path: Path) -> Path:
    path = tmp_path / "disk"
    path.write_bytes(bytes(AREA_BYTES))
    return path


@pytest.fixture
def begin(disk: Path) -> Iterator[Begin]:
    """Starts the process of a node."""
    running: list[Process] = []
    lease_fd = syscalls.memfd_create("lease")
    os.ftruncate(lease_fd, mmap.PAGESIZE)

    def start(pnn: int, path: Path = disk) -> Process:
        hello = DiskHello(str(path), pnn, f"{path}.{pnn}.pid", f"{path}.{pnn}.lock")
        running.append(Process(hello, "ctdbpy.daemon.helpers.fencer.disk", [lease_fd]))
        running[-1].send(DiskNodeState(3, quiesced=False))
        return running[-1]

    yield start
    os.close(lease_fd)
    for process in running:
        process.send(DiskShutdown())
        process.close()


def block(disk: Path, pnn: int) -> Slot | None:
    with disk.open("rb") as file:
        file.seek(pnn * BLOCK_BYTES)
        return Slot.unpack(file.read(BLOCK_BYTES))


@pytest.mark.release
def test_nodes_see_each_other_and_one_gives_up(begin: Begin, disk: Path) -> None:
    first, second = begin(0), begin(1)
    assert first.next(DiskIoResult).error == ""
    assert first.next(DiskPeerChanged) == DiskPeerChanged(1, "alive")
    assert first.ask(FenceAction.STATUS, 1).state == "on"
    assert "has written nothing" in first.ask(FenceAction.STATUS, 2).error
    number = first.order(FenceAction.OFF, 1)
    second.send(DiskNodeState(3, quiesced=True))
    answer = first.answer()
    assert (answer.request_id, answer.state) == (number, "off")
    found = block(disk, 1)
    assert found is not None and found.flags == SlotFlag.STILL


def test_a_node_that_ends_in_order_says_so(begin: Begin, disk: Path) -> None:
    process = begin(1)
    process.next(DiskIoResult)
    process.send(DiskShutdown())
    assert process.process.wait(20) == 0
    found = block(disk, 1)
    assert found is not None and SlotFlag.GONE in found.flags


@pytest.mark.release
def test_a_disk_that_the_next_start_would_not_find_is_reported_and_still_used(
    begin: Begin, disk: Path
) -> None:
    process = begin(0)
    assert process.next(DiskIoResult) == DiskIoResult()
    disk.unlink()
    while not (result := process.next(DiskIoResult)).is_path_lost:
        pass
    assert result.error == ""
    disk.write_bytes(bytes(AREA_BYTES))
    assert process.next(DiskIoResult).is_path_lost


_DAEMON = """
import os, sys
from ctdbpy import syscalls
from ctdbpy.daemon.helpers.fencer.ipc import DiskHello, DiskIoResult, DiskNodeState
from tests.unit.daemon.helpers.fencer.conftest import Process

disk, lease = sys.argv[1], syscalls.memfd_create("lease")
os.ftruncate(lease, 1 << 16)
hello = DiskHello(disk, 1, f"{disk}.1.pid", f"{disk}.1.lock")
process = Process(hello, "ctdbpy.daemon.helpers.fencer.disk", [lease])
process.send(DiskNodeState(3, quiesced=False))
process.next(DiskIoResult)
print(process.process.pid, flush=True)
sys.stdin.read()
"""


@pytest.fixture
def orphan(disk: Path) -> Iterator[int]:
    """A pidfd of the process of node 1, whose daemon has been killed."""
    argv, root = [sys.executable, "-c", _DAEMON, str(disk)], Path(__file__).parents[5]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=root) as daemon:
        pidfd = syscalls.pidfd_open(int(daemon.stdout.readline()))
        daemon.kill()
    wait_until(lambda: block(disk, 1).flags == SlotFlag.GONE, "the block says that the daemon has ended")
    yield pidfd
    if not has_exited(pidfd):
        syscalls.pidfd_send_signal(pidfd, signal.SIGKILL)
    os.close(pidfd)


def has_exited(pidfd: int) -> bool:
    return bool(select.select([pidfd], [], [], 0)[0])


def test_the_process_of_a_new_daemon_ends_its_predecessor_before_it_writes(
    begin: Begin, disk: Path, orphan: int
) -> None:
    syscalls.pidfd_send_signal(orphan, signal.SIGSTOP)
    assert begin(1).next(DiskIoResult).error == ""
    assert has_exited(orphan)
    assert not block(disk, 1).flags


@pytest.mark.release
def test_a_dead_daemon_confirms_no_fence_while_another_one_runs(
    begin: Begin, disk: Path, orphan: int
) -> None:
    leader = begin(0)
    successor = PidFile.acquire(Path(f"{disk}.1.pid"))
    number = leader.order(FenceAction.OFF, 1)
    wait_until(
        lambda: (found := block(disk, 0)) is not None and bool(found.requests), "the request is written"
    )
    asked = block(disk, 0).sequence
    wait_until(lambda: block(disk, 0).sequence > asked, "node 1 has had four turns")
    assert not block(disk, 1).answers

    # The successor fails before it has a process. Without an answer, the node would lose its power.
    successor.release()
    answer = leader.answer()
    assert (answer.request_id, answer.state) == (number, "off")


@pytest.mark.parametrize(
    ("content", "why"),
    [
        (None, "No such file.*truncate -s 1M"),
        (b"", "less than 1 MiB"),
        (b"x" * AREA_BYTES, "other data at byte 0"),
    ],
    ids=["missing", "short", "a file system"],
)
def test_a_disk_that_cannot_be_used_is_left_alone(
    begin: Begin, disk: Path, content: bytes | None, why: str
) -> None:
    disk.unlink()
    if content is not None:
        disk.write_bytes(content)
    process = begin(0)
    assert re.search(why, process.next(DiskIoResult).error)
    assert content is None or disk.read_bytes() == content
    # The administrator mends it, and the process goes on by itself.
    disk.write_bytes(bytes(AREA_BYTES))
    while process.next(DiskIoResult).error:
        pass
    assert block(disk, 0) is not None
