# SPDX-License-Identifier: GPL-3.0-or-later
"""The policy routing of the second path, as input for `ip -batch`. This module does no I/O.

Only packets from this node's private address, and from or to the nodes' port, are routed. Each path has a
source port for its probes, which stay on it whichever path is in use.

NFSv3 lock traffic that one node forwards to another moves, too. It has come from the clients' network.

Source: ip-rule(8).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

#: Privileged, not assigned, and below those of `source_ports`, of RPC clients, and of the NFS servers.
FIRST_PROBE_PORT, SECOND_PROBE_PORT = 298, 299
#: One table has a route to each node, and the other only to those whose traffic has moved.
PROBE_TABLE, TRAFFIC_TABLE = 43790000, 43790001
#: For node 0, and counting up: the mark of the lock node's answers through that node, and their table.
ANSWERS_MARK, _ANSWERS_TABLE = 0x4E4C_4D01, 43790002
_FORWARDERS_MAX: Final = 63
_PREFERENCE: Final = 8990
#: Behind the tables `main` and `default`.
_LAST_PREFERENCE: Final = 43790
#: systemd-networkd removes the rules and routes of other programs, except those with this protocol.
_PROTOCOL: Final = "protocol kernel"


def rules(verb: str, own_address: str, second_address: str, port: int, peers: Iterable[int]) -> Iterator[str]:
    """verb: "add" or "del"."""
    for end, other in (("sport", "dport"), ("dport", "sport")):
        tables = (
            f"{other} {FIRST_PROBE_PORT} table main",
            f"{other} {SECOND_PROBE_PORT} table {PROBE_TABLE}",
            f"table {TRAFFIC_TABLE}",
        )
        for preference, table in enumerate(tables, _PREFERENCE):
            yield f"rule {verb} pref {preference} from {own_address} {end} {port} {table} {_PROTOCOL}"
        # If `main` has lost the private subnet, a probe of the first path must not take the second.
        first_probe = f"from {own_address} {end} {port} {other} {FIRST_PROBE_PORT}"
        yield f"rule {verb} pref {_PREFERENCE + 1} {first_probe} goto {_PREFERENCE + 3} {_PROTOCOL}"
    yield f"rule {verb} pref {_PREFERENCE + 3} not iif lo table {TRAFFIC_TABLE} {_PROTOCOL}"
    # A node asks by ARP from its private address. Even a loose rp_filter needs some route back to that.
    yield f"rule {verb} pref {_LAST_PREFERENCE} from {second_address} table {PROBE_TABLE} {_PROTOCOL}"
    for pnn in (each for each in peers if each < _FORWARDERS_MAX):
        answers = f"fwmark {ANSWERS_MARK + pnn} table {_ANSWERS_TABLE + pnn}"
        yield f"rule {verb} pref {_PREFERENCE + 4} {answers} {_PROTOCOL}"


def routes_to(pnn: int, address: str, second_address: str, *, has_moved: bool) -> Iterator[str]:
    """The routes for one other node."""
    gateway = second_address if has_moved else None
    yield _route(PROBE_TABLE, address, second_address)
    yield _route(TRAFFIC_TABLE, address, gateway)
    if pnn < _FORWARDERS_MAX:
        yield _route(_ANSWERS_TABLE + pnn, "default", gateway)


def _route(table: int, address: str, gateway: str | None) -> str:
    """Without a gateway, the host's own routes apply."""
    target = f"{address} via {gateway}" if gateway else f"throw {address}"
    return f"route replace {target} table {table} {_PROTOCOL}"


def removal(own_address: str, second_address: str, port: int) -> Iterator[str]:
    """Lines that fail for what does not exist."""
    yield from rules("del", own_address, second_address, port, range(_FORWARDERS_MAX))
    for table in range(PROBE_TABLE, _ANSWERS_TABLE + _FORWARDERS_MAX):
        yield f"route flush table {table}"
