# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs the programs of this host for a migration. `ctdb` is that of whichever package is installed."""

from __future__ import annotations

import csv
import re
import socket
from contextlib import suppress
from typing import Final

from ctdbpy.errors import ClientError, ProgramError
from ctdbpy.programs import run_program

#: Longer than systemd waits for a daemon to start or stop.
TIMEOUT_S: Final = 200.0
_ERROR_LINES_MAX: Final = 12
_PORTS: Final = {"SMB": 445, "NFS": 2049, "iSCSI": 3260}
_CONNECT_TIMEOUT_S: Final = 2.0
_ADDRESSES_PROBED: Final = 8


def run(*argv: str, timeout_s: float = TIMEOUT_S) -> str:
    """Return the output of a command. Raises ClientError with the end of it if the command fails."""
    name = " ".join(argv[:8])[:120]
    try:
        done = run_program(argv, timeout_s=timeout_s, title=name)
    except ProgramError as error:
        raise ClientError(str(error)) from None
    if done.status:
        lines = (done.output + done.errors).strip().splitlines()[-_ERROR_LINES_MAX:]
        raise ClientError(f"'{name}' failed: " + ("\n".join(lines) or f"exit code {done.status}"))
    return done.output


def succeeds(*argv: str) -> bool:
    try:
        run(*argv)
    except ClientError:
        return False
    return True


def ctdb_table(*args: str) -> list[dict[str, str]]:
    """Return the rows that `ctdb -X` prints. Raises ClientError."""
    return list(csv.DictReader(run("ctdb", "-X", *args).splitlines(), delimiter="|"))


def served_addresses() -> list[str]:
    """Return the public addresses that some node serves. Raises ClientError."""
    return [row["Public IP"] for row in ctdb_table("ip", "all") if row["Node"] != "-1"]


def open_services(addresses: list[str]) -> list[str]:
    """Return the protocols for which each of the first addresses accepts a connection."""
    names = []
    for name, port in _PORTS.items() if addresses else ():
        with suppress(OSError):
            for address in addresses[:_ADDRESSES_PROBED]:
                socket.create_connection((address, port), _CONNECT_TIMEOUT_S).close()
            names.append(name)
    return names


def why_unhealthy() -> str:
    """The event script that fails on this node, or else the cluster's state. Raises ClientError."""
    for event in ("startup", "monitor"):
        # The event ends with the script that fails, so the rest of the text is its output.
        pattern = r"^(\S+) +(?:ERROR|TIMEDOUT)\b[^\n]*\s*(?:OUTPUT:)?(.*)"
        if failed := re.search(pattern, run("ctdb", "scriptstatus", event), re.MULTILINE | re.DOTALL):
            return f"'{event}' of {failed[1]} fails: {' '.join(failed[2].split())[-300:] or 'no output'}"
    nodes = re.findall(r"^pnn:(\d+) +\S+ +(\S+)", run("ctdb", "status"), re.MULTILINE)
    states = ", ".join(f"node {pnn} {state}" for pnn, state in nodes)
    return f"its run state is {run('ctdb', 'runstate').strip()}, and it sees {states}"
