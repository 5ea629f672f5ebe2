# SPDX-License-Identifier: GPL-3.0-or-later
"""The states of the membership machine, and the transitions between them.

A node has a role, which says what it knows about the leader, and a service state, which says whether it may
serve. `membership.election` changes the first, `membership.lease` the second.

Source: docs/internals/membership.md.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Final, Self

from ctdbpy.wire.constants import UNKNOWN_PNN


class Role(Enum):
    """What a node knows about the leader."""

    #: It knows no leader, and listens for one.
    LEADERLESS = "leaderless"
    #: It compares its claim with those of the other nodes.
    ELECTING = "electing"
    #: It is the next leader if it gets the cluster lock.
    ACQUIRING_LOCK = "acquiring the lock"
    LEADER = "leader"
    #: Another node has won the election, and has not announced yet that it leads.
    AWAITING_WINNER = "awaiting the winner"
    FOLLOWER = "follower"
    #: Another node follows a leader that this node cannot reach.
    CUT_OFF = "cut off from the leader"


_FOLLOWING: Final = frozenset({Role.FOLLOWER, Role.CUT_OFF})

#: By role: the roles that may come next. Any node may learn of a leader, but only an election makes one.
ROLE_TRANSITIONS: Final[Mapping[Role, frozenset[Role]]] = {
    Role.LEADERLESS: _FOLLOWING | {Role.LEADERLESS, Role.ELECTING},
    Role.ELECTING: _FOLLOWING | {Role.LEADERLESS, Role.AWAITING_WINNER, Role.ACQUIRING_LOCK},
    Role.ACQUIRING_LOCK: _FOLLOWING | {Role.LEADERLESS, Role.ELECTING, Role.LEADER},
    Role.LEADER: _FOLLOWING | {Role.LEADERLESS, Role.ELECTING},
    Role.AWAITING_WINNER: _FOLLOWING
    | {Role.LEADERLESS, Role.ELECTING, Role.AWAITING_WINNER, Role.ACQUIRING_LOCK},
    Role.FOLLOWER: _FOLLOWING | {Role.LEADERLESS, Role.ELECTING, Role.AWAITING_WINNER},
    Role.CUT_OFF: _FOLLOWING | {Role.LEADERLESS, Role.ELECTING, Role.AWAITING_WINNER},
}


class ServiceState(Enum):
    """Whether a node may serve."""

    #: It has not been through a recovery since its daemon started.
    STARTING = "starting"
    #: It has had its leases since its last recovery. It serves unless it recovers, is stopped or is banned.
    MEMBER = "member"
    #: Other nodes may have continued without it. Its databases are frozen.
    SUSPENDED = "suspended"


#: By service state: the states that may come next. Only the end of a recovery makes a member.
SERVICE_TRANSITIONS: Final[Mapping[ServiceState, frozenset[ServiceState]]] = {
    ServiceState.STARTING: frozenset({ServiceState.MEMBER, ServiceState.SUSPENDED}),
    ServiceState.MEMBER: frozenset({ServiceState.MEMBER, ServiceState.SUSPENDED}),
    ServiceState.SUSPENDED: frozenset({ServiceState.MEMBER}),
}


@dataclass(frozen=True, slots=True)
class Term:
    """One node's time as the leader. No two terms are equal, and of any two one is later.

    number: one more than the highest that the winner and its voters knew.
    since_us: the priority time of the winner's claim. It orders terms with one number as it orders claims.
    """

    number: int
    since_us: int
    leader: int

    def is_later_than(self, other: Term) -> bool:
        return (self.number, -self.since_us, self.leader) > (other.number, -other.since_us, other.leader)

    @property
    def text(self) -> str:
        """The text that is sent in a node's profile."""
        return f"{self.number} {self.since_us} {self.leader}"

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Read what `text` returns. None for any other text: ctdbd has no terms."""
        words = text.split()
        if len(words) != 3 or not all(word.isascii() and word.isdecimal() for word in words):
            return None
        return cls(*map(int, words))


@dataclass(frozen=True, slots=True)
class Leadership:
    """A node's role, and what it knows in that role.

    leader: the leader, or the winner that is awaited. In other roles there is none.
    term: of the last leader that this node was, or followed. None if that leader had no term.
    informant: with CUT_OFF, the node that named the leader.
    """

    role: Role = Role.LEADERLESS
    leader: int = UNKNOWN_PNN
    term: Term | None = None
    informant: int | None = None
