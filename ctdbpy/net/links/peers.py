# SPDX-License-Identifier: GPL-3.0-or-later
"""What `net.links.node_links` knows about one other node."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.wire.mtu import MtuFault

RETRY_FIRST_S: Final = 0.1


@dataclass(slots=True)
class Peer:
    """Another node, with the connections to it and from it (0: none)."""

    pnn: int
    address: str
    connector: asyncio.Task[None] | None = None
    outgoing: int = 0
    incoming: int = 0
    outgoing_is_secure: bool = False
    incoming_is_secure: bool = False
    #: The connection in use came from a privileged port.
    incoming_is_privileged: bool = False
    #: When each connection was made.
    outgoing_since_s: float = 0.0
    incoming_since_s: float = 0.0
    #: Errors that are logged since the last connection. With a host that is off, two of them take turns.
    refusals: set[str] = field(default_factory=set)
    #: Time of the next try to connect, and the delay after that one. `hurry` ends the wait early.
    next_try_s: float = 0.0
    retry_s: float = RETRY_FIRST_S
    #: No link is made until then, neither by this node nor by the other.
    refused_until_s: float = 0.0
    hurry: asyncio.Event = field(default_factory=asyncio.Event)
    #: Makes this node's direction of a plain link secure.
    securer: asyncio.Task[None] | None = None
    #: Ids of the node's cluster keys. None: not known yet. Empty also after a handshake has failed.
    key_ids: tuple[str, ...] | None = None
    #: Why there is no link with it, if that is because the link would not be secure.
    insecure: str = ""
    #: For `net.links.path_mtu`: what is known about large packets, and how many probes in a row have failed.
    mtu_fault: MtuFault = field(default_factory=MtuFault)
    failed_probes: int = 0
    #: Probes beside the link.
    prober: asyncio.Task[None] | None = None
    #: When the node may get the next report of lost packets, and the timer that ends its own report.
    next_report_s: float = 0.0
    report_wait_s: float = 0.0
    report_timer: asyncio.TimerHandle | None = None

    @property
    def is_up(self) -> bool:
        """True if both connections exist."""
        return bool(self.outgoing and self.incoming)

    @property
    def is_secure(self) -> bool:
        """True if both connections are secure, as long as the link is up."""
        return self.outgoing_is_secure and self.incoming_is_secure

    def stop(self) -> None:
        """End the tasks that connect to it."""
        for task in (self.connector, self.securer, self.prober, self.report_timer):
            if task is not None:
                task.cancel()
