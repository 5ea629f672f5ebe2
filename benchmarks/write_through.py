# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev bench writes`: what `share add --write-through` costs, beside an ordinary share of the same node.

smbclient copies one large file and many small ones. The lab's client writes 4 KiB at a time, and waits for
each answer. The two shares take turns, and the table has the medians.
"""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Sequence
from contextlib import closing

from benchmarks.report import Table, machine
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import StackSpec, images
from ctdbpy.lab.stack.storage import FILE_SYSTEMS

#: By column, the options of `share add`. A column's name is also that of its share.
SHARES = {"ordinary": "", "through": "--write-through"}
LARGE_MIB = 32
SMALL_FILES, SMALL_KIB = 50, 16
BLOCKS, BLOCK_BYTES = 200, 4096
TIMEOUT_S = 600


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="./dev bench writes", description=__doc__)
    parser.add_argument("--fs", choices=FILE_SYSTEMS, default="cephfs")
    parser.add_argument("--samba", choices=images.RELEASES, default="4.25")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args(argv)
    if options.rounds < 1:
        parser.error("--rounds is at least 1")
    print(machine(), flush=True)
    with Bed(StackSpec(3, options.samba, options.fs), ["smb"]) as bed:
        print(compare(bed, options.rounds).render())
    return 0


def compare(bed: Bed, rounds: int) -> Table:
    """Add the two shares, and measure them."""
    for share, option in SHARES.items():
        bed.ctl(f"share add {share} {bed.storage.share_path(share)} {bed.storage.share_options} {option}")
    bed.lab.shell(
        "c0",
        f"""
        mkdir -p /run/source; cd /run/source; head -c {LARGE_MIB}M /dev/urandom >large
        for n in $(seq {SMALL_FILES}); do head -c {SMALL_KIB}K large >small$n; done
        """,
    )
    table = Table(f"writes of one client; {bed.spec}")
    for number in range(rounds):
        table.add({share: _measure(bed, share, f"round{number}") for share in SHARES})
    return table


def _measure(bed: Bed, share: str, folder: str) -> dict[str, float]:
    address = bed.addresses[0]
    host = bed.host_of(address) or "n0"

    def smbclient_s(commands: str) -> float:
        # What the last step has left in the node's cache must not slow this one.
        bed.lab.shell(
            host, f"find /cluster/{share} -type f -exec sync {{}} + 2>/dev/null || :", timeout_s=TIMEOUT_S
        )
        began_s = time.monotonic()
        login = f"smbclient //{address}/{share} -U {USER}%{PASSWORD}"
        bed.lab.shell("c0", f"cd /run/source; {login} -c '{commands}'", timeout_s=TIMEOUT_S)
        return time.monotonic() - began_s

    smbclient_s(f"mkdir {folder}")
    large_s = smbclient_s(f"cd {folder}; put large")
    small_s = smbclient_s(f"cd {folder}; prompt; mput small*")
    with bed.lab.network("c0"), closing(smb.SmbConnection(address, share, USER, PASSWORD)) as connection:
        handle = connection.call(smb.create(f"{folder}\\blocks", smb.READ_AND_WRITE, smb.CREATE_NEW)).handle
        block = os.urandom(BLOCK_BYTES)
        began_s = time.monotonic()
        for index in range(BLOCKS):
            connection.call(smb.write(handle, index * BLOCK_BYTES, block))
        blocks_s = time.monotonic() - began_s
    bed.lab.shell(host, f"rm -rf /cluster/{share}/{folder}", timeout_s=TIMEOUT_S)
    return {
        "large, MiB/s": LARGE_MIB / large_s,
        "small files/s": SMALL_FILES / small_s,
        "4 KiB writes/s": BLOCKS / blocks_s,
    }
