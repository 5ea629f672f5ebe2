# SPDX-License-Identifier: GPL-3.0-or-later
"""What an SMB client gets while its packets are forwarded after a planned move, beside the direct path.

One node serves the client all the time. In each round its address moves away and back. smbclient writes and
reads a large file, and the lab's client opens and closes a small one.
"""

from __future__ import annotations

import argparse
import re
import time
from contextlib import closing
from typing import Final

from benchmarks.questions import Figures
from benchmarks.report import Table, Target, machine
from ctdbpy.errors import LabError
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD

DIRECT, FORWARDED = "direct", "forwarded"
_METRICS: Final = ("write MB/s", "read MB/s", "opens/s")
_OPENING_S: Final = 2.0
_RATE: Final = re.compile(r"\(average ([\d.]+) \w+/s(?:ec)?\)")


def measure(bed: Bed, address: str, connection: smb.SmbConnection) -> Figures:
    rates = []
    for command in ("put /var/tmp/large large", "get large /dev/null"):
        login = f"smbclient //{address}/{bed.share} -U {bed.user}%{PASSWORD}"
        said = bed.lab.shell("c0", f"{login} -c '{command}' 2>&1")
        if (rate := _RATE.search(said)) is None:
            raise LabError(f"cannot find smbclient's rate in '{said}'")
        rates.append(float(rate[1]) * 1024 / 1e6)
    opens, until_s = 0, time.monotonic() + _OPENING_S
    while time.monotonic() < until_s:
        connection.call(smb.close(connection.call(smb.create("small", smb.READ, smb.OPEN_IF)).handle))
        opens += 1
    return dict(zip(_METRICS, (*rates, opens / _OPENING_S), strict=True))


def main() -> int:
    """Measure both paths in turns, and print the table."""
    parser = argparse.ArgumentParser(prog="./dev bench forwarding", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="default: %(default)s")
    parser.add_argument("--megabytes", type=int, default=256, help="of the large file (default: %(default)s)")
    options = parser.parse_args()
    print(machine(), flush=True)
    table = Table("one client", [Target(FORWARDED, each, 0.7, reference=DIRECT) for each in _METRICS])
    with Bed(3, ["smb"]) as bed:
        bed.wait_serving()
        address = bed.addresses[0]
        backend, forwarder = bed.host_of(address), bed.host_of(bed.addresses[1])
        bed.lab.shell("c0", f"head -c {options.megabytes}M /dev/urandom >/var/tmp/large")
        with (
            bed.lab.network("c0"),
            closing(smb.SmbConnection(address, bed.share, bed.user, PASSWORD)) as client,
        ):
            # An open file keeps the client on its node.
            client.call(smb.create("open", smb.READ, smb.OPEN_IF))
            for _ in range(options.rounds):
                direct = measure(bed, address, client)
                bed.ctl(f"ip move {address} {forwarder}")
                forwarded = measure(bed, address, client)
                bed.ctl(f"ip move {address} {backend}")
                table.add({DIRECT: direct, FORWARDED: forwarded})
    print(table.render())
    return 0
