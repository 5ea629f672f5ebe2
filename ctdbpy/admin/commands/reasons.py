# SPDX-License-Identifier: GPL-3.0-or-later
"""Why nodes are in their states, why addresses are where they are, and why recoveries ran."""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import ClassVar, Final

from ctdbpy.admin.commands import forwarded
from ctdbpy.admin.commands.answers import Answer, format_timestamp, pnn_or_none
from ctdbpy.admin.commands.cluster import Verdict, verdict_of
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.commands.forwarded import ForwardedClients
from ctdbpy.admin.commands.states import ban_seconds_left, link_to
from ctdbpy.client.addresses import address_hosts, all_addresses, unreported
from ctdbpy.client.connection import Connection
from ctdbpy.client.names import node_sites
from ctdbpy.client.nodes import Cluster, active, connected
from ctdbpy.client.quorum import profiles_of
from ctdbpy.client.targets import nodes_of, short_timeout_s, unknown_node_error
from ctdbpy.conditions import codes
from ctdbpy.diagnosis.health import verdict
from ctdbpy.diagnosis.health.reasons import condition_of
from ctdbpy.diagnosis.health.snapshot import collect
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.nas.audit import trail
from ctdbpy.nas.audit.model import Record
from ctdbpy.wire.addresses import PublicIp, PublicIpInfo, SockAddr
from ctdbpy.wire.constants import UNKNOWN_PNN, NodeFlag, RecoveryMode, flag_names
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.extensions import SUSPENDED, TROUBLE, Placements, Reason, ReasonReport
from ctdbpy.wire.nodes import NodeEntry
from ctdbpy.wire.text import printable

#: How many events `why` shows for one node.
EVENTS_SHOWN: Final = 10
#: How many changes `events` shows among the other events, unless the caller gives a number.
CHANGES_SHOWN: Final = 500
#: How many recent recoveries are reported.
RECOVERIES_MAX: Final = 10
#: How many known addresses an error lists if the given one is unknown.
NAMES_MAX: Final = 10

#: Kinds of reasons that belong to no flag, and the word that is shown for them.
_KINDS: Final = {SUSPENDED: "SUSPENDED", TROUBLE: "TROUBLE"}


@dataclass(frozen=True, slots=True)
class StateReason(Answer):
    """Why a node has the flag `what`, since when, and which node reported it.

    Attributes:
        code: The code of the reason.
        because: The codes of its causes, the direct one first.
    """

    OLD: ClassVar[Mapping[str, str]] = {"since_at": "since"}

    what: str
    since_at: str
    told_by: int
    reason: str
    told_by_name: str | None = None
    code: str = ""
    because: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ChangedField(Answer):
    """A field with its values before and after a change. A secret is `(hidden)`."""

    field: str
    old: str | None
    new: str | None


@dataclass(frozen=True, slots=True)
class RecordedChange(Answer):
    """Who has changed an entry of the NAS, and how.

    Attributes:
        entry: Its kind and its name, such as `share/docs`. A LUN is a part of its `target`.
        action: `added`, `changed`, `removed`, `adopted`, `rolled back`, `restored`, or the verb of a
            command, such as `moved`.
        user: Empty if the user is not known, or if `front_end` is `node`.
        front_end: Such as `ctdbctl share add` or `the API at 192.0.2.7`; `node` for the node itself.
        omitted: The number of further fields, which did not fit into the record.
    """

    entry: str
    action: str
    user: str
    front_end: str
    fields: tuple[ChangedField, ...]
    omitted: int
    reason: str


@dataclass(frozen=True, slots=True)
class Event(Answer):
    """Something that happened to a node, or a change of the NAS that was made on it.

    Attributes:
        told_by: The node that reported the event.
        kind: Such as `flags`, `ban`, `recovery`, `leader`, `fence`, `change`.
        state: The node's flags at that time. Empty for a change.
        number: In a stream: the event's sequence number on the reporting node, or among all changes.
        position: In a stream: the cursor for resuming after this event.
        code: The code of the condition that it reports; `note` if it is only a record.
        change: For the kind `change`: the same as `text`, as data.
    """

    OLD: ClassVar[Mapping[str, str]] = {"at": "time", "node": "pnn"}

    at: str
    node: int
    told_by: int
    kind: str
    state: str
    text: str
    name: str | None = None
    told_by_name: str | None = None
    number: int | None = None
    position: str | None = None
    code: str = ""
    change: RecordedChange | None = None


