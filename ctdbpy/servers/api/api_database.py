# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads this node's copy of the API's database, also while it is frozen or the node is inactive."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Final

from ctdbpy.client import local_copies
from ctdbpy.client.connection import Connection
from ctdbpy.runtime.node import Node
from ctdbpy.wire.records import SEQNUM_KEY

DATABASE: Final = "ctdbpy_api.tdb"
LOGIN_PREFIX: Final = b"grant/"
PORT_KEY: Final = b"port"
LOGOUTS_KEY: Final = b"logouts"


@dataclass(frozen=True, slots=True)
class PortSetting:
    """What `ctdbctl page --open` has stored.

    port: All nodes serve the web UI and the API on it; 0 if it is closed.
    logins: The keys of the logins that end when it is closed.
    """

    port: int = 0
    logins: tuple[str, ...] = ()

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode()


def parse_port_setting(records: Mapping[bytes, bytes]) -> PortSetting:
    """The setting among the database's records. A missing or damaged record opens nothing."""
    try:
        fields = json.loads(records[PORT_KEY])
        port, logins = fields["port"], tuple(map(str, fields["logins"]))
    except (KeyError, TypeError, ValueError):
        return PortSetting()
    return PortSetting(port if type(port) is int and 0 < port < 65536 else 0, logins)


def read_local_copy(connection: Connection) -> dict[bytes, bytes]:
    """All values by key; none if the database does not exist. Raises ClientError."""
    return local_copies.read(connection, DATABASE)


def export_logins(node: Node) -> dict[str, str]:
    """The logins, logouts, port's setting and sequence number, in hexadecimal. They contain no secret."""
    with node.connect() as connection:
        return {
            key.hex(): value.hex()
            for key, value in read_local_copy(connection).items()
            if key in (SEQNUM_KEY, PORT_KEY, LOGOUTS_KEY) or key.startswith(LOGIN_PREFIX)
        }
