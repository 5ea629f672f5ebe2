# SPDX-License-Identifier: GPL-3.0-or-later
"""Groups events that follow each other closely into incidents, and names each by the verdict of its time."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from ctdbpy.admin.commands.answers import Answer, format_timestamp
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Cause, Level
from ctdbpy.diagnosis.health.reasons import condition_of
from ctdbpy.nas.audit.model import Record
from ctdbpy.wire.constants import NodeFlag, flag_names
from ctdbpy.wire.extensions import FLAGS, SUSPENDED, TROUBLE, Reason
from ctdbpy.wire.text import printable

INCIDENTS_MAX: Final = 50
#: The level of a time in which the cluster or a node starts, and nothing else is wrong.
STARTING: Final = "STARTING"

#: A pause this long ends an incident, unless an error or a start goes on.
_PAUSE_US: Final = 5_000_000
_ERROR_LABELS: Final[Mapping[str, str]] = {
    Cause.STORAGE: "Storage error",
    Cause.DOMAIN: "Domain error",
    Cause.SCRIPT: "Service error",
}
_SEVERITIES: Final = {"fence": 10, "ban": 8, SUSPENDED: 7, TROUBLE: 6, "blame": 5, "address": 3}


@dataclass(frozen=True, slots=True)
class Incident(Answer):
    """What has happened between two times.

    Attributes:
        ended_at: The time of its last event.
        level: `ERROR`, `WARNING`, `MAINTENANCE` or `OK`. Empty if the verdict has not changed.
        label: Such as `Outage` or `Back to normal`. If the verdict has not changed, the node of `text`.
        is_over: False while its problem lasts.
        seconds: How long a problem has had its worst level, or how long a start has taken. Else 0.
    """

    began_at: str
    ended_at: str
    level: str
    label: str
    text: str
    is_problem: bool = False
    is_over: bool = True
    seconds: float = 0.0


@dataclass(frozen=True, slots=True)
class Span:
    """A time with one verdict. level: A level's name, or STARTING. cause: "" without findings."""

    begin_us: int
    end_us: int
    level: str
    cause: str
    text: str
    is_cut_off: bool = False

    @property
    def weight(self) -> Level:
        return Level.OK if self.level == STARTING else Level[self.level]

    @property
    def seconds(self) -> float:
        return max(self.end_us - self.begin_us, 0) / 1e6


@dataclass(slots=True)
class _Group:
    """The events of an incident, the spans that begin `during` it, and the one `before`."""

    events: list[Reason | Record]
    during: list[Span]
    before: Span | None


def find_incidents(
    events: Sequence[Reason | Record], spans: Sequence[Span], names: Mapping[int, str]
) -> tuple[Incident, ...]:
    """The newest incidents, the newest first. The last problem is always among them.

    spans: The oldest first. names: Those of the nodes.
    """
    groups = _group(sorted(events, key=lambda each: each.wall_us), spans)
    found: list[Incident] = []
    for group in reversed(groups):
        incident = _summarize(group, spans, names)
        if len(found) < INCIDENTS_MAX:
            found.append(incident)
        elif any(each.is_problem for each in found):
            break
        elif incident.is_problem:
            found[-1] = incident
    return tuple(found)


def _group(events: Sequence[Reason | Record], spans: Sequence[Span]) -> list[_Group]:
    begins_us = [each.begin_us for each in spans]
    groups: list[_Group] = []
    for burst in _bursts(events, spans):
        earliest_us = burst[0].wall_us
        if groups:
            # A maintenance begins when its command does, which is a moment before its first event.
            earliest_us = min(earliest_us, max(earliest_us - _PAUSE_US, groups[-1].events[-1].wall_us + 1))
        first = bisect_left(begins_us, earliest_us)
        during = list(spans[first : bisect_right(begins_us, burst[-1].wall_us)])
        before = spans[first - 1] if first else None
        if not groups:
            # A problem may be older than the events that are still known.
            older = [before] if before and before.weight else []
            groups.append(_Group(burst, older + during, None))
        elif _goes_on(before, during):
            groups[-1].events += burst
            groups[-1].during += during
        else:
            groups.append(_Group(burst, during, before))
    return groups