@dataclass(frozen=True, slots=True)
class EventList(Answer):
    """Events, the newest last. `warning` says why the changes are missing.

    Attributes:
        total: How many events match, with the older ones that are left out.
    """

    events: tuple[Event, ...]
    warning: str | None = None
    total: int | None = None


@dataclass(frozen=True, slots=True)
class NodeReasons(Answer):
    """A node, its state, and the reasons for it. The other fields are as in `NodeState`."""

    OLD: ClassVar[Mapping[str, str]] = {"node": "pnn"}

    node: int
    address: str
    this_node: bool
    state: str
    reasons: tuple[StateReason, ...]
    name: str | None = None
    taken_back_s: int | None = None
    link: str | None = None
    site: str | None = None


@dataclass(frozen=True, slots=True)
class Explanation(Answer):
    """Why nodes are in their states. `events` is filled only if one node was requested."""

    verdict: Verdict
    nodes: tuple[NodeReasons, ...]
    events: tuple[Event, ...] = ()


@command("Cluster", Role.VIEW)
def why(cluster: Cluster, *, node: int | None = None) -> Explanation:
    """Explain why a node, or every node, is in its current state."""
    connection = cluster.connection
    nodes = _select_nodes(connection, node)
    report = _fetch_reasons(connection, node)
    health = verdict.evaluate(collect(connection))
    findings = tuple(
        each
        for each in health.findings
        if node in (None, each.node) or each.node is None or each is health.outage
    )
    ban_left_s = ban_seconds_left(connection, nodes, report.standing.entries)
    profiles = profiles_of(connection)
    sites = node_sites(connection)
    return Explanation(
        verdict_of(replace(health, findings=findings)),
        tuple(
            NodeReasons(
                node=each.pnn,
                address=each.address.host,
                this_node=each.pnn == connection.pnn,
                state=flag_names(NodeFlag(each.flags)),
                reasons=tuple(
                    _to_state_reason(one) for one in report.standing.entries if one.pnn == each.pnn
                ),
                taken_back_s=ban_left_s.get(each.pnn),
                link=link_to(connection, profiles, each.pnn),
                site=sites.get(each.pnn),
            )
            for each in nodes
        ),
        () if node is None else tuple(event_of(each) for each in report.events.entries[-EVENTS_SHOWN:]),
    )


@command("Events", Role.VIEW, method="List")
def events(
    cluster: Cluster,
    *,
    node: int | None = None,
    last: int | None = None,
    only_changes: bool = False,
    text: str = "",
) -> EventList:
    """Show the events of a node, or of all nodes, that this node's daemon knows, and the changes of the NAS.

    Args:
        last: Show only this many of the newest events.
        only_changes: Show all recorded changes, and no other events.
        text: Show only those that have all these words, in upper or lower case.
    """
    connection = cluster.connection
    _select_nodes(connection, node)
    if last is not None and last < 0:
        raise InvalidArgument(f"cannot show the last {last} events: give a positive number")
    words = text.casefold().split()
    if only_changes:
        records = _read_changes(connection, node, words)
        return EventList(tuple(map(event_of_change, records[-(last or 0) :])), total=len(records))
    known = map(event_of, _fetch_reasons(connection, node).events.entries)
    found = [each for each in known if _has_words(f"{each.kind} {each.state} {each.text}", words)]
    try:
        records = _read_changes(connection, node, words)
    except ClientError as error:
        return EventList(
            tuple(found[-(last or 0) :]), f"changes of the NAS are not shown: {error}", len(found)
        )
    changes = map(event_of_change, records[-(last or CHANGES_SHOWN) :])
    # Each of the two keeps its own order, even if the nodes' clocks differ.
    merged = tuple(heapq.merge(found[-(last or 0) :], changes, key=lambda each: each.at))
    return EventList(merged[-(last or 0) :], total=len(found) + len(records))


def _read_changes(connection: Connection, node: int | None, words: Sequence[str]) -> list[Record]:
    records = [each for each in trail.read(connection) if node in (None, each.node)]
    return [each for each in records if _has_words(each.text, words)] if words else records


def _has_words(text: str, words: Sequence[str]) -> bool:
    folded = text.casefold()
    return all(word in folded for word in words)


