# SPDX-License-Identifier: GPL-3.0-or-later
"""The verdict over time, rebuilt from the events of all nodes.

The events are replayed into the snapshot that each node had, and `verdict.evaluate` judges these. The view of
a node that was cut off counts only if there is no other. So an outage shows although no browser was open.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from ctdbpy.admin.commands.answers import Answer, format_timestamp
from ctdbpy.api.web.incidents import STARTING, Incident, Span, find_incidents
from ctdbpy.client.maintenance import OUT_OF_SERVICE
from ctdbpy.client.names import node_names
from ctdbpy.client.nodes import Cluster
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Code
from ctdbpy.diagnosis.checks.findings import Level
from ctdbpy.diagnosis.health.reasons import condition_of
from ctdbpy.diagnosis.health.snapshot import collect
from ctdbpy.diagnosis.health.verdict import DATA_WAITS, HealthVerdict, Snapshot, evaluate
from ctdbpy.nas.audit.model import REMOVED, Record, maintenance_key
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.extensions import FLAGS, HEALTH, SUSPENDED, TROUBLE, Reason
from ctdbpy.wire.maintenance import Maintenance

#: Events are judged together until there is a pause, because nodes notice a change at different moments.
_PAUSE_US: Final = 1_000_000
_BURST_MAX_US: Final = 5_000_000

_COMPARED_MAX: Final = 100
_TAKEN_OUT: Final = NodeFlag.STOPPED | NodeFlag.PERMANENTLY_DISABLED
_OF_CLUSTERS: Final = ("leader", "recovery")


@dataclass(frozen=True, slots=True)
class Period(Answer):
    """A verdict that holds until the next period. `services` has the verdict on each node.

    level: A level's name, or `STARTING`. cause: That of the first finding, "" if there is none.
    """

    at: str
    level: str
    cause: str
    text: str
    services: Mapping[int, str]
    is_cut_off: bool


@dataclass(frozen=True, slots=True)
class Timeline(Answer):
    """Periods, the oldest first, and incidents, the newest first."""

    periods: tuple[Period, ...]
    incidents: tuple[Incident, ...] = ()


def read(cluster: Cluster, *, events: Sequence[Reason | Record]) -> Timeline:
    """The timeline up to now. events: Those of the nodes, and the records of the audit trail."""
    connection = cluster.connection
    return replay(events, collect(connection), time.time_ns() // 1000, node_names(connection))


def replay(
    events: Sequence[Reason | Record], present: Snapshot, now_us: int, names: Mapping[int, str] | None = None
) -> Timeline:
    """Judge the past by the events. The last period always has the verdict on `present`."""
    verdicts = _judge(events, present, now_us)
    periods: list[Period] = []
    spans: list[Span] = []
    starting = _count_starting(list(verdicts.values())[:-1])
    for index, (wall_us, each) in enumerate(verdicts.items()):
        causes = (found.cause.value for found in each.findings if found.condition.code not in codes.NOTES)
        period = Period(
            format_timestamp(wall_us),
            STARTING if index < starting else each.level.name,
            next(causes, ""),
            each.headline,
            each.services,
            each.is_cut_off,
        )
        if periods and replace(period, at=periods[-1].at) == periods[-1]:
            continue
        periods.append(period)
        if spans:
            spans[-1] = replace(spans[-1], end_us=wall_us)
        level = STARTING if _has_only_starts(each) else period.level
        spans.append(Span(wall_us, now_us, level, period.cause, period.text, period.is_cut_off))
    if len(present.nodes) == 1:
        # A single server elects itself and recovers at each start, which tells its administrator nothing.
        events = [each for each in events if isinstance(each, Record) or each.kind not in _OF_CLUSTERS]
    return Timeline(tuple(periods), find_incidents(events, spans, names or {}))


def _judge(events: Sequence[Reason | Record], present: Snapshot, now_us: int) -> dict[int, HealthVerdict]:
    """The verdicts, by the times at which they began."""
    of_nodes = [each for each in events if isinstance(each, Reason)]
    changes: list[Reason | _Plan] = [*_plans(events, present), *_state_changes(of_nodes, present)]
    bursts = list(_bursts(sorted(changes, key=lambda each: each.wall_us)))
    history = _History(present)
    verdicts: dict[int, HealthVerdict] = {}
    for burst in bursts:
        for event in burst:
            history.apply(event)
        if (verdict := history.verdict()) is not None:
            verdicts[burst[0].wall_us] = verdict
    # Some problems, such as a damaged database, have no event of their own.
    last_us = max((each.wall_us for each in (*of_nodes, *changes)), default=now_us)
    is_same_burst = bool(bursts) and last_us - bursts[-1][-1].wall_us < _BURST_MAX_US
    verdicts[bursts[-1][0].wall_us if is_same_burst else last_us] = evaluate(present)
    return verdicts


def _has_only_starts(verdict: HealthVerdict) -> bool:
    """Whether a verdict warns only because nodes have just started, and are being taken in."""
    starting = {
        each.node
        for each in verdict.findings
        if each.node is not None and each.condition.involves(codes.NODE_STARTING, codes.SERVICES_ENABLED)
    }
    if verdict.level is not Level.WARNING or not starting:
        return False
    return all(
        each.node in starting or each.condition.code in (codes.RECOVERY_RUNNING, codes.ADDRESS_MOVING)
        for each in verdict.findings
        if each.level
    )


def _count_starting(verdicts: Sequence[HealthVerdict]) -> int:
    """How many verdicts belong to the cluster's start: nodes still wait for their first check."""
    has_served = False
    for index, each in enumerate(verdicts):
        is_waiting = any(finding.condition.involves(codes.NODE_STARTING) for finding in each.findings)
        if not is_waiting or (has_served and each.level is Level.ERROR):
            return index
        has_served |= each.level is not Level.ERROR and set(each.services.values()) != {Level.ERROR.name}
    return len(verdicts)