def _bursts(events: Sequence[Reason | Record], spans: Sequence[Span]) -> list[list[Reason | Record]]:
    # Anything that ends a time without findings is a new incident, however short that time was.
    onsets_us = {each.begin_us for earlier, each in pairwise(spans) if each.cause and not earlier.cause}
    bursts: list[list[Reason | Record]] = []
    for event in events:
        is_onset = event.wall_us in onsets_us
        onsets_us.discard(event.wall_us)
        if bursts and not is_onset and event.wall_us - bursts[-1][-1].wall_us <= _PAUSE_US:
            bursts[-1].append(event)
        else:
            bursts.append([event])
    return bursts


def _goes_on(before: Span | None, during: Sequence[Span]) -> bool:
    """Whether events belong to the error or the start before them. Another error is another incident."""
    if before is None or before.level not in (Level.ERROR.name, STARTING):
        return False
    return not any(each.weight is Level.ERROR and each.cause != before.cause for each in during)


def _summarize(group: _Group, spans: Sequence[Span], names: Mapping[int, str]) -> Incident:
    before, during = group.before, group.during
    begin_us = min(group.events[0].wall_us, during[0].begin_us) if during else group.events[0].wall_us
    times = format_timestamp(begin_us), format_timestamp(group.events[-1].wall_us)
    if all(before and (each.level, each.text) == (before.level, before.text) for each in during):
        event = max(group.events, key=_severity)
        pnn = event.node if isinstance(event, Record) else event.pnn
        return Incident(*times, "", names.get(pnn) or f"node {pnn}", _describe(event))

    worst = max(each.weight for each in during)
    weight_before = before.weight if before else Level.OK
    if during[-1].weight or worst is Level.ERROR or worst > weight_before:
        return _summarize_problem(times, [each for each in during if each.weight is worst], spans)

    final = during[-1]
    start_s = sum(each.seconds for each in during if each.level == STARTING)
    if final.level == STARTING:
        return Incident(*times, Level.OK.name, "Starting", final.text, seconds=start_s)
    planned = next((each for each in during if each.cause == Cause.MAINTENANCE), None)
    if before is None and start_s:
        return Incident(*times, Level.OK.name, "Started", final.text, seconds=start_s)
    if planned and not weight_before:
        return Incident(*times, "MAINTENANCE", "Maintenance", planned.text)
    label = "Back to normal" if before and before.cause else "OK"
    return Incident(*times, Level.OK.name, label, final.text)


def _summarize_problem(times: tuple[str, str], worst: list[Span], spans: Sequence[Span]) -> Incident:
    """The title is the verdict that has lasted longest at the worst level. All time at that level counts."""
    title = max(worst, key=lambda each: each.seconds)
    # A problem may outlast its events.
    for each in spans[spans.index(worst[-1]) + 1 :]:
        if each.weight < title.weight:
            break
        worst.append(each)
    if title.is_cut_off:
        label = "Outage here"
    elif title.weight is Level.ERROR:
        label = _ERROR_LABELS.get(title.cause, "Outage")
    else:
        label = "Warning"
    seconds = sum(each.seconds for each in worst)
    is_over = worst[-1] is not spans[-1]
    return Incident(*times, title.level, label, title.text, is_problem=True, is_over=is_over, seconds=seconds)


def _severity(event: Reason | Record) -> int:
    """The most severe event is the title of an incident that has not changed the verdict."""
    if isinstance(event, Record) or _is_start(event):
        return 4
    if event.kind == FLAGS:
        if event.flags & NodeFlag.DISCONNECTED:
            return 9
        if event.flags & (NodeFlag.UNHEALTHY | NodeFlag.BANNED):
            return 8
        return 5 if event.flags else 2
    if condition_of(event).code in (codes.RESUMED, codes.ENDED):
        return 2
    return _SEVERITIES.get(event.kind, 1)


def _is_start(event: Reason) -> bool:
    """A node that starts is unhealthy until its first check. That is no problem."""
    return event.kind == FLAGS and condition_of(event).code in (codes.NODE_STARTING, codes.LINK_UP)


def _describe(event: Reason | Record) -> str:
    if isinstance(event, Record):
        return printable(event.text)
    condition = condition_of(event)
    if condition.code == codes.RESUMED or _is_start(event):
        return condition.text
    if event.kind != FLAGS:
        return f"{event.kind}: {condition.text}"
    if event.flags & NodeFlag.DISCONNECTED:
        state = "disconnected"
    elif event.flags:
        state = flag_names(NodeFlag(event.flags)).lower().replace("|", ", ")
    else:
        state = "healthy"
    reporter = "" if event.source == event.pnn else f", says node {event.source}"
    return f"{state}{reporter}: {condition.text}"
