# SPDX-License-Identifier: GPL-3.0-or-later
"""The addresses at which a node may serve a managed target.

In a cluster these are the public addresses, because the address decides which node serves the LUNs. The only
node of a cluster may also use an address of its host, or a wildcard, which outlasts a new address from DHCP.
"""

from __future__ import annotations

from ctdbpy.runtime import addresses, configured
from ctdbpy.runtime.node import Node
from ctdbpy.servers.facts.portals import WILDCARDS


def is_only_node(node: Node) -> bool:
    """Whether the cluster file has no other node. Raises CheckError."""
    file = configured.cluster_file(node)
    return file is not None and sum(not each.deleted for each in file.nodes) == 1


def of_host(node: Node) -> list[str]:
    """What this node may use now, beside its public addresses. Raises CheckError."""
    if not is_only_node(node):
        return []
    return sorted({*WILDCARDS, *addresses.local()}.difference(addresses.public(node)))
