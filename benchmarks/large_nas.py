# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev bench lists`: how long the lists of the web UI take on a large NAS, and what its overview costs.

The test bed gets its shares and users by one `apply`, and then real SMB connections. These need about 4 GB of
memory. The commands run as in the API's process, on the first node.
"""

from __future__ import annotations

import argparse
import json
import resource
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from benchmarks.large_nas_page import measure_page
from benchmarks.report import machine
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients.smb import SmbConnection
from ctdbpy.lab.services import PASSWORD

SHARES, USERS, GROUPS, CONNECTIONS = 2000, 4900, 100, 1500
TIMEOUT_S = 1800.0
_PROBE = Path(__file__).with_name("large_nas_probe.py")
#: Gives all users the password of the first, in one transaction. A command for each would take an hour.
_COPY_PASSWORDS = """
import os, pwd, subprocess, sys
from ctdbpy.client.connection import DEFAULT_SOCKET, Connection
from ctdbpy.client.databases import find_database
from ctdbpy.client.transactions import Transaction
from ctdbpy.store.tdb import Tdb

first, *others = sys.argv[1:]
rest = subprocess.check_output(["pdbedit", "-Lw", "-u", first], text=True).split(":", 2)[2]
uids = {each.pw_name: each.pw_uid for each in pwd.getpwall()}
with open("/tmp/smbpasswd", "w") as file:
    file.writelines(f"{name}:{uids[name]}:{rest}" for name in others)
export = "pdbedit --option=clustering=no -i smbpasswd:/tmp/smbpasswd -e tdbsam:/tmp/passdb.tdb".split()
subprocess.run(export, check=True, stdout=subprocess.DEVNULL)
with Tdb.open("/tmp/passdb.tdb", open_flags=os.O_RDWR) as tdb, Connection(DEFAULT_SOCKET) as daemon:
    with Transaction(daemon, find_database(daemon, "passdb.tdb")) as transaction:
        for key, value in tdb.traverse():
            if key.startswith((b"USER_", b"RID_")):
                transaction.store(key, value)
"""


def share_name(number: int) -> str:
    return f"share{number:04}"


def user_name(number: int) -> str:
    return f"user{number:04}"


@contextmanager
def large_nas(
    bed: Bed, *, shares: int = SHARES, users: int = USERS, connections: int = CONNECTIONS
) -> Iterator[list[SmbConnection]]:
    """Fill a running bed, and keep idle SMB connections to all its addresses open during the block."""
    add_entries(bed, shares, users)
    with connected(bed, connections, min(shares, users)) as opened:
        yield opened


def add_entries(bed: Bed, shares: int, users: int) -> None:
    """Add shares, users and groups by one `apply`. Each user has the lab's password.

    A share admits one group, which has the user with the share's number.
    """
    lines = ["groups:", *(f"  - {{name: team{number}}}" for number in range(GROUPS)), "users:"]
    for number in range(users):
        group = f"team{number % GROUPS}"
        lines.append(f"  - {{name: {user_name(number)}, groups: [{group}], description: User {number}}}")
    lines.append("shares:")
    for number in range(shares):
        name = share_name(number)
        lines.append(f"  - {{name: {name}, path: /cluster/{name}, allow: ['@team{number % GROUPS}']}}")
    bed.lab.path("n0", "/tmp/large.yaml").write_text("\n".join(lines) + "\n")
    bed.lab.shell("n0", "ctdbctl apply /tmp/large.yaml", timeout_s=TIMEOUT_S)

    names = [user_name(number) for number in range(users)]
    argv = ["ctdbctl", "user", "password", names[0], "--password-file", "-"]
    bed.lab.run("n0", argv, input=f"{PASSWORD}\n", timeout_s=TIMEOUT_S)
    bed.lab.run("n0", [sys.executable, "-c", _COPY_PASSWORDS, *names], timeout_s=TIMEOUT_S)
    bed.wait_balanced(TIMEOUT_S)


@contextmanager
def connected(bed: Bed, count: int, spread: int) -> Iterator[list[SmbConnection]]:
    """Connections of the first `spread` users of `add_entries`, each to the share with the same number."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with ExitStack() as cleanup:

        def connect(number: int) -> SmbConnection:
            address = bed.addresses[number % len(bed.addresses)]
            share, user = share_name(number % spread), user_name(number % spread)
            with bed.lab.network(bed.lab.clients[0]):
                opened = SmbConnection(address, share, user, PASSWORD, timeout_s=120, connect_timeout_s=120)
            return cleanup.enter_context(closing(opened))

        with ThreadPoolExecutor(4) as pool:
            opened = list(pool.map(connect, range(count)))
        yield opened


def measure(bed: Bed, rounds: int) -> str:
    """A table of the commands' times."""
    argv = [sys.executable, "-c", _PROBE.read_text(), share_name(1), str(rounds)]
    rows = json.loads(bed.lab.run("n0", argv, timeout_s=TIMEOUT_S).stdout)
    lines = [
        "| command | rows | median, s | slowest, s | CPU time of the caller, ms |",
        "|---|---|---|---|---|",
    ]
    lines += ["| {} | {:,} | {:.2f} | {:.2f} | {:.0f} |".format(*row) for row in rows]
    return "\n".join(lines)


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="./dev bench lists", description=__doc__)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--shares", type=int, default=SHARES)
    parser.add_argument("--users", type=int, default=USERS)
    parser.add_argument("--connections", type=int, default=CONNECTIONS)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args(argv)
    print(machine(), flush=True)
    sizes = {name: getattr(options, name) for name in ("shares", "users", "connections")}
    began_s = time.monotonic()
    with Bed(options.nodes, ["smb"]) as bed, large_nas(bed, **sizes):
        print(f"set up in {time.monotonic() - began_s:.0f} s", file=sys.stderr, flush=True)
        print(measure(bed, options.rounds), flush=True)
        print(f"\n{measure_page(bed, share_name(1), options.rounds)}")
    return 0
