# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs the helper programs that report the state of LVS and the NAT gateway.

They are installed at the same place as upstream's.
"""

from __future__ import annotations

import os
import subprocess
from typing import Final

from ctdbpy.errors import ClientError

_VARIABLES: Final = {"ctdb_lvs": "CTDB_LVS_HELPER", "ctdb_natgw": "CTDB_NATGW_HELPER"}
_DIRECTORY: Final = "/usr/libexec/ctdb"


def program_path(program: str) -> str:
    """The program's path, from the environment or where packages install it."""
    directory = os.environ.get("CTDB_HELPER_BINDIR", _DIRECTORY)
    return os.environ.get(_VARIABLES[program]) or f"{directory}/{program}"


def run_program(program: str, *arguments: str, capture: bool) -> subprocess.CompletedProcess[bytes]:
    """Run the program. capture: return its output, and do not print it. Raises ClientError."""
    path = program_path(program)
    try:
        result = subprocess.run([path, *arguments], stdout=subprocess.PIPE if capture else None, check=False)
    except OSError as error:
        raise ClientError(
            f"cannot run '{path}': {error.strerror}; is the package installed completely?"
        ) from error
    if result.returncode < 0:
        raise ClientError(f"cannot run '{path}': signal {-result.returncode} killed it")
    return result
