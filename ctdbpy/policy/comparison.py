# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares a node with its peers. A fault alone is no reason to act: another node has to do better.

Source: docs/decisions/027.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

#: Whether a node passes each probe, by the name of what it probes: a part, a share, an account. A probe
#: without a result is missing, and counts neither for the node nor against it.
Report = Mapping[str, bool]
#: Among a node's failures: its check has hung for long while those of all other nodes did not.
HANGS_ALONE: Final = "hangs_alone"


@dataclass(frozen=True, slots=True)
class Faults:
    """What is wrong with a node's health. It is false if nothing is.

    failed: The event scripts whose check fails, and the codes of faults that the daemon finds itself.
    hung: The event scripts whose check has hung, and has not passed since.
    """

    failed: frozenset[str] = frozenset()
    hung: frozenset[str] = frozenset()

    def __bool__(self) -> bool:
        return bool(self.failed or self.hung)

    def are_within(self, other: Faults) -> bool:
        """Whether the other faults include all of these."""
        return self.failed <= other.failed and self.hung <= other.hung

    def are_fewer_than(self, other: Faults) -> bool:
        """Whether the other node has all these faults, and a further one.

        A further hang counts only with HANGS_ALONE, because load looks like a hang.
        """
        failed, other_failed = self.failed - {HANGS_ALONE}, other.failed - {HANGS_ALONE}
        if not (failed <= other_failed and self.hung <= other.hung):
            return False
        return failed != other_failed or (HANGS_ALONE in other.failed and self.hung != other.hung)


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
