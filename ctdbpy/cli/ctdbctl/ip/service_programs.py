# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs the helper programs that report the state of LVS and the NAT gateway.

They are installed at the same place as upstream's.
"""

from __future__ import annotations

import os
import sys
from typing import Final

from ctdbpy.errors import ClientError, ProgramError
from ctdbpy.programs import ProgramResult, run_program

_VARIABLES: Final = {"ctdb_lvs": "CTDB_LVS_HELPER", "ctdb_natgw": "CTDB_NATGW_HELPER"}
_DIRECTORY: Final = "/usr/libexec/ctdb"


def program_path(program: str) -> str:
    """The program's path, from the environment or where packages install it."""
    directory = os.environ.get("CTDB_HELPER_BINDIR", _DIRECTORY)
    return os.environ.get(_VARIABLES[program]) or f"{directory}/{program}"


def run_helper(program: str, *arguments: str, capture: bool) -> ProgramResult:
    """Run the program. capture: return its output, and do not print it. Raises ClientError."""
    path = program_path(program)
    try:
        result = run_program([path, *arguments], timeout_s=None, uses_terminal=not capture)
    except ProgramError as error:
        raise ClientError(f"{error}; is the package installed completely?") from error
    print(result.errors, end="", file=sys.stderr)
    if result.status < 0:
        raise ClientError(f"cannot run '{path}': signal {-result.status} killed it")
    return result
