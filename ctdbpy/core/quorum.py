# SPDX-License-Identifier: GPL-3.0-or-later
"""The quorum configuration: the rule in force and, during a change, the next one (Raft's joint consensus).

This module only calculates. `membership.quorum_config` stores the configuration, `recovery.joint_quorum`
changes it.

Source: docs/decisions/011.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from enum import Enum
from functools import cached_property
from typing import Final, Self

#: Feature: the node supports quorum configurations.
AGREES: Final = "agreements"

#: In the text of a quorum config: separates the rule in force from the next one.
_COMING: Final = " > "


class Quorum(Enum):
    """What a node needs in order to serve: the setting `[cluster] quorum`, with `auto` resolved.

    MAJORITY  its leader, and more than half of the nodes that count
    LOCK      its leader, which holds the cluster lock
    NONE      nothing, as upstream
    """

    MAJORITY = "majority"
    LOCK = "lock"
    NONE = "none"


@dataclass(frozen=True)
class Rule:
    """A quorum, and the nodes that count for it in ascending order."""

    quorum: Quorum
    members: tuple[int, ...]

    @cached_property
    def voters(self) -> frozenset[int]:
        """The members, as a set."""
        return frozenset(self.members)

    @cached_property
    def votes(self) -> int:
        """How many members are a majority; 0 if this quorum needs none."""
        return len(self.members) // 2 + 1 if self.quorum is Quorum.MAJORITY else 0

    def is_met_by(self, nodes: Collection[int]) -> bool:
        """Whether these nodes include a majority of the members. Always true if none is needed."""
        return len(self.voters.intersection(nodes)) >= self.votes

    @property
    def text(self) -> str:
        """The text that is stored and sent, such as `majority 0-2,4`."""
        return f"{self.quorum.value} {','.join(_ranges(self.members))}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read what `text` returns. Raises ValueError."""
        word, _, members = text.partition(" ")
        found: list[int] = []
        for each in members.split(","):
            first, _, last = each.partition("-")
            numbers = range(int(first), int(last or first) + 1)
            if not numbers or len(numbers) > _MEMBERS_MAX or (found and numbers[0] <= found[-1]):
                raise ValueError(f"{each!r} is not a range of nodes")
            found += numbers
        return cls(Quorum(word), tuple(found))

    def __str__(self) -> str:
        nodes = f"node{'s' if len(self.members) > 1 else ''} {', '.join(map(str, self.members))}"
        match self.quorum:
            case Quorum.MAJORITY:
                return f"a majority of {nodes}"
            case Quorum.LOCK:
                return f"the cluster lock ({nodes})"
            case Quorum.NONE:
                return f"nothing ({nodes})"


_MEMBERS_MAX: Final = 1024


@dataclass(frozen=True)
class Agreement:
    """The rule that all nodes follow. During a change, nodes have to meet the next rule, `coming`, too.

    version: increases with each step of a change. 0: the nodes have not agreed on anything yet, and `rule` is
    what this node's files ask for.
    """

    number: int
    rule: Rule
    coming: Rule | None = None

    @cached_property
    def rules(self) -> tuple[Rule, ...]:
        """The rules that a node has to meet now."""
        return (self.rule,) if self.coming is None else (self.rule, self.coming)

    @cached_property
    def quorum(self) -> Quorum:
        """LOCK if any rule in force needs the lock, otherwise MAJORITY if any needs one, otherwise NONE."""
        found = [each.quorum for each in self.rules]
        return next((each for each in (Quorum.LOCK, Quorum.MAJORITY) if each in found), Quorum.NONE)

    @cached_property
    def needs_majority(self) -> bool:
        return any(each.votes for each in self.rules)

    def may_lead(self, pnn: int) -> bool:
        """Whether node `pnn` may lead: only nodes that count in every rule in force may.

        A change of the quorum config does not wait for the other nodes, so these may know an outdated one.
        """
        if not self.number or self.quorum is Quorum.NONE:
            return True
        return pnn in self.rule.voters and (self.coming is None or pnn in self.coming.voters)

    def others_needed(self, pnn: int, linked: Collection[int]) -> int:
        """How many of the linked nodes have to acknowledge the heartbeats of node `pnn`.

        The guard counts confirmations, but does not know which nodes count for the majority. So the number of
        linked nodes that do not count is added: enough of the confirming nodes then do.
        """
        needed = 0
        for rule in self.rules:
            if rule.votes:
                others = len(linked) - len(rule.voters.intersection(linked))
                needed = max(needed, rule.votes - (pnn in rule.voters) + others)
        return needed

    def is_met_by(self, nodes: Collection[int]) -> bool:
        """Whether these nodes include a majority for each rule that needs one."""
        return self.rule.is_met_by(nodes) and (self.coming is None or self.coming.is_met_by(nodes))

    @property
    def text(self) -> str:
        """The text that is stored and sent: `7 majority 0-2`, during a change `8 lock 0-1 > majority 0-2`."""
        return f"{self.number} {_COMING.join(rule.text for rule in self.rules)}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read what `text` returns. Raises ValueError."""
        number, _, rules = text.strip().partition(" ")
        rule, _, coming = rules.partition(_COMING)
        if int(number) < 0:
            raise ValueError(f"{number} is not the number of an agreement")
        return cls(int(number), Rule.parse(rule), Rule.parse(coming) if coming else None)

    def __str__(self) -> str:
        return (
            str(self.rule)
            if self.coming is None
            else f"{self.rule}, and also {self.coming}; after the change only the latter"
        )


def _ranges(members: tuple[int, ...]) -> Iterator[str]:
    first = last = None
    for pnn in (*members, None):
        if first is not None and last is not None and pnn != last + 1:
            yield str(first) if first == last else f"{first}-{last}"
            first = None
        first, last = (pnn if first is None else first), pnn


def parse_agreement(text: str) -> Agreement | None:
    """The quorum config in this text, None if the text is not valid."""
    try:
        return Agreement.parse(text)
    except ValueError:
        return None
