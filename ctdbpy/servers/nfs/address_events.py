# SPDX-License-Identifier: GPL-3.0-or-later
"""The NFS events of a takeover run. Clients of all protocols wait for them, so they import little."""

from __future__ import annotations

from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs import handover_client


def run(node: Node, event: Event) -> None:
    """Wait until the hand-over is ready for the move."""
    match event.name:
        case "startipreallocate":
            handover_client.announce(node, "move")
        case "takeip":
            handover_client.announce(node, "take", event.arguments[1])
        case "releaseip":
            handover_client.announce(node, "release", event.arguments[1])
        case "ipreallocated":  # of 61.nlm-forward: 11.natgw may have turned routing on, or an address is new
            handover_client.announce(node, handover_client.CHECK_ROUTING)
        case _:
            pass  # `events` and `locking.nlm` handle the others
