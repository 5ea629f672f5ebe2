# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares a node with its peers. A fault alone is no reason to act: another node has to do better.

Source: docs/decisions/027.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

#: Whether a node passes each probe, by the name of what it probes: a part, a share, an account. A probe
#: without a result is missing, and counts neither for the node nor against it.
Report = Mapping[str, bool]


def is_better(peer: Report, own: Report) -> bool:
    """Whether a peer passes a probe that this node fails, and fails none that this node passes.

    Clients that move to such a peer gain something, and lose nothing.
    """
    return bool(advantages(peer, own)) and not advantages(own, peer)


def advantages(one: Report, other: Report) -> list[str]:
    """The probes that one node passes and the other fails, in order."""
    return sorted(name for name, passes in one.items() if passes and other.get(name) is False)


def fails_alone(probe: str, own: Report, peers: Iterable[Report]) -> bool:
    """Whether this node fails a probe that one peer passes, and that no peer fails.

    This is the stricter proof, for a probe that can also fail because of load, or of what all nodes share.
    """
    results = {each.get(probe) for each in peers}
    return own.get(probe) is False and True in results and False not in results
