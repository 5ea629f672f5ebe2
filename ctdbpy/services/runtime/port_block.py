# SPDX-License-Identifier: GPL-3.0-or-later
"""Blocks a service's port while a public address moves away from this node.

Event scripts run before the address is removed. A client whose state was released here would reconnect at
once and create new state here, which the next node cannot take over. So packets to the service at this
address are dropped. Clients retransmit them, and reach the next node. The rule expires by itself.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.host.ip import nftables
from ctdbpy.services.runtime import commands

_TABLE: Final = "inet ctdb_leaving"
#: How long packets are dropped: longer than a move takes.
_BLOCK_S: Final = 20


def block(address: str, port: int) -> None:
    """Drop all packets to a TCP port of an address. Raises ServiceError."""
    rules = [f"add table {_TABLE}", f"add chain {_TABLE} early {{ type filter hook input priority -10; }}"]
    rules.append(f"flush chain {_TABLE} early")
    for family, name, kind in (("ip", "shut", "ipv4_addr"), ("ip6", "shut6", "ipv6_addr")):
        rules.append(
            f"add set {_TABLE} {name} {{ type {kind} . inet_service; flags timeout; timeout {_BLOCK_S}s; }}"
        )
        rules.append(f"add rule {_TABLE} early {family} daddr . tcp dport @{name} drop")
    _load("\n".join([*rules, nftables.renew_elements(_TABLE, *_set_and_element(address, port))]))


def unblock(address: str, port: int) -> None:
    """Accept packets again, because the address has come back.

    Does nothing if there is no rule. Raises ServiceError.
    """
    if nftables.has_table(commands.run, _TABLE):
        _load(nftables.delete_elements(_TABLE, *_set_and_element(address, port)))


def _set_and_element(address: str, port: int) -> tuple[str, str]:
    return "shut6" if ":" in address else "shut", f"{address} . {port}"


def _load(rules: str) -> None:
    try:
        nftables.load(commands.run, rules)
    except ServiceError as error:
        raise ServiceError(f"cannot block the port of an address that is moving: {error}") from None
