# SPDX-License-Identifier: GPL-3.0-or-later
"""Faults of one part of a node. Its daemon goes on sending heartbeats. All functions raise `LabError`."""

from __future__ import annotations

import fcntl
import os
import re
import struct
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.lab import Lab
from ctdbpy.lab.namespaces.state_dirs import DATABASE_DIR

#: Source: ioctl_xfs_goingdown(2). ext4 has it, too.
_SHUTDOWN, _FLUSH_LOG = 0x8004587D, 1
_LOOP_MAJOR: Final = 7


def lose_packets(lab: Lab, host: str, percent: int) -> None:
    """Make a node's private port lossy in both directions; 0 repairs it. The sender cannot tell."""
    table, address = f"ip lossy_{host}", lab.address(host, "private")
    for each in (each for each in lab.nodes if lab.power(each) == "on"):
        lines = [f"add table {table}", f"delete table {table}"]
        if percent:
            packets = f"iifname != lo ip {'daddr' if each == host else 'saddr'} {address}"
            lines += [
                f"add table {table}",
                f"add chain {table} in {{ type filter hook prerouting priority -300; }}",
                f"add rule {table} in {packets} numgen random mod 1000 < {10 * percent} drop",
            ]
        lab.run(each, ["nft", "; ".join(lines)], timeout_s=30)


def fail_disk(lab: Lab, host: str) -> None:
    """Make each access to a node's databases fail until it reboots. It needs `Lab.limit_disk`."""
    disk = os.open(lab.path(host, DATABASE_DIR), os.O_RDONLY)
    try:
        device = os.fstat(disk).st_dev
        if os.major(device) != _LOOP_MAJOR or device == lab.path(host, "/etc").stat().st_dev:
            raise LabError(f"cannot fail the disk of '{host}': it has none of its own")
        fcntl.ioctl(disk, _SHUTDOWN, struct.pack("=I", _FLUSH_LOG))
    finally:
        os.close(disk)


def flip_bit(lab: Lab, host: str, database: str, pattern: bytes) -> None:
    """Change one bit wherever a node's copy of a persistent database has these bytes."""
    with lab.path(host, f"{DATABASE_DIR}/persistent/{database}.{lab.nodes.index(host)}").open("r+b") as file:
        if not (places := [each.start() for each in re.finditer(re.escape(pattern), file.read())]):
            raise LabError(f"cannot damage '{database}': it does not contain {pattern!r}")
        for place in places:
            os.pwrite(file.fileno(), bytes([pattern[0] ^ 1]), place)
