# SPDX-License-Identifier: GPL-3.0-or-later
"""What `net.links.node_links` knows about one other node."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.wire.mtu import MtuFault

RETRY_FIRST_S: Final = 0.1


@dataclass(slots=True)
class LinkPeer:
    """Another node, with the connections to it and from it (0: none)."""

    pnn: int
    address: str
    connect_task: asyncio.Task[None] | None = None
    outgoing: int = 0
    incoming: int = 0
    outgoing_is_secure: bool = False
    incoming_is_secure: bool = False
    #: The connection in use came from a privileged port.
    incoming_is_privileged: bool = False
    #: When each connection was made.
    outgoing_since_s: float = 0.0
    incoming_since_s: float = 0.0
    #: Errors logged since the last connection. A set, because two errors alternate while a host is down.
    logged_errors: set[str] = field(default_factory=set)
    #: Time of the next connection attempt, and the backoff after it. `retry_now` ends the wait early.
    next_try_s: float = 0.0
    retry_s: float = RETRY_FIRST_S
    #: Until then, this node neither connects to the peer nor accepts its connections.
    refused_until_s: float = 0.0
    retry_now: asyncio.Event = field(default_factory=asyncio.Event)
    #: Upgrades the outgoing connection to TLS.
    upgrade_task: asyncio.Task[None] | None = None
    #: Ids of the node's cluster keys. None: not known yet. Empty also after a handshake has failed.
    key_ids: tuple[str, ...] | None = None
    #: Why the link is refused, if TLS is required and not possible.
    refusal_reason: str = ""
    #: That is because this node's own handshake with it has failed.
    has_failed_handshake: bool = False
    #: For `net.links.path_mtu`: what is known about large packets, and how many probes in a row have failed.
    mtu_fault: MtuFault = field(default_factory=MtuFault)
    failed_probes: int = 0
    #: Probes the path while the link is up.
    probe_task: asyncio.Task[None] | None = None
    #: Backoff for loss reports to the peer, and the timer that expires the peer's own report.
    next_report_s: float = 0.0
    report_wait_s: float = 0.0
    report_timer: asyncio.TimerHandle | None = None

    @property
    def is_up(self) -> bool:
        """True if both connections exist."""
        return bool(self.outgoing and self.incoming)

    @property
    def is_secure(self) -> bool:
        """True if both connections use TLS. Meaningful only while the link is up."""
        return self.outgoing_is_secure and self.incoming_is_secure

    def stop(self) -> None:
        """Cancel the peer's tasks and timer."""
        for task in (self.connect_task, self.upgrade_task, self.probe_task, self.report_timer):
            if task is not None:
                task.cancel()
