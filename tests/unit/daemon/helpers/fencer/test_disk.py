# SPDX-License-Identifier: GPL-3.0-or-later
"""The process of the disk heartbeat, with real files."""

from __future__ import annotations

import mmap
import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ctdbpy.daemon.helpers.fencer.ipc import (
    DiskHello,
    DiskIoResult,
    DiskNodeState,
    DiskPeerChanged,
    DiskShutdown,
    FenceAction,
)
from ctdbpy.wire.disk_slots import AREA_BYTES, BLOCK_BYTES, Slot, SlotFlag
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
    lease_fd = os.memfd_create("lease")
    os.ftruncate(lease_fd, mmap.PAGESIZE)

    def start(pnn: int, path: Path = disk) -> Process:
        running.append(Process(DiskHello(str(path), pnn), "ctdbpy.daemon.helpers.fencer.disk", [lease_fd]))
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
