# SPDX-License-Identifier: GPL-3.0-or-later
"""Node actions about the host: its names, addresses, cluster file and units."""

from __future__ import annotations

import socket
from typing import Final, TypedDict

from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.paths import Paths
from ctdbpy.daemon.files import rollback_file
from ctdbpy.runtime import commands, service_control
from ctdbpy.runtime.node import Node
from ctdbpy.servers.network.iproute import query_ip

#: The units that run on each node.
UNITS: Final = ("ctdbpyd", "ctdbpy-exporter")
_TIMEOUT_S: Final = 30


class StoredFile(TypedDict):
    """text: None if there is no such file. is_unconfirmed: it may still be rolled back."""

    path: str
    text: str | None
    is_unconfirmed: bool


def host_names() -> list[str]:
    """The short and the full name. May block on DNS."""
    name = socket.gethostname()
    return [
        each for each in dict.fromkeys((name, name.partition(".")[0], socket.getfqdn())) if each.isascii()
    ]


def names_and_addresses(_node: Node) -> list[str]:
    """Where a browser may ask for this host, without `localhost`, loopback and link-local addresses."""
    links = query_ip("address", "show")
    return [
        *(name for name in host_names() if "localhost" not in name),
        *(each["local"] for link in links for each in link["addr_info"] if each["scope"] == "global"),
    ]


def interfaces(_node: Node) -> dict[str, list[str]]:
    """By interface, its addresses with their prefix lengths."""
    return {
        link["ifname"]: [f"{each['local']}/{each['prefixlen']}" for each in link["addr_info"]]
        for link in query_ip("address", "show")
    }


def read_cluster_file(node: Node) -> StoredFile:
    """This node's cluster.yaml."""
    path = Paths.from_environment(node.environ).cluster
    # In this order, a rollback in between cannot make the rejected text look confirmed.
    is_unconfirmed = rollback_file.is_unconfirmed(path)
    return StoredFile(path=str(path), text=read_text(path), is_unconfirmed=is_unconfirmed)


def retire(node: Node) -> None:
    """Do not start the daemon at boot any more, and end the web UI."""
    from ctdbpy.servers.api import api_server

    if service_control.is_systemd(node):
        commands.run(["systemctl", "disable", *UNITS], timeout_s=_TIMEOUT_S)
    api_server.retire(node)
