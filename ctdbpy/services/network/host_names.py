# SPDX-License-Identifier: GPL-3.0-or-later
"""The names and addresses at which a browser may ask for this host."""

from __future__ import annotations

import socket

from ctdbpy.services.network.iproute import query_ip
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent


def host_names() -> list[str]:
    """The short and the full name. May block on DNS."""
    name = socket.gethostname()
    return [
        each for each in dict.fromkeys((name, name.partition(".")[0], socket.getfqdn())) if each.isascii()
    ]


@action("host.names", script="00.ctdb", needs_trust=False)
def names_and_addresses(_event: ScriptEvent) -> list[str]:
    """Without those that every host has: `localhost`, loopback and link-local addresses."""
    links = query_ip("address", "show")
    return [
        *(name for name in host_names() if "localhost" not in name),
        *(each["local"] for link in links for each in link["addr_info"] if each["scope"] == "global"),
    ]
