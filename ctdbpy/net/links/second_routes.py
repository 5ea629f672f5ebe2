# SPDX-License-Identifier: GPL-3.0-or-later
"""The policy routing of the second path, as input for `ip -batch`. This module does no I/O.

Only packets from this node's private address, and from or to the nodes' port, are routed. Each path has a
source port for its probes, which stay on it whichever path is in use.

Source: ip-rule(8).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

#: Privileged, and below those of `source_ports`.
FIRST_PROBE_PORT, SECOND_PROBE_PORT = 598, 599
#: One table has a route to each node, and the other only to those whose traffic has moved.
PROBE_TABLE, TRAFFIC_TABLE = 43790000, 43790001
_PREFERENCE: Final = 8990
#: systemd-networkd removes the rules and routes of other programs, except those with this protocol.
_PROTOCOL: Final = "protocol kernel"


def rules(verb: str, own_address: str, port: int) -> Iterator[str]:
    """verb: "add" or "del"."""
    tables = {FIRST_PROBE_PORT: "main", SECOND_PROBE_PORT: PROBE_TABLE, port: TRAFFIC_TABLE}
    for preference, (number, table) in enumerate(tables.items(), _PREFERENCE):
        for end in ("sport", "dport"):
            yield f"rule {verb} pref {preference} from {own_address} {end} {number} table {table} {_PROTOCOL}"


def route(table: int, address: str, gateway: str | None) -> str:
    """Without a gateway, the host's own routes apply."""
    target = f"{address} via {gateway}" if gateway else f"throw {address}"
    return f"route replace {target} table {table} {_PROTOCOL}"


def removal(own_address: str, port: int) -> Iterator[str]:
    """Lines that fail for what does not exist."""
    yield from rules("del", own_address, port)
    for table in (PROBE_TABLE, TRAFFIC_TABLE):
        yield f"route flush table {table}"
