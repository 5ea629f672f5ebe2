# SPDX-License-Identifier: GPL-3.0-or-later
"""The addresses that stay with each node. A page that has lost its public address points to these."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

from ctdbpy.admin.commands import addresses
from ctdbpy.admin.commands.answers import Answer
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.runtime.node_actions import ask_nodes
from ctdbpy.system.subject import READ_NAMES

_TIMEOUT_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class OwnAddresses(Answer):
    """By node, for those that have answered. The address of the private network comes last."""

    nodes: Mapping[int, tuple[str, ...]]


def read(cluster: Cluster) -> OwnAddresses:
    """Ask each node for its addresses, and leave the public ones out."""
    nodes = cluster.nodes()
    private = {node.address.host for node in nodes}
    public = {each.address for each in addresses.list_(cluster).addresses}
    results, _errors = ask_nodes(cluster.connection, connected(nodes), READ_NAMES.name, {}, _TIMEOUT_S)
    found = {}
    for pnn, names in results.items():
        own = []
        for name in names:
            with suppress(ValueError):  # It is a host name, which the browser may not know.
                own.append(str(ip_address(name)))
        found[pnn] = tuple(sorted((each for each in own if each not in public), key=private.__contains__))
    return OwnAddresses(found)
