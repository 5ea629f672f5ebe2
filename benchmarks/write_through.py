# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev bench writes`: what writing through costs, beside a share of the same node that does not.

smbclient copies one large file and many small ones. The lab's client writes 4 KiB at a time, and waits for
each answer; then it has several such writes in flight. The share `serial` writes through with
`aio write size = 0`. The shares take turns, and the table has the medians.
"""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Sequence
from contextlib import closing

from benchmarks.report import Table, machine
from ctdbpy.errors import LabError
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import StackSpec, images
from ctdbpy.lab.stack.storage import FILE_SYSTEMS

#: By column, the options of `share add`. A column's name is also that of its share.
SHARES = {"cached": "--no-write-through", "through": "", "serial": "--option 'aio write size=0'"}
LARGE_MIB = 32
SMALL_FILES, SMALL_KIB = 50, 16
BLOCKS, BLOCK_BYTES = 200, 4096
IN_FLIGHT = 8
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
    """Add the shares, and measure them."""
    for share, option in SHARES.items():
        bed.ctl(f"share add {share} {bed.storage.share_path(share)} {bed.storage.share_options} {option}")
    bed.lab.shell(
        "c0",
        f"""
        mkdir -p /run/source; cd /run/source; head -c {LARGE_MIB}M /dev/urandom >large
        for n in $(seq {SMALL_FILES}); do head -c {SMALL_KIB}K large >small$n; done
        """,
    )
    table = Table(f"writes of one client; {bed.spec}", subject="writes")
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
        in_flight_s = _write_in_parallel_s(connection, folder, block)
    bed.lab.shell(host, f"rm -rf /cluster/{share}/{folder}", timeout_s=TIMEOUT_S)
    return {
        "large, MiB/s": LARGE_MIB / large_s,
        "small files/s": SMALL_FILES / small_s,
        "4 KiB writes/s": BLOCKS / blocks_s,
        f"{IN_FLIGHT} in flight, /s": IN_FLIGHT * BLOCKS / in_flight_s,
    }


def _write_in_parallel_s(connection: smb.SmbConnection, folder: str, block: bytes) -> float:
    """Write several files through one connection, as the programs of one client do."""
    names = [f"{folder}\\parallel{number}" for number in range(IN_FLIGHT)]
    handles = [connection.call(smb.create(each, smb.READ_AND_WRITE, smb.CREATE_NEW)).handle for each in names]
    began_s = time.monotonic()
    for index in range(BLOCKS):
        pending = {connection.send(smb.write(each, index * BLOCK_BYTES, block)) for each in handles}
        while pending:
            for answer in list(connection.receive()):
                if answer.status != smb.OK:
                    raise LabError(f"cannot write: status {answer.status:#x}")
                pending.remove(answer.message_id)
    return time.monotonic() - began_s