def event_of_change(record: Record) -> Event:
    """Convert a record of the audit trail to an answer."""
    change = record.change
    data = RecordedChange(
        entry=change.key,
        action=change.action,
        user=record.user,
        front_end=record.front_end,
        fields=tuple(ChangedField(each.field, each.old, each.new) for each in change.differences),
        omitted=change.omitted,
        reason=change.reason,
    )
    at = format_timestamp(record.wall_us)
    text = printable(record.text)
    return Event(at, record.node, record.node, "change", "", text, code=codes.NOTE.name, change=data)


def event_of(event: Reason) -> Event:
    """Convert a daemon's event to an answer."""
    state, condition = flag_names(NodeFlag(event.flags)), condition_of(event)
    at = format_timestamp(event.wall_us)
    return Event(at, event.pnn, event.source, event.kind, state, condition.text, code=condition.code.name)


def _to_state_reason(reason: Reason) -> StateReason:
    what = _KINDS.get(reason.kind) or flag_names(NodeFlag(reason.flags))
    condition = condition_of(reason)
    code, *because = (each.code.name for each in condition.chain())
    since_at = format_timestamp(reason.wall_us)
    return StateReason(what, since_at, reason.source, condition.text, code=code, because=tuple(because))


def _select_nodes(connection: Connection, pnn: int | None) -> list[NodeEntry]:
    found = [node for node in nodes_of(connection) if pnn in (None, node.pnn)]
    if pnn is not None and not found:
        raise unknown_node_error(connection, pnn)
    return found


def _fetch_reasons(connection: Connection, pnn: int | None) -> ReasonReport:
    reply = connection.control(Control.GET_REASONS, UNKNOWN_PNN if pnn is None else pnn)
    if reply.status != 0:
        reason = reply.error or "the daemon of this node keeps none: it is not ctdbpyd"
        raise ClientError(f"cannot ask for reasons: {reason}")
    report: ReasonReport = decode_reply(Control.GET_REASONS, reply.data)
    return report


# -- recoveries -------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class RecoveryReason(Answer):
    """A recovery: when it began, the node that led it, and why."""

    OLD: ClassVar[Mapping[str, str]] = {"at": "time"}

    at: str
    led_by: int
    reason: str
    led_by_name: str | None = None


@dataclass(frozen=True, slots=True)
class FenceEvent(Answer):
    """A step in the fencing of a node."""

    OLD: ClassVar[Mapping[str, str]] = {"at": "time"}

    at: str
    told_by: int
    node: int
    text: str
    name: str | None = None
    told_by_name: str | None = None


@dataclass(frozen=True, slots=True)
class Recoveries(Answer):
    """The last recoveries and fence events. `answered` lists the nodes that replied in time."""

    OLD: ClassVar[Mapping[str, str]] = {"is_recovering": "recovering"}

    is_recovering: bool
    answered: tuple[int, ...]
    recoveries: tuple[RecoveryReason, ...]
    fences: tuple[FenceEvent, ...]


@command("Cluster", Role.VIEW)
def why_recovery(cluster: Cluster) -> Recoveries:
    """Explain why recoveries ran, as reported by their leaders."""
    connection = cluster.connection
    replies = connection.controls(
        Control.GET_REASONS,
        UNKNOWN_PNN,
        nodes=connected(cluster.nodes()),
        timeout_s=short_timeout_s(connection),
    )
    mode = connection.control(Control.GET_RECMODE).status
    reports: list[ReasonReport] = [
        decode_reply(Control.GET_REASONS, reply.data) for reply in replies.values() if reply.status == 0
    ]
    return Recoveries(
        mode != RecoveryMode.NORMAL,
        tuple(sorted(replies)),
        tuple(
            RecoveryReason(format_timestamp(each.wall_us), each.pnn, condition_of(each).text)
            for each in _newest_events(reports, "recovery")
        ),
        tuple(
            FenceEvent(format_timestamp(each.wall_us), each.source, each.pnn, each.text)
            for each in _newest_events(reports, "fence")
        ),
    )


def _newest_events(reports: Sequence[ReasonReport], kind: str) -> list[Reason]:
    """The newest events of a kind. Several nodes may report the same one."""
    found = {
        (each.wall_us, each.source): each
        for report in reports
        for each in report.events.entries
        if each.kind == kind
    }
    return [found[key] for key in sorted(found)][-RECOVERIES_MAX:]


# -- addresses --------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Decision(Answer):
    """The node to which an address was assigned, if any. `told_by` made the decision."""

    OLD: ClassVar[Mapping[str, str]] = {"at": "time", "node": "pnn"}

    node: int | None
    at: str
    told_by: int
    reason: str
    name: str | None = None
    told_by_name: str | None = None


