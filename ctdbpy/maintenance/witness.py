# SPDX-License-Identifier: GPL-3.0-or-later
"""Lists and moves the clients of the SMB Witness service, using `net witness` (Samba 4.20 and later)."""

from __future__ import annotations

import json
import re
from collections.abc import Collection
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.errors import ClientError, ProgramError
from ctdbpy.programs import run_program
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

_DATABASE: Final = "rpcd_witness_registration.tdb"
_TIMEOUT_S: Final = 20.0


def is_in_use(connection: Connection) -> bool:
    """True if a client has used the witness service since the cluster started."""
    return connection.control(Control.GET_DBNAME, db_id_of(_DATABASE)).status == 0


def move_clients(address: str, target: str) -> set[str]:
    """Tell the clients of an address to use another. Returns their registrations. Raises ClientError."""
    return _run_net_witness("client-move", [address], f"--witness-new-ip={target}")


def registrations(addresses: Collection[str]) -> set[str]:
    """The registrations of the clients of these public addresses. Raises ClientError."""
    return _run_net_witness("list", addresses)


def _run_net_witness(verb: str, addresses: Collection[str], *options: str) -> set[str]:
    pattern = "|".join(map(re.escape, addresses))
    argv = ["net", "witness", verb, "--json", f"--witness-ip-address=^({pattern})$", *options]
    try:
        result = run_program(argv, timeout_s=_TIMEOUT_S)
        if result.status == 0:
            return set(json.loads(result.stdout)["registrations"])
        reason = " ".join((result.errors or result.output).split())
    except ProgramError as error:
        reason = error.reason
    except (ValueError, KeyError) as error:
        reason = str(error)
    raise ClientError(f"cannot run 'net witness {verb}': {reason}")
