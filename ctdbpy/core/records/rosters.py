# SPDX-License-Identifier: GPL-3.0-or-later
"""Which nodes served last, and whether the connected nodes can show that they have every commit.

A *roster* lists the members of a recovery. `histories` keeps a node's roster, `recovery.stale_copies` makes
the leader wait.

Source: docs/decisions/024.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from enum import Enum
from functools import lru_cache
from typing import Final

from ctdbpy.core.quorum import ARBITER, QuorumRule, format_ranges
from ctdbpy.core.state import State

#: These stand in place of the roster. Earlier releases read them as no roster.
_WIPED: Final = "wiped"
_RENUMBERED: Final = "renumbered"


@dataclass(frozen=True, slots=True)
class Roster:
    """The members of the last recovery that a node knows of. It need not be among them.

    cluster: the generation of the cluster's first recovery. serial: grows when the members change.
    joining: nodes with which this one has begun a later recovery. They may have continued without it.
    """

    cluster: int
    serial: int
    members: frozenset[int]
    joining: frozenset[int] = frozenset()

    @property
    def text(self) -> str:
        """The text that is stored and sent, such as `81723 7 0-2,4`, or `81723 7 0 1` while node 1 joins."""
        ranges = (format_ranges(sorted(each), ",") for each in (self.members, self.joining) if each)
        return " ".join([str(self.cluster), str(self.serial), *ranges])


def parse_roster(text: str) -> Roster | None:
    """The roster in this text, None if the text is not valid."""
    try:
        cluster, serial, *nodes = text.split()
        members, joining, *_ = (
            *(QuorumRule.parse(f"none {each}").voters for each in nodes),
            frozenset[int](),
        )
        return Roster(int(cluster), int(serial), members, joining)
    except ValueError:
        return None


class DataCondition(Enum):
    """What is known about a node's persistent databases as a whole.

    RUNNING  the node has served since its daemon started, and was not stopped afterwards
    STORED   they are as the node last had them
    LACKING  the disk is empty, or a file is missing or damaged
    UNKNOWN  the node has databases, but no roster: it runs or ran a daemon that keeps none
    """

    RUNNING = "running"
    STORED = "stored"
    LACKING = "lacking"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class DataStatus:
    """What a node reports about its persistent databases in its profile.

    is_wiped: the node belongs to a cluster that has served, but has neither a roster nor a database.
    is_renumbered: the node has not served since its number changed, which has made its roster void.
    """

    condition: DataCondition = DataCondition.UNKNOWN
    roster: Roster | None = None
    is_wiped: bool = False
    is_renumbered: bool = False

    @property
    def text(self) -> str:
        if self.roster:
            return f"{self.condition.value} {self.roster.text}"
        if self.is_renumbered:
            return f"{self.condition.value} {_RENUMBERED}"
        return f"{self.condition.value} {_WIPED}" if self.is_wiped else self.condition.value


@lru_cache(maxsize=256)
def parse_data_status(text: str) -> DataStatus:
    """Read what `DataStatus.text` returns. Any other text gives UNKNOWN."""
    word, _, roster = text.partition(" ")
    return DataStatus(
        next((each for each in DataCondition if each.value == word), DataCondition.UNKNOWN),
        parse_roster(roster),
        is_wiped=roster == _WIPED,
        is_renumbered=roster == _RENUMBERED,
    )


def data_statuses(state: State) -> dict[int, DataStatus]:
    """By pnn: the status of each connected node of the main site, this node included."""
    main_site = (pnn for pnn in state.linked - state.sites.remote)
    texts = {pnn: state.profiles[pnn].get("holding") if pnn in state.profiles else "" for pnn in main_site}
    return {
        pnn: parse_data_status(text) for pnn, text in sorted((texts | {state.pnn: state.data_status}).items())
    }


def newest_roster(present: Mapping[int, DataStatus]) -> Roster | None:
    """The last roster of this cluster that these nodes know. Machines of another cluster are outvoted."""

    def rank(roster: Roster) -> tuple[int, ...]:
        same_cluster = [
            each for each in present.values() if each.roster and each.roster.cluster == roster.cluster
        ]
        width = max(len(each.roster.members) for each in same_cluster if each.roster)
        is_running = any(each.condition is DataCondition.RUNNING for each in same_cluster)
        return is_running, len(same_cluster), width, roster.serial, roster.cluster, -len(roster.members)

    known = dict.fromkeys(each.roster for each in present.values() if each.roster)
    return replace(max(known, key=rank), joining=frozenset()) if known else None


def next_roster(present: Mapping[int, DataStatus], members: Collection[int], generation: int) -> Roster:
    """The roster after a recovery of these members."""
    last = newest_roster(present)
    if last is None:
        return Roster(generation, 1, frozenset(members))
    return last if last.members == set(members) else Roster(last.cluster, last.serial + 1, frozenset(members))


def up_to_date(present: Mapping[int, DataStatus]) -> set[int]:
    """The nodes that were members of the newest roster, and still have their databases."""
    last = newest_roster(present)
    if last is None:
        return set()
    return {
        pnn
        for pnn, each in present.items()
        if pnn in last.members
        and each.condition is not DataCondition.LACKING
        and (
            each.roster is None or (each.roster.cluster, each.roster.members) == (last.cluster, last.members)
        )
    }


def are_databases_lost(present: Mapping[int, DataStatus]) -> bool:
    """True if these nodes would begin a new cluster, although one of them knows that theirs has served."""
    return any(each.is_wiped for each in present.values()) and all(
        each.condition is DataCondition.LACKING and each.roster is None for each in present.values()
    )


def is_cold_start(present: Mapping[int, DataStatus]) -> bool:
    """True if the cluster has served, but none of these nodes has since it was last started or stopped."""
    return newest_roster(present) is not None and not any(
        each.condition is DataCondition.RUNNING for each in present.values()
    )


def nodes_to_wait_for(
    rule: QuorumRule, present: Mapping[int, DataStatus], *, in_arbiter_roster: bool = True
) -> list[int]:
    """The absent nodes that may have commits which no present node has. Empty if the cluster may serve.

    in_arbiter_roster: what the rule's arbiter, if it has one, says about the present node.
    """
    absent, last = rule.voters - present.keys(), newest_roster(present)
    if rule.arbiter and not (in_arbiter_roster and rule.voters & up_to_date(present)):
        return sorted(absent)
    if _is_renumbering(present):
        return sorted(absent)
    if not absent or last is None:
        return []
    # A node with an empty disk has forgotten in which recoveries it took part, so it does not count.
    informed = {
        pnn: each
        for pnn, each in present.items()
        if (each.roster.cluster == last.cluster if each.roster else each.condition is DataCondition.UNKNOWN)
    }
    is_majority = bool(rule.votes_needed) and rule.is_met_by((*informed, ARBITER))
    running = {pnn for pnn, each in informed.items() if each.condition is DataCondition.RUNNING}
    if (is_majority and running & last.members) or (running and not rule.votes_needed):
        # This is a failover.
        return []
    members = last.members & rule.voters
    joining = rule.voters & {pnn for each in informed.values() if each.roster for pnn in each.roster.joining}
    # A later recovery would have included one of the last members, and a node of any majority.
    is_last = is_majority or members | joining <= informed.keys()
    if not members or (is_last and up_to_date(present)):
        return []
    return sorted((members | joining) & absent or absent)


def _is_renumbering(present: Mapping[int, DataStatus]) -> bool:
    """True if numbers have changed since these nodes served. No roster then says which host was the last."""
    is_running = any(each.condition is DataCondition.RUNNING for each in present.values())
    return not is_running and any(each.is_renumbered for each in present.values())
