# SPDX-License-Identifier: GPL-3.0-or-later
"""What the tunable PauseTolerance adds to the other timeouts. With 0 it adds nothing.

A timeout may be nearly used up when a pause begins. So each one is extended by an *allowance*, and not only
raised to a minimum. docs/decisions/028-one-setting-for-pauses.md lists all timeouts.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ctdbpy.wire.tunables import Tunables

#: No cluster file system revokes the locks of a node that has been unresponsive for less than this. It is a
#: fact about file systems, so PauseTolerance does not extend it.
LOCK_KEPT_S: Final = 10.0
#: A timeout for work counts only the time without progress. But a process in an endless loop seems to make
#: progress, too. So all work ends after this multiple of its timeout.
BUSY_FACTOR: Final = 20
#: After a network gap, the kernel may take this long to ask for a neighbour's hardware address again.
_ARP_RETRY_S: Final = 1


def pause_allowance_s(tolerance_s: int) -> int:
    """The allowance for a timeout that waits for a datagram, or for a process of this host."""
    return tolerance_s + _ARP_RETRY_S if tolerance_s else 0


def link_allowance_s(tolerance_s: int) -> int:
    """The allowance for a timeout that waits for a packet on a node link.

    TCP doubles its wait after each retransmission. So it may stay silent after a gap for as long again.
    """
    return 2 * pause_allowance_s(tolerance_s)


def extended(given: Tunables) -> Tunables:
    """The tunables that are in effect if an administrator has set these."""
    pause_s, link_s = pause_allowance_s(given.pause_tolerance), link_allowance_s(given.pause_tolerance)
    return replace(
        given,
        heartbeat_limit=given.heartbeat_limit + _intervals(1000 * pause_s, given.heartbeat_interval),
        stall_limit=given.stall_limit + 1000 * pause_s,
        keepalive_limit=given.keepalive_limit + _intervals(link_s, given.keepalive_interval),
        control_timeout=given.control_timeout + link_s,
        recover_timeout=given.recover_timeout + link_s,
        takeover_timeout=given.takeover_timeout + link_s,
        traverse_timeout=given.traverse_timeout + link_s,
        # Scripts and attaches wait for the other nodes, too.
        script_timeout=given.script_timeout + link_s,
        deferred_attach_timeout=given.deferred_attach_timeout + link_s,
        recovery_drop_all_ips=given.recovery_drop_all_ips + link_s,
    )


def watchdog_timeout_s(given_s: int, tolerance_s: int) -> int:
    """The timeout for a watchdog device, which may keep running while its host is paused.

    The guard feeds it many times a second, so a minimum is enough. Failover may have to wait for all of it.
    """
    return max(given_s, pause_allowance_s(tolerance_s))


def is_watchdog_too_short(timeout_s: int, given: Tunables) -> bool:
    """True if there is a watchdog with this timeout, and it fires within the tolerance.

    A watchdog keeps its timeout until the daemon restarts, because the other nodes count on it.
    """
    return bool(timeout_s) and watchdog_timeout_s(timeout_s, given.pause_tolerance) != timeout_s


def _intervals(time: int, interval: int) -> int:
    return -(-time // max(interval, 1))
