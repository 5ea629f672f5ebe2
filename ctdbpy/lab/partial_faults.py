# SPDX-License-Identifier: GPL-3.0-or-later
"""Faults of one part of a node. Its daemon goes on sending heartbeats. All functions raise `LabError`."""

from __future__ import annotations

import fcntl
import os
import re
import struct
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from impacket import ntlm

from ctdbpy.errors import LabError
from ctdbpy.lab.clients import smb
from ctdbpy.lab.lab import Lab
from ctdbpy.lab.namespaces.state_dirs import DATABASE_DIR

#: Source: ioctl_xfs_goingdown(2). ext4 has it, too.
_SHUTDOWN, _FLUSH_LOG = 0x8004587D, 1
_LOOP_MAJOR: Final = 7
#: An open that takes this long waits for a record.
_BLOCKED_S: Final = 1.5
_FOREVER_S: Final = 3600.0


def lose_packets(lab: Lab, host: str, percent: int) -> None:
    """Make a node's private port lossy in both directions; 0 repairs it. The sender cannot tell."""
    table, address = f"ip lossy_{host}", lab.address(host, "private")
    for each in (each for each in lab.nodes if lab.power(each) == "on"):
        lines = [f"add table {table}", f"delete table {table}"]
        if percent:
            packets = f"iifname priv0 ip {'daddr' if each == host else 'saddr'} {address}"
            lines += [
                f"add table {table}",
                f"add chain {table} in {{ type filter hook prerouting priority -300; }}",
                f"add rule {table} in {packets} numgen random mod 1000 < {10 * percent} drop",
            ]
        lab.run(each, ["nft", "; ".join(lines)], timeout_s=30)


def fail_disk(lab: Lab, host: str) -> None:
    """Make each access to a node's databases fail until it reboots."""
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
    file = f"{DATABASE_DIR}/persistent/{database}.{lab.nodes.index(host)}"
    if not (places := list(re.finditer(re.escape(pattern), lab.path(host, file).read_bytes()))):
        raise LabError(f"cannot damage '{database}': it does not contain {pattern!r}")
    for place in places:
        lab.overwrite(host, file, place.start(), bytes([pattern[0] ^ 1]))


def damage_password(lab: Lab, host: str, password: str) -> None:
    """Make a node refuse the local users with this password."""
    flip_bit(lab, host, "passdb.tdb", ntlm.compute_nthash(password))


def stop_smbd_in_record(
    lab: Lab, host: str, connect: Callable[[str, float], smb.SmbConnection], name: str, timeout_s: float
) -> int:
    """Stop the smbd of a new client of a node while it holds the record of a file. Returns its pid.

    connect: gets an address and a timeout. Its `OSError` is passed on.
    """
    address, until_s, is_over = lab.address(host), time.monotonic() + timeout_s, threading.Event()

    def open_and_close(client: smb.SmbConnection) -> None:
        client.call(smb.close(client.call(smb.create(name, smb.READ_AND_WRITE, smb.OPEN_IF)).handle))

    def keep_busy(client: smb.SmbConnection) -> None:
        with closing(client), suppress(OSError, LabError):
            while not is_over.is_set():
                open_and_close(client)

    # A node that is banned meanwhile never answers the login.
    victim = connect(address, timeout_s)
    victim.set_timeout(_FOREVER_S)
    listing = f"ss -Htnp state established src {address}:{smb.PORT} dport {victim.port}"
    threading.Thread(target=keep_busy, args=(victim,), daemon=True).start()
    try:
        if not (found := re.search(r"pid=(\d+)", lab.shell(host, listing))):
            raise LabError(f"cannot find the client's smbd on '{host}'")
        with closing(connect(address, _BLOCKED_S)) as rival:
            while time.monotonic() < until_s:
                lab.shell(host, f"sleep 0.02; kill -STOP {found[1]}")
                try:
                    open_and_close(rival)
                except TimeoutError:
                    return int(found[1])
                except (OSError, LabError):
                    until_s = 0.0
                lab.shell(host, f"kill -CONT {found[1]}")
    finally:
        is_over.set()
    raise LabError(f"cannot stop an smbd of '{host}' while it holds the record of '{name}'")