@dataclass(frozen=True, slots=True)
class _Plan:
    """The maintenance of a node begins, or ends if there is no `record`."""

    wall_us: int
    pnn: int
    record: Maintenance | None


def _plans(events: Sequence[Reason | Record], present: Snapshot) -> Iterator[_Plan]:
    """A node's record of maintenance ends with it. The audit trail still knows when it had one."""
    pnns = {maintenance_key(each.pnn): each.pnn for each in present.nodes}
    for each in events:
        if isinstance(each, Record) and each.change.key in pnns:
            record = None if each.change.action == REMOVED else Maintenance("", each.user, each.wall_us)
            yield _Plan(each.wall_us, pnns[each.change.key], record)
    for pnn, record in present.maintenance.items():
        yield _Plan(record.wall_us, pnn, record)


def _state_changes(events: Sequence[Reason], present: Snapshot) -> list[Reason]:
    """The events that affect the verdict, by time. Reasons that still hold replace forgotten events."""
    known = {(each.pnn, each.text) for each in events}
    forgotten = [each for each in present.reasons if (each.pnn, each.text) not in known]
    changes = [each for each in (*forgotten, *events) if each.kind in (FLAGS, HEALTH, SUSPENDED, TROUBLE)]
    changes = [
        replace(each, condition=condition_of(each)) for each in sorted(changes, key=lambda each: each.wall_us)
    ]
    # A warning that is replaced by another one gets no `ended`. It ends with the node's next warning.
    ending = {_identity(each) for each in present.reasons}
    next_us: dict[int, int] = {}
    ends = []
    for each in reversed(changes):
        if each.kind != TROUBLE:
            continue
        if _code(each) == codes.ENDED:
            ending.add(_identity(each))
            continue
        if _identity(each) not in ending and each.pnn in next_us:
            ends.append(
                replace(each, wall_us=next_us[each.pnn], condition=codes.ENDED(because=each.condition))
            )
        ending.discard(_identity(each))
        next_us[each.pnn] = each.wall_us
    return sorted([*changes, *ends], key=lambda each: each.wall_us)


def _code(event: Reason) -> Code:
    return condition_of(event).code


def _identity(event: Reason) -> Hashable:
    """What a warning and the event that ends it have in common. Long texts may be cut differently."""
    condition = condition_of(event)
    warning = condition.because if condition.code == codes.ENDED and condition.because else condition
    return event.pnn, warning.code, tuple(value[:_COMPARED_MAX] for _name, value in warning.facts)


def _bursts(events: Sequence[Reason | _Plan]) -> Iterator[list[Reason | _Plan]]:
    burst: list[Reason | _Plan] = []
    for event in events:
        if burst and event.wall_us >= min(burst[-1].wall_us + _PAUSE_US, burst[0].wall_us + _BURST_MAX_US):
            yield burst
            burst = []
        burst.append(event)
    if burst:
        yield burst


@dataclass(slots=True)
class _Node:
    """What a node has reported. `lost` has the reason for each peer that it does not reach."""

    has_reported: bool = False
    flag_reasons: dict[NodeFlag, Reason] = field(default_factory=dict)
    suspension: tuple[Reason, ...] = ()
    warnings: list[Reason] = field(default_factory=list)
    lost: dict[int, Reason] = field(default_factory=dict)

    @property
    def flags(self) -> NodeFlag:
        return NodeFlag(sum(self.flag_reasons))


