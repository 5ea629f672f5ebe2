# SPDX-License-Identifier: GPL-3.0-or-later
"""Whether one host of a lab reaches another at this moment."""

from __future__ import annotations

from ctdbpy.lab import Lab


def reaches(
    lab: Lab, host: str, target: str, *, count: int = 1, wait_s: int = 1, timeout_s: float = 10
) -> bool:
    """Whether any of the host's pings to this name or address is answered."""
    # An unanswered ping leaves an ARP lookup pending for 3 s. In the last second it sends no more requests,
    # and a new ping is dropped with it, even if the target is back.
    lab.run(host, ["ip", "neighbour", "flush", "nud", "incomplete"], timeout_s=timeout_s)
    ping = ["ping", f"-c{count}", "-i0.1", f"-W{wait_s}", target]
    return lab.run(host, ping, timeout_s=timeout_s, check=False).returncode == 0
