# SPDX-License-Identifier: GPL-3.0-or-later
"""What an NFS server counts about its NFSv4 clients."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class StateCounts:
    """What a host has at the server, through all of the server's addresses."""

    opens: int = 0
    locks: int = 0
    delegations: int = 0


@dataclass(frozen=True, slots=True)
class ReclaimCounts:
    """Only the changes of these counters within a grace period mean anything.

    unfinished: clients that have begun to reclaim, and not said that they are done. without_session: clients
    that have come by NFSv4.0, and so never say that. unmounts: of clients that the server has known.
    """

    reclaims: int = 0
    unfinished: int = 0
    without_session: int = 0
    unmounts: int = 0