class _History:
    """The state of all nodes after the events so far."""

    def __init__(self, present: Snapshot) -> None:
        self._present = present
        self._pnns = [each.pnn for each in present.nodes]
        self._nodes: defaultdict[int, _Node] = defaultdict(_Node)
        self._planned: dict[int, Maintenance | None] = {}

    def apply(self, event: Reason | _Plan) -> None:
        if isinstance(event, _Plan):
            self._planned[event.pnn] = event.record
            return
        if _code(event) == codes.NODE_STARTING:
            never = codes.NEVER_REACHED()
            lost = {pnn: replace(event, pnn=pnn, condition=never) for pnn in self._pnns if pnn != event.pnn}
            self._nodes[event.pnn] = _Node(lost=lost)
        node = self._nodes[event.source]
        node.has_reported = True
        if event.pnn != event.source:
            # A node knows only the link to a peer better than the peer does.
            if event.flags & NodeFlag.DISCONNECTED:
                node.lost.setdefault(event.pnn, event)
            elif node.lost.pop(event.pnn, None):
                self._nodes[event.pnn].lost.pop(event.source, None)
        elif event.kind == HEALTH:
            # It stays unhealthy, for a new reason.
            node.flag_reasons[NodeFlag.UNHEALTHY] = replace(event, kind=FLAGS, flags=NodeFlag.UNHEALTHY)
        elif event.kind == FLAGS:
            if not event.flags:
                # The node serves again. The audit trail may lack the end of its maintenance.
                self._planned.pop(event.pnn, None)
            node.flag_reasons = {
                flag: node.flag_reasons.get(flag) or replace(event, flags=flag)
                for flag in NodeFlag(event.flags)
            }
        elif event.kind == SUSPENDED:
            node.suspension = () if _code(event) == codes.RESUMED else (event,)
        elif _code(event) == codes.ENDED:
            node.warnings = [each for each in node.warnings if _identity(each) != _identity(event)]
        else:
            node.warnings.append(event)

    def verdict(self) -> HealthVerdict | None:
        """The verdict of the node with the best view, or None if no node has one."""
        # Nodes that reach the same peers have the same view. This node comes last, so it speaks for its side.
        pnns = sorted(filter(self._is_running, self._pnns), key=lambda pnn: pnn == self._present.pnn)
        sides = {frozenset(self._nodes[pnn].lost): pnn for pnn in pnns}
        verdicts = [evaluate(self._snapshot(pnn)) for pnn in reversed(sides.values())]
        return min(verdicts, key=lambda each: (each.is_cut_off, each.outage is not None), default=None)

    def _is_running(self, pnn: int) -> bool:
        """A node that dies reports nothing. It shows in a link whose loss only the other end has noticed."""
        node = self._nodes[pnn]
        unnoticed = (self._nodes[peer].lost.get(pnn) for peer in self._pnns if peer not in node.lost)
        return node.has_reported and all(_code(each) == codes.NEVER_REACHED for each in unnoticed if each)

    def _snapshot(self, pnn: int) -> Snapshot:
        lost = self._nodes[pnn].lost
        reached = {each: self._nodes[each] for each in self._pnns if each not in lost}
        reasons = [replace(each, flags=NodeFlag.DISCONNECTED) for each in lost.values()]
        for node in reached.values():
            reasons += [*node.flag_reasons.values(), *node.suspension, *node.warnings]
        active = [
            each for each, node in reached.items() if not (node.flags & NodeFlag.INACTIVE or node.suspension)
        ]
        # Events do not name the holder of each address. It is enough to know whether any node could hold one.
        holders = (each for each in active if not reached[each].flags & _TAKEN_OUT)
        holder = min(holders, key=lambda each: reached[each].flags, default=None)
        warnings = [condition_of(each) for each in reasons if each.kind == TROUBLE]
        is_blocked = any(
            each.fact("peer") in map(str, lost)
            if each.code == codes.WAITING_FOR_FENCE
            else each.code in (codes.RECOVERIES_FAIL, *DATA_WAITS)
            for each in warnings
        )
        nodes = tuple(
            replace(each, flags=NodeFlag.DISCONNECTED if each.pnn in lost else reached[each.pnn].flags)
            for each in self._present.nodes
        )
        return Snapshot(
            pnn=pnn,
            nodes=nodes,
            reasons=tuple(reasons),
            leader=min(active, default=None),
            is_recovering=is_blocked,
            addresses=dict.fromkeys(self._present.addresses, holder),
            interfaces={address: dict.fromkeys(reached, ()) for address in self._present.addresses},
            maintenance={
                each.pnn: record
                for each in nodes
                if each.flags & OUT_OF_SERVICE and (record := self._planned.get(each.pnn))
            },
        )
