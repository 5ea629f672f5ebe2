# SPDX-License-Identifier: GPL-3.0-or-later
"""The quorum configuration: the rule in force and, during a change, the next one (Raft's joint consensus).

This module only calculates. `membership.quorum_config` stores the configuration, `recovery.joint_quorum`
changes it.

Source: docs/decisions/011.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from enum import Enum
from functools import cached_property
from itertools import groupby
from typing import Final, Self

from ctdbpy.wire.arbiter import format_endpoint, split_endpoint

#: Feature: the node supports quorum configurations.
QUORUM_CONFIGS: Final = "agreements"
#: Feature: the node can ask an arbiter for its vote.
ARBITERS: Final = "arbiters"
#: Feature: the node answers RETIRE and FORCE_QUORUM, and changes the quorum when a majority shuts down.
SHRINKING: Final = "shrinking"

#: In a set of nodes, this stands for the arbiter.
ARBITER: Final = -1

#: A forced version has to exceed those that the lost nodes may have agreed on, or an arbiter would ignore it.
FORCED_VERSION_STEP: Final = 100

#: In the text of a quorum config: separates the rule in force from the next one.
_JOINT_SEPARATOR: Final = " > "
_ARBITER_SEPARATOR: Final = " arbiter "
_REMOVED: Final = "removed"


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
class QuorumRule:
    """A quorum, and the nodes that count for it in ascending order.

    arbiter: the address of a third voter, which only a majority of two nodes has.
    """

    quorum: Quorum
    members: tuple[int, ...]
    arbiter: str = ""

    @classmethod
    def of(cls, quorum: Quorum, members: tuple[int, ...], arbiter: str) -> Self:
        """The rule for these settings. It has the arbiter only if it needs one."""
        return cls(quorum, members, arbiter if quorum is Quorum.MAJORITY and len(members) == 2 else "")

    @cached_property
    def voters(self) -> frozenset[int]:
        """The members, as a set."""
        return frozenset(self.members)

    @cached_property
    def votes_needed(self) -> int:
        """How many members are a majority; 0 if this quorum needs none."""
        return len(self.members) // 2 + 1 if self.quorum is Quorum.MAJORITY else 0

    def is_met_by(self, nodes: Collection[int]) -> bool:
        """Whether these nodes include a majority of the members. Always true if none is needed."""
        votes = len(self.voters.intersection(nodes)) + (bool(self.arbiter) and ARBITER in nodes)
        return votes >= self.votes_needed

    @property
    def text(self) -> str:
        """The text that is stored and sent, such as `majority 0-2,4` or `majority 0-1 arbiter 192.0.2.9`."""
        arbiter = _ARBITER_SEPARATOR + self.arbiter if self.arbiter else ""
        return f"{self.quorum.value} {format_ranges(self.members, ',')}{arbiter}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read what `text` returns. Raises ValueError."""
        text, _, arbiter = text.partition(_ARBITER_SEPARATOR)
        word, _, members = text.partition(" ")
        pnns: list[int] = []
        for each in members.split(","):
            first, _, last = each.partition("-")
            numbers = range(int(first), int(last or first) + 1)
            if not numbers or len(numbers) > _MEMBERS_MAX or (pnns and numbers[0] <= pnns[-1]):
                raise ValueError(f"{each!r} is not a range of nodes")
            pnns += numbers
        return cls.of(Quorum(word), tuple(pnns), format_endpoint(*split_endpoint(arbiter)) if arbiter else "")

    def __str__(self) -> str:
        nodes = format_nodes(self.members)
        match self.quorum:
            case Quorum.MAJORITY:
                return f"a majority of {nodes}" + (f" and the arbiter {self.arbiter}" if self.arbiter else "")
            case Quorum.LOCK:
                return f"the cluster lock ({nodes})"
            case Quorum.NONE:
                return f"nothing ({nodes})"


_MEMBERS_MAX: Final = 1024


