# SPDX-License-Identifier: GPL-3.0-or-later
"""Blocks a service's port while a public address moves away from this node.

Event scripts run before the address is removed. A client whose state was released here would reconnect at
once and create new state here, which the next node cannot take over. So packets to the service at this
address are dropped. Clients retransmit them, and reach the next node. The rule expires by itself.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.services.runtime import commands

_TABLE: Final = "inet ctdb_leaving"
_TIMEOUT_S: Final = 5.0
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
    _nft([*rules, *_renew_commands(address, port)])


def unblock(address: str, port: int) -> None:
    """Accept packets again, because the address has come back.

    Does nothing if there is no rule. Raises ServiceError.
    """
    if commands.run(["nft", "list", "table", *_TABLE.split()], timeout_s=_TIMEOUT_S, check=False).status == 0:
        _nft(_renew_commands(address, port)[:-1])


def _renew_commands(address: str, port: int) -> list[str]:
    """Commands that put an element into the set with a fresh timeout.

    Adding an element that exists does not renew its timeout, and deleting a missing one fails. So it is
    added, deleted and added again.
    """
    element = f"element {_TABLE} {'shut6' if ':' in address else 'shut'} {{ {address} . {port} }}"
    return [f"add {element}", f"delete {element}", f"add {element}"]


def _nft(lines: list[str]) -> None:
    try:
        commands.run(["nft", "-f", "-"], timeout_s=_TIMEOUT_S, input="\n".join(lines) + "\n")
    except ServiceError as error:
        raise ServiceError(f"cannot block the port of an address that is moving: {error}") from None
