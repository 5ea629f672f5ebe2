# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads this node's copy of the API's database, also while it is frozen or the node is inactive."""

from __future__ import annotations

import os
from typing import Final

from ctdbpy.client import local_copies
from ctdbpy.client.connection import Connection
from ctdbpy.config.paths import Paths
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.wire.records import SEQNUM_KEY

DATABASE: Final = "ctdbpy_api.tdb"
GRANT_PREFIX: Final = b"grant/"


def read_local_copy(connection: Connection) -> dict[bytes, bytes]:
    """All values by key; none if this node lacks the database. Raises ClientError."""
    return local_copies.read(connection, DATABASE)


@action("api.grants", script="00.ctdb", needs_trust=False)
def export_grants(_event: ScriptEvent) -> dict[str, str]:
    """The grants and the sequence number, with keys and values in hexadecimal. They contain no secret."""
    with Connection(Paths.from_environment(os.environ).socket) as connection:
        return {
            key.hex(): value.hex()
            for key, value in read_local_copy(connection).items()
            if key == SEQNUM_KEY or key.startswith(GRANT_PREFIX)
        }
