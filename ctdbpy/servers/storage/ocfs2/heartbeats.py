# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads the heartbeats that the nodes of an OCFS2 file system write to its disk.

Each node has one block, and writes it every two seconds. So any host that can read the disk sees which nodes
are alive, even without a network, and without taking part in the cluster.

Source: fs/ocfs2/cluster/ocfs2_heartbeat.h and fs/ocfs2/ocfs2_fs.h of Linux 6.1.
"""

from __future__ import annotations

import os
import stat
import struct
import time
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Final

from ctdbpy.errors import HostError, ProgramTimeout
from ctdbpy.programs import run_program
from ctdbpy.waiting import attempts

CONFIGFS: Final = Path("/sys/kernel/config")
#: Each node writes its heartbeat at this interval.
HEARTBEAT_INTERVAL_S: Final = 2.0
#: A node that writes nothing for this long counts as silent, even if its disk is busy.
SILENCE_TIMEOUT_S: Final = 2.5 * HEARTBEAT_INTERVAL_S
_POLL_INTERVAL_S: Final = 0.3
#: Ample for one read; a multipath disk that has lost all paths may block forever.
_READ_TIMEOUT_S: Final = 8.0
_NODES_MAX: Final = 255
_SECTOR_BYTES: Final = 512
_BLOCK_BITS: Final = (9, 10, 11, 12)
_REGION_BYTES_MAX: Final = 1 << 20
#: Sequence, node, checksum, generation, and the time in ms after which others may count the node as dead.
_BEAT: Final = struct.Struct("<QB3xIQI")
_CHECKSUM: Final = slice(12, 16)

# The on-disk format. The superblock is stored in the second half of an inode.
_SIGNATURE: Final = b"OCFSV2"
_INODE_SIGNATURE: Final = b"INODE01"
_INLINE: Final = 0x0001
_HEARTBEAT_FILE: Final = b"heartbeat"


@dataclass(frozen=True, slots=True)
class Region:
    """Where the heartbeats of a file system are: blocks of `block_bytes`, the first is number `start`."""

    device: str
    uuid: str
    start: int
    block_bytes: int
    blocks: int


@dataclass(frozen=True, slots=True)
class HeartbeatBlock:
    """A node's block. written_at_s: by that node's clock. generation: 0 after the node has left."""

    node: int
    written_at_s: int
    generation: int
    dead_timeout_ms: int


class NodeLiveness(Enum):
    """What the heartbeats say about a node."""

    ALIVE = "alive"
    SILENT = "silent"
    LEFT = "left"


@dataclass(frozen=True, slots=True)
class HeartbeatStatus:
    """A node's state, and its last heartbeat."""

    liveness: NodeLiveness
    beat: HeartbeatBlock


def watch(region: Region, *, clock: Callable[[], float] = time.monotonic) -> dict[int, HeartbeatStatus]:
    """Watch the heartbeats until all nodes have written, or for SILENCE_TIMEOUT_S. Raises HostError."""
    first = read_heartbeats(region)
    until_s = clock() + SILENCE_TIMEOUT_S
    found = {
        node: HeartbeatStatus(NodeLiveness.SILENT if beat.generation else NodeLiveness.LEFT, beat)
        for node, beat in first.items()
    }
    for _ in attempts(_POLL_INTERVAL_S):
        is_last = clock() >= until_s
        for node, beat in read_heartbeats(region).items():
            if beat != first.get(node):
                found[node] = HeartbeatStatus(
                    NodeLiveness.ALIVE if beat.generation else NodeLiveness.LEFT, beat
                )
        if is_last or all(each.liveness is not NodeLiveness.SILENT for each in found.values()):
            break
    return found


def read_heartbeats(region: Region) -> dict[int, HeartbeatBlock]:
    """The heartbeat of each node that has ever written one. Raises HostError."""
    data = _read(region.device, region.block_bytes, region.start, region.blocks)
    blocks = (data[begin : begin + region.block_bytes] for begin in range(0, len(data), region.block_bytes))
    beats = (parse_heartbeat(node, block) for node, block in enumerate(blocks))
    return {beat.node: beat for beat in beats if beat is not None}


def parse_heartbeat(node: int, block: bytes) -> HeartbeatBlock | None:
    """The heartbeat in the block of this node. None if the node has never written, or is just writing."""
    written_at_s, number, checksum, generation, dead_timeout_ms = _BEAT.unpack_from(block)
    zeroed = bytearray(block)
    zeroed[_CHECKSUM] = bytes(4)
    # The kernel's checksum begins with 0 and ends without an inversion, zlib's does neither.
    if not written_at_s or number != node or zlib.crc32(zeroed, 0xFFFFFFFF) ^ 0xFFFFFFFF != checksum:
        return None
    return HeartbeatBlock(number, written_at_s, generation, dead_timeout_ms)


# -- where the heartbeats are -------------------------------------------------------------------------


def active_regions(cluster: str, config: Path = CONFIGFS) -> Iterator[Region]:
    """The regions in which this host writes heartbeats."""
    for directory in sorted((config / "cluster" / cluster / "heartbeat").glob("*/")):
        try:
            device = (directory / "dev").read_text().strip()
            numbers = [
                int((directory / name).read_text()) for name in ("start_block", "block_bytes", "blocks")
            ]
        except (OSError, ValueError):
            continue  # The file system is just being mounted or unmounted.
        if device and all(numbers) and numbers[1] * numbers[2] <= _REGION_BYTES_MAX:
            yield Region(f"/dev/{device}", directory.name, *numbers)


