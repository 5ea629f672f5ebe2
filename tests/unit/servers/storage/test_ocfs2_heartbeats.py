# SPDX-License-Identifier: GPL-3.0-or-later
"""Heartbeats on the disk of an OCFS2 file system."""

from __future__ import annotations

import random
import struct
import zlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from ctdbpy.errors import HostError
from ctdbpy.servers.storage.ocfs2 import heartbeats
from ctdbpy.servers.storage.ocfs2.heartbeats import (
    HeartbeatBlock,
    NodeLiveness,
    Region,
    find_region,
    parse_heartbeat,
    read_heartbeats,
    watch,
)


def block(node: int, clock_s: int = 1_700_000_000, generation: int = 7) -> bytes:
    plain = struct.pack("<QB3xIQI", clock_s, node, 0, generation, 62_000).ljust(512, b"\0")
    checksum = zlib.crc32(plain, 0xFFFFFFFF) ^ 0xFFFFFFFF
    return plain[:12] + checksum.to_bytes(4, "little") + plain[16:]


def test_a_damaged_block_is_no_heartbeat() -> None:
    good = block(3)
    assert parse_heartbeat(3, good) == HeartbeatBlock(3, 1_700_000_000, 7, 62_000)
    assert parse_heartbeat(4, good) is None
    chance = random.Random(5)
    for _ in range(200):
        place, bit = chance.randrange(512), chance.randrange(8)
        bad = bytearray(good)
        bad[place] ^= 1 << bit
        # The three bytes after the node's number are covered, too.
        assert parse_heartbeat(3, bytes(bad)) is None, (place, bit)


def test_a_node_lives_if_its_heartbeat_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    def looks() -> Iterator[dict[int, HeartbeatBlock]]:
        beat = HeartbeatBlock(0, 100, 7, 62_000)
        others = {1: HeartbeatBlock(1, 50, 8, 62_000), 2: HeartbeatBlock(2, 40, 0, 62_000)}
        yield {0: beat, **others}
        while True:
            yield {0: HeartbeatBlock(0, 102, 7, 62_000), 3: HeartbeatBlock(3, 99, 9, 62_000), **others}

    found = looks()
    ticks = iter(range(1000))
    monkeypatch.setattr(heartbeats, "read_heartbeats", lambda _region: next(found))
    monkeypatch.setattr(heartbeats, "_POLL_INTERVAL_S", 0)
    pulses = watch(Region("/dev/x", "", 0, 512, 255), clock=lambda: float(next(ticks)))
    lives = {node: pulse.liveness for node, pulse in pulses.items()}
    assert lives == {
        0: NodeLiveness.ALIVE,
        1: NodeLiveness.SILENT,
        2: NodeLiveness.LEFT,
        3: NodeLiveness.ALIVE,
    }


def test_a_disk_without_the_file_system_is_refused(tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    for content in (b"", bytes(1 << 16), b"OCFSV2".ljust(1 << 16, b"\xff") * 2):
        disk.write_bytes(content)
        with pytest.raises(HostError, match=r"^cannot (read|find heartbeats on) '.*disk'"):
            find_region(str(disk))
    with pytest.raises(HostError, match=r"No such file"):
        read_heartbeats(Region(str(tmp_path / "none"), "", 0, 512, 255))
