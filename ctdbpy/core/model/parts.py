# SPDX-License-Identifier: GPL-3.0-or-later
"""The parts of a node that can fail while its heartbeats go on, and what nodes report of them.

In a report, a link has the pnn of its other end as its name.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from ctdbpy.conditions.condition import Condition
from ctdbpy.policy.comparison import Report, fails_alone

#: In a report, this fails while the node is unhealthy because it was clearly worse than the others.
COMPARISON: Final = "comparison"
#: Whether the node can write data to the storage. It tries that only while another node may wait for it.
WRITE: Final = "write"
#: The host has been paused lately, which explains why it has answered late. This never fails.
HOST_PAUSED: Final = "paused"


class Part(StrEnum):
    """Causes come before their consequences."""

    STORAGE = "storage"
    DISK = "disk"
    #: The node's private port, and how promptly it answers there. Only the other nodes can judge that.
    LINK = "link"
    PUBLIC = "public"
    #: The health check, if it hangs and says what it waits for, or if the host keeps it from running.
    CHECK = "check"


@dataclass(slots=True)
class PartFacts:
    """probes: by part, its fault or None. text: the report in this node's profile.

    fault: why this node is unhealthy, because it alone has that fault.
    has_disk_error: the disk of the databases fails writes, and does not merely hang.
    has_lost_storage: this node alone cannot reach the storage, however briefly.
    must_write: another node may wait for the storage, so this one has to prove that it can write there.
    can_write: the result of its last attempt since then.
    """

    probes: dict[Part, Condition | None] = field(default_factory=dict)
    text: str = ""
    fault: Condition | None = None
    has_disk_error: bool = False
    has_lost_storage: bool = False
    must_write: bool = False
    can_write: bool | None = None


def format_report(report: Report) -> str:
    return " ".join(f"{'+' if works else '-'}{name}" for name, works in sorted(report.items(), reverse=True))


def parse_report(text: str) -> Report:
    return {word[1:]: word[0] == "+" for word in text.split()}


def may_wait_for_storage(report: Report) -> bool:
    return report.get(Part.STORAGE) is False or report.get(Part.CHECK) is False


def is_storage_stalled(report: Report) -> bool:
    return report.get(Part.STORAGE) is False or report.get(WRITE) is False


def is_clearly_worse(pnn: int, part: Part, reports: Mapping[int, Report], others: Collection[int]) -> bool:
    """Whether a part has failed on this node, but on none of the others, and is known to work there."""
    if part is Part.LINK:
        among = [reports[one].get(str(other)) for one in others for other in others if one != other]
        return bool(among) and all(among) and all(reports[each].get(str(pnn)) is False for each in others)
    if part is Part.CHECK and reports[pnn].get(Part.STORAGE) is False:
        return False  # The checks of the others may pass from a cache.
    if part in (Part.STORAGE, Part.CHECK) and any(is_storage_stalled(reports[each]) for each in others):
        return False  # It may only have more clients, or wait for another node's locks.
    return fails_alone(part, reports[pnn], (reports[each] for each in others))


def has_lost_to(report: Report, other: Report) -> bool:
    """Whether a node is unhealthy for its parts, while those of another one work."""
    failed = [part for part in Part if report.get(part) is False]
    if report.get(COMPARISON) is not False or any(other.get(part) is False for part in Part):
        return False
    return bool(failed) and all(fails_alone(part, report, [other]) for part in failed)


def still_fails(pnn: int, part: Part, reports: Mapping[int, Report], others: Collection[int]) -> bool:
    """Whether a node that was left out for a part has to stay out."""
    if part is Part.LINK:
        return is_clearly_worse(pnn, part, reports, others)
    return reports[pnn].get(part) is False
