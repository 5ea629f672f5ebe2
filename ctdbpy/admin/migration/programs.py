# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs the programs of this host for a migration. `ctdb` is that of whichever package is installed."""

from __future__ import annotations

import csv
import subprocess
from typing import Final

from ctdbpy.errors import ClientError

#: Longer than systemd waits for a daemon to start or stop.
_TIMEOUT_S: Final = 200.0
_ERROR_LINES_MAX: Final = 12


def run(*argv: str, timeout_s: float = _TIMEOUT_S) -> str:
    """Return the output of a command. Raises ClientError with the end of it if the command fails."""
    name = " ".join(argv[:8])[:120]
    try:
        done = subprocess.run(
            argv, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", timeout=timeout_s
        )
    except subprocess.TimeoutExpired:
        raise ClientError(f"'{name}' did not end within {timeout_s:g} s") from None
    except OSError as error:
        raise ClientError(f"cannot run '{argv[0]}': {error.strerror}") from error
    if done.returncode:
        lines = (done.stdout + done.stderr).strip().splitlines()[-_ERROR_LINES_MAX:]
        raise ClientError(f"'{name}' failed: " + ("\n".join(lines) or f"exit code {done.returncode}"))
    return done.stdout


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