@dataclass(frozen=True, slots=True)
class UnfitNode(Answer):
    """A node that serves no public addresses, because of its state."""

    OLD: ClassVar[Mapping[str, str]] = {"node": "pnn"}

    node: int
    state: str
    name: str | None = None


@dataclass(frozen=True, slots=True)
class AddressReason(Answer):
    """Where a public address is, and why.

    Attributes:
        hindrances: Why no node serves the address.
        repair: How to fix that.
        forwarded: Its SMB clients that have stayed on other nodes.
        since_at: When it came to its node, or lost its last one, if that is known.
    """

    OLD: ClassVar[Mapping[str, str]] = {"node": "pnn"}

    address: str
    node: int | None
    node_address: str | None
    this_node: bool
    interface: str | None
    decision: Decision | None
    unfit_nodes: tuple[UnfitNode, ...]
    hindrances: str | None = None
    repair: str | None = None
    name: str | None = None
    forwarded: tuple[ForwardedClients, ...] = ()
    since_at: str | None = None


@command("Cluster", Role.VIEW)
def why_address(cluster: Cluster, *, address: str) -> AddressReason:
    """Explain where a public address is, which node decided that, and why.

    Other nodes are only asked if this one does not know the address.
    """
    connection = cluster.connection
    ips = {ip.address.host: ip for ip in connection.ask(Control.GET_PUBLIC_IPS).ips}
    if address not in ips:
        pnns = active(nodes_of(connection))
        ips |= {ip.address.host: ip for ip in all_addresses(connection, pnns, short_timeout_s(connection))}
        ips |= {ip.address.host: ip for ip in unreported(address_hosts(connection), ips, pnns)}
    if address not in ips:
        names = ", ".join(sorted(ips)[:NAMES_MAX]) or "none"
        more = f" and {len(ips) - NAMES_MAX} more" if len(ips) > NAMES_MAX else ""
        raise NotFound(f"cannot ask about {address}: it is no public address; there are {names}{more}")
    stays = tuple(each for each in forwarded.collect(cluster) if each.address == address)
    answer = replace(_address_reason(connection, ips[address]), forwarded=stays)
    if answer.node is None:
        view = collect(connection)
        if view.addresses.get(address, 0) is None:
            hindrances, repair = verdict.why_unserved(view, address)
            return replace(answer, hindrances=hindrances or None, repair=repair or None)
    return answer


def _address_reason(connection: Connection, ip: PublicIp) -> AddressReason:
    nodes = nodes_of(connection)
    node = next((each for each in nodes if each.pnn == ip.pnn), None)
    interface = None
    if ip.pnn == connection.pnn:
        info: PublicIpInfo = connection.ask(Control.GET_PUBLIC_IP_INFO, ip.address)
        if info.active_idx < len(info.ifaces):
            interface = info.ifaces[info.active_idx].name
    pnn = None if node is None else node.pnn
    decision = _fetch_decision(connection, ip.address.host)
    return AddressReason(
        address=ip.address.host,
        node=pnn,
        node_address=None if node is None else node.address.host,
        this_node=ip.pnn == connection.pnn,
        interface=interface,
        decision=decision,
        unfit_nodes=tuple(_unfit_nodes(connection, nodes)),
        since_at=decision.at if decision and decision.node == pnn else None,
    )


def _unfit_nodes(connection: Connection, nodes: Sequence[NodeEntry]) -> Iterator[UnfitNode]:
    report = connection.try_ask(Control.GET_REASONS, UNKNOWN_PNN) or ReasonReport()
    suspended = {each.pnn for each in report.standing.entries if each.kind == SUSPENDED}
    for each in nodes:
        if each.flags:
            yield UnfitNode(each.pnn, flag_names(NodeFlag(each.flags)))
        elif each.pnn in suspended:
            yield UnfitNode(each.pnn, _KINDS[SUSPENDED])


def _fetch_decision(connection: Connection, address: str) -> Decision | None:
    placements: Placements | None = connection.try_ask(Control.GET_PLACEMENTS, SockAddr(address))
    if placements is None or not placements.entries:
        return None
    why = placements.entries[0].reason
    return Decision(pnn_or_none(why.pnn), format_timestamp(why.wall_us), why.source, condition_of(why).text)