def find_region(device: str) -> Region:
    """Find the heartbeats of the file system on a device. It need not be mounted. Raises HostError."""
    sector = _sector_bytes(device)
    head = _read(device, 4096, 0, 4)
    for bits in _BLOCK_BITS:
        superblock = head[2 << bits : 3 << bits]
        if superblock.startswith(_SIGNATURE) and _u32(superblock, 0xF8) == bits:
            break
    else:
        raise HostError(f"cannot find heartbeats on '{device}': there is no OCFS2 file system")
    files = _FileSystemReader(device, bits, _u32(superblock, 0xFC))
    inode = files.find(_u64(superblock, 0xF0), _HEARTBEAT_FILE)
    extents = files.extents(inode)
    if len(extents) != 1 or extents[0][1] < _NODES_MAX:
        raise files.corruption_error("its heartbeat file is not contiguous")
    start = (extents[0][0] << bits) // sector
    return Region(device, superblock[0x150:0x160].hex().upper(), start, sector, _NODES_MAX)


@dataclass(frozen=True, slots=True)
class _FileSystemReader:
    """Reads just enough of the on-disk format to find the heartbeat file."""

    device: str
    block_bits: int
    cluster_bits: int

    def find(self, directory: int, name: bytes) -> bytes:
        """The inode of a file in this directory."""
        inode = self._inode(directory)
        if _u16(inode, 0x76) & _INLINE:
            contents = inode[0xC8 : 0xC8 + _u16(inode, 0xC0)]
            found = _find_entry(contents, name)
        else:
            found = 0
            for start, blocks in self.extents(inode):
                for number in range(start, start + blocks):
                    found = found or _find_entry(self._block(number), name)
        if not found:
            raise self.corruption_error(f"its system directory has no '{name.decode()}'")
        return self._inode(found)

    def extents(self, inode: bytes) -> list[tuple[int, int]]:
        """First block and number of blocks of each extent of a file."""
        depth, count, used = struct.unpack_from("<HHH", inode, 0xC0)
        if depth or used > count or 0xD0 + 16 * used > len(inode):
            raise self.corruption_error("a system file has too many extents")
        found = []
        for record in range(0xD0, 0xD0 + 16 * used, 16):
            clusters = _u16(inode, record + 4)
            found.append((_u64(inode, record + 8), clusters << self.cluster_bits >> self.block_bits))
        return found

    def corruption_error(self, reason: str) -> HostError:
        return HostError(f"cannot find heartbeats on '{self.device}': {reason}; does fsck.ocfs2 find errors?")

    def _inode(self, number: int) -> bytes:
        block = self._block(number)
        if not block.startswith(_INODE_SIGNATURE):
            raise self.corruption_error(f"block {number} is not an inode")
        return block

    def _block(self, number: int) -> bytes:
        return _read(self.device, 1 << self.block_bits, number, 1)


def _find_entry(directory: bytes, name: bytes) -> int:
    """Look up a name in a block of directory entries. Return its inode number, or 0."""
    offset = 0
    while offset + 12 <= len(directory):
        inode, size, length = struct.unpack_from("<QHB", directory, offset)
        if inode and directory[offset + 12 : offset + 12 + length] == name:
            return int(inode)
        if size < 12:
            break
        offset += size
    return 0


def _read(device: str, block_bytes: int, first: int, count: int) -> bytes:
    """Read blocks with direct I/O, bypassing the page cache.

    A child process does it, because a read may hang in the kernel forever and cannot be killed.
    """
    argv = ["dd", f"if={device}", f"bs={block_bytes}", f"skip={first}", f"count={count}", "status=none"]
    if stat.S_ISBLK(_stat(device).st_mode):
        argv.append("iflag=direct,fullblock")
    try:
        result = run_program(argv, timeout_s=_READ_TIMEOUT_S)
    except ProgramTimeout:
        raise HostError(
            f"cannot read '{device}': it does not answer within {_READ_TIMEOUT_S:g} s; look at the paths to "
            "this disk"
        ) from None
    if result.status or len(result.stdout) != block_bytes * count:
        raise HostError(
            f"cannot read '{device}': {result.errors.strip().rpartition(': ')[2] or 'short read'}"
        )
    return result.stdout


def _stat(device: str) -> os.stat_result:
    try:
        return os.stat(device)
    except OSError as error:
        raise HostError(f"cannot read '{device}': {error.strerror}") from None


def _sector_bytes(device: str) -> int:
    """Heartbeats have the size of the device's sectors."""
    status = _stat(device)
    if not stat.S_ISBLK(status.st_mode):
        return _SECTOR_BYTES
    directory = Path(f"/sys/dev/block/{os.major(status.st_rdev)}:{os.minor(status.st_rdev)}").resolve()
    # A partition has no queue/ directory in sysfs; use that of its disk.
    for each in (directory, directory.parent):
        try:
            return int((each / "queue" / "logical_block_size").read_text())
        except (OSError, ValueError):
            continue
    return _SECTOR_BYTES


def _u16(data: bytes, offset: int) -> int:
    return int.from_bytes(data[offset : offset + 2], "little")


def _u32(data: bytes, offset: int) -> int:
    return int.from_bytes(data[offset : offset + 4], "little")


def _u64(data: bytes, offset: int) -> int:
    return int.from_bytes(data[offset : offset + 8], "little")
