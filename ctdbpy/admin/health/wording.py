# SPDX-License-Identifier: GPL-3.0-or-later
"""Words the daemons' reasons for an administrator.

A daemon's reason has the measurements of its first moment, which belong in the log. Shown minutes later, they
would be wrong. Rewording them here also covers nodes that run an older release.
"""

from __future__ import annotations

import re
from typing import Final

_CONFIRMATIONS: Final = (
    r"(?:(?:, )?node \d+ (?:never did|last confirmed a heartbeat sent [\d.]+ s ago)|no node is missing)+"
)
#: Patterns, and what replaces them. Most come from `net.heartbeats.notices`.
_REWORDINGS: Final = (
    (
        r"no heartbeat for [\d.]+ s \(limit [^)]*\); its daemon's last progress [\d.]+ s ago",
        "its host is off or paused, or the private network is cut",
    ),
    (r"its guard is alive, but its daemon has stalled \([^)]*\)", "its host runs, but ctdbpyd hangs"),
    (r"its guard reports that its daemon has exited", "its daemon has exited"),
    (
        rf"no lease: its leader, (node \d+), does not confirm our heartbeats: {_CONFIRMATIONS}",
        r"lost contact with the leader, \1",
    ),
    (
        rf"no lease: \d+ of the \d+ nodes needed confirm our heartbeats: {_CONFIRMATIONS}",
        "lost contact with the majority",
    ),
    (r"no lease: too few nodes have acknowledged .*? in time", "lost contact with the other nodes"),
    (r"no lease: the daemon made no progress for [\d.]+ s", "ctdbpyd hung, or its host was paused"),
    (r"gets its share from node \d+ \(cost \d+ instead of \d+\)", "takes it to balance the addresses"),
    (r"(has the fewest similar addresses) \(cost \d+\)", r"\1"),
)


def reword(reason: str) -> str:
    """The reason without the terms of leases and of the address allocation, and without ages."""
    for pattern, replacement in _REWORDINGS:
        reason = re.sub(pattern, replacement, reason)
    return reason