@dataclass(frozen=True)
class QuorumConfig:
    """The rule that all nodes follow. During a change, nodes have to meet the next rule, `next_rule`, too.

    version: increases with each step of a change. 0: the nodes have not agreed on anything yet, and `rule` is
    what this node's files ask for.
    """

    version: int
    rule: QuorumRule
    next_rule: QuorumRule | None = None

    @cached_property
    def rules(self) -> tuple[QuorumRule, ...]:
        """The rules that a node has to meet now."""
        return (self.rule,) if self.next_rule is None else (self.rule, self.next_rule)

    @cached_property
    def quorum(self) -> Quorum:
        """LOCK if any rule in force needs the lock, otherwise MAJORITY if any needs one, otherwise NONE."""
        kinds = [each.quorum for each in self.rules]
        return next((each for each in (Quorum.LOCK, Quorum.MAJORITY) if each in kinds), Quorum.NONE)

    @cached_property
    def needs_majority(self) -> bool:
        return any(each.votes_needed for each in self.rules)

    @cached_property
    def arbiter(self) -> str:
        """The arbiter whose vote lets one node serve, "" if there is none.

        During a change that is so only if a single node remains. Other changes need both nodes.
        """
        return self.rule.arbiter if self.next_rule is None or len(self.next_rule.members) == 1 else ""

    def may_lead(self, pnn: int) -> bool:
        """Whether node `pnn` may lead: only nodes that count in every rule in force may.

        A change of the quorum config does not wait for the other nodes, so these may know an outdated one.
        """
        if not self.version or self.quorum is Quorum.NONE:
            return True
        return pnn in self.rule.voters and (self.next_rule is None or pnn in self.next_rule.voters)

    def others_needed(self, pnn: int, linked: Collection[int]) -> int:
        """How many of the linked nodes have to acknowledge the heartbeats of node `pnn`.

        The guard counts confirmations, but does not know which nodes count for the majority. So the number of
        linked nodes that do not count is added: enough of the confirming nodes then do.
        """
        needed = 0
        for rule in self.rules:
            if rule.votes_needed:
                others = len(linked) - len(rule.voters.intersection(linked))
                needed = max(needed, rule.votes_needed - (pnn in rule.voters) + others)
        return needed

    def is_met_by(self, nodes: Collection[int]) -> bool:
        """Whether these nodes include a majority for each rule that needs one."""
        return self.rule.is_met_by(nodes) and (self.next_rule is None or self.next_rule.is_met_by(nodes))

    @property
    def text(self) -> str:
        """The text that is stored and sent: `7 majority 0-2`, during a change `8 lock 0-1 > majority 0-2`."""
        return f"{self.version} {_JOINT_SEPARATOR.join(rule.text for rule in self.rules)}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read what `text` returns. Raises ValueError."""
        version, _, rules = text.strip().partition(" ")
        rule, _, next_rule = rules.partition(_JOINT_SEPARATOR)
        if int(version) < 0:
            raise ValueError(f"{version} is not the number of an agreement")
        return cls(int(version), QuorumRule.parse(rule), QuorumRule.parse(next_rule) if next_rule else None)

    def __str__(self) -> str:
        return (
            str(self.rule)
            if self.next_rule is None
            else f"{self.rule}, and also {self.next_rule}; after the change only the latter"
        )


@dataclass(frozen=True, slots=True)
class Removal:
    """Node `informant` has said that the configuration with this version no longer has this node."""

    informant: int
    version: int

    @property
    def text(self) -> str:
        """The line that is stored below the configuration: `removed 0 9`."""
        return f"{_REMOVED} {self.informant} {self.version}"


def parse_removal(line: str) -> Removal | None:
    """The removal in this line, None if it has none."""
    match line.split():
        case [word, informant, version] if word == _REMOVED and (informant + version).isdecimal():
            return Removal(int(informant), int(version))
    return None


def forced_config(
    current: QuorumConfig, configured: QuorumRule, present: Collection[int], *, has_lock: bool
) -> QuorumConfig | None:
    """The configuration with which the present nodes go on, if all others are off.

    None if the files still need absent nodes, and there is no cluster lock to decide in their place.
    """
    # Nodes that have never counted may lack the databases.
    members = tuple(pnn for pnn in configured.members if any(pnn in each.voters for each in current.rules))
    if set(members).isdisjoint(present):
        return None
    rule = QuorumRule.of(configured.quorum, members, configured.arbiter)
    if not rule.is_met_by(present):
        if not has_lock:
            return None
        rule = QuorumRule(Quorum.LOCK, members)
    return QuorumConfig(current.version + FORCED_VERSION_STEP, rule)


def parse_quorum_config(text: str) -> QuorumConfig | None:
    """The quorum config in this text, None if the text is not valid."""
    try:
        return QuorumConfig.parse(text)
    except ValueError:
        return None


def format_ranges(numbers: Iterable[int], separator: str = ", ") -> str:
    """Ascending numbers as text, with consecutive ones as a range: `0-3, 5`."""
    runs = [
        [number for _, number in run]
        for _, run in groupby(enumerate(numbers), key=lambda each: each[1] - each[0])
    ]
    return separator.join(str(run[0]) if len(run) == 1 else f"{run[0]}-{run[-1]}" for run in runs)


def format_nodes(pnns: Collection[int]) -> str:
    """`node 1`, or `nodes 1, 2`."""
    return f"node{'s' if len(pnns) > 1 else ''} {', '.join(map(str, sorted(pnns)))}"
