# SPDX-License-Identifier: GPL-3.0-or-later
"""The sites of a cluster, and the promotion of a remote site to be the main one."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.names import node_sites, node_texts
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.errors import ClientError
from ctdbpy.wire.controls import Control

#: Linux waits at least this long before it sends a TCP segment again.
_RETRANSMISSION_S: Final = 0.2


@dataclass(frozen=True, slots=True)
class Site:
    """A site as the local node sees it. round_trip_ms: None for its own site, or an unreachable one."""

    name: str
    is_main: bool
    nodes: tuple[int, ...]
    reached: tuple[int, ...]
    round_trip_ms: int | None


def sites_of(cluster: Cluster) -> list[Site]:
    """List all sites. The list is empty in a single-site cluster."""
    connection = cluster.connection
    names, up = node_sites(connection), connected(cluster.nodes())
    remote, round_trips = node_texts(connection, "remote"), node_texts(connection, "round_trip_ms")
    found = []
    for name in dict.fromkeys(names.values()):
        nodes = tuple(pnn for pnn in names if names[pnn] == name)
        times = [int(round_trips[pnn]) for pnn in nodes if pnn in round_trips and connection.pnn not in nodes]
        reached = tuple(pnn for pnn in nodes if pnn in up)
        found.append(Site(name, nodes[0] not in remote, nodes, reached, min(times, default=None)))
    return found


def wan_allowance_s(connection: Connection) -> float:
    """How much longer nodes at other sites may need for an answer, with one lost packet. 0 without any."""
    round_trips_ms = [int(each) for each in node_texts(connection, "round_trip_ms").values()]
    return 3 * max(round_trips_ms) / 1000 + _RETRANSMISSION_S if round_trips_ms else 0.0


def find_site(sites: list[Site], name: str) -> Site:
    """The site with this name, ignoring case. Raises ClientError."""
    for site in sorted(sites, key=lambda each: each.name != name):
        if site.name.casefold() == name.strip().casefold():
            return site
    known = f"there are {', '.join(each.name for each in sites)}" if sites else "this cluster has no sites"
    raise ClientError(f"cannot find site '{name}': {known}")


def promote(cluster: Cluster, site: Site) -> None:
    """Make a remote site the main one, and wait until the local node serves again. Raises ClientError."""
    connection = cluster.connection
    if not site.reached:
        raise ClientError(
            f"cannot promote site '{site.name}': it cannot be reached; run this on a node there"
        )
    connection.ask(
        Control.PROMOTE, destnode=connection.pnn if connection.pnn in site.nodes else site.reached[0]
    )
    cluster.until(
        f"'{site.name}' is the main site", lambda: find_site(sites_of(cluster), site.name).is_main or None
    )
    cluster.generation()
