# SPDX-License-Identifier: GPL-3.0-or-later
"""What has to hold before the cluster takes an automatic action."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, StrEnum, auto


class Purpose(Enum):
    #: It costs some clients their sessions, to serve them or others better. A paused cluster omits it.
    AVAILABILITY = auto()
    #: The other nodes could not go on without it.
    FAILOVER = auto()
    #: Files, locks or databases would be at risk without it. It may end the service.
    DATA = auto()
    #: It takes nothing from a client that works.
    REPAIR = auto()


class Scope(StrEnum):
    """What an action affects at most."""

    PROCESS = "a process"
    SHARE = "a share, export or LUN"
    DATABASE = "a database"
    ADDRESS = "an address"
    SERVER = "a server"
    NODE = "a node"
    CLUSTER = "the cluster"


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Rule:
    """One row of the policy. Its texts are Markdown, for the page of automatic actions.

    Attributes:
        step: The least step that helps.
        delay_s: For how long the evidence has to last.
        adds_tolerance: A tolerated pause can cause the same evidence, so PauseTolerance adds to the delay.
        end: What ends the action.
        look_alike: A harmless event with similar evidence, which must not start the action. It is for the
            rule's test, and not on the page.
        limits: The numbers that the code takes from this row. The texts name each one, as `{window_s}`.
    """

    purpose: Purpose
    scope: Scope
    step: str
    evidence: str
    delay_s: float = 0.0
    adds_tolerance: bool = False
    end: str
    look_alike: str
    limits: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class AppliedRules:
    """The table, applied to a cluster as it is now."""

    pause_tolerance_s: float
    is_cluster_paused: bool = False

    def allows(self, rule: Rule) -> bool:
        return not (self.is_cluster_paused and rule.purpose is Purpose.AVAILABILITY)

    def delay_s(self, rule: Rule) -> float:
        if rule.adds_tolerance:
            return rule.delay_s + self.pause_tolerance_s
        return rule.delay_s

    def is_due(self, rule: Rule, lasted_s: float) -> bool:
        """Whether to act on evidence that has lasted for this time."""
        return self.allows(rule) and lasted_s >= self.delay_s(rule)
