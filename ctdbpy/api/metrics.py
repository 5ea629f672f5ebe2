# SPDX-License-Identifier: GPL-3.0-or-later
"""Prometheus metrics about this node's daemon and what it knows. Each scrape queries the daemon.

No other node is asked, so a dead peer delays nothing. Names end in their unit. Counters begin at 0 when the
daemon starts.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import fields
from itertools import accumulate
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from ctdbpy.admin.commands.counters import IMPOSSIBLE_COUNT
from ctdbpy.api.space_metrics import SpaceMetrics
from ctdbpy.api.traffic_metrics import TrafficMetrics
from ctdbpy.client import databases, event_socket
from ctdbpy.client.addresses import addresses_of
from ctdbpy.client.connection import Connection
from ctdbpy.client.names import node_names
from ctdbpy.client.quorum import arbiter_views, profiles_of
from ctdbpy.client.targets import nodes_of
from ctdbpy.diagnosis.checks.findings import Finding, Level
from ctdbpy.diagnosis.health.link_security import link_of, link_states
from ctdbpy.diagnosis.health.snapshot import collect
from ctdbpy.diagnosis.health.verdict import evaluate
from ctdbpy.errors import CtdbpyError
from ctdbpy.wire.arbiter import ArbiterStatus
from ctdbpy.wire.constants import UNKNOWN_PNN, NodeFlag, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.events import StatusRequest
from ctdbpy.wire.forwarding import KeptClients
from ctdbpy.wire.link_security import PLAIN, REFUSED, SECURE
from ctdbpy.wire.nodes import NodeMap
from ctdbpy.wire.profiles import Profiles
from ctdbpy.wire.statistics import DbStatistics, LatencyCounter, LockStatistics, Statistics

#: Upper bounds of the buckets for lock waits, the same as in upstream's daemon. A last bucket has no bound.
_LOCK_BOUNDS_S: Final = (0.001, 0.01, 0.1, 1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0)
_EVENTS: Final = ("monitor", "startup", "startrecovery", "recovered", "takeip", "releaseip", "ipreallocated")
#: Flags of nodes, and the label of each.
FLAG_NAMES: Final = {
    NodeFlag.DISCONNECTED: "disconnected",
    NodeFlag.UNHEALTHY: "unhealthy",
    NodeFlag.PERMANENTLY_DISABLED: "disabled",
    NodeFlag.BANNED: "banned",
    NodeFlag.STOPPED: "stopped",
}


class DaemonCollector(Collector):
    """Collects metrics from the daemon's `socket`, and script results from the socket `events`."""

    def __init__(self, socket: str, events: str, *, timeout_s: float) -> None:
        self._socket = socket
        self._events = events
        self._space = SpaceMetrics(socket)
        self._traffic = TrafficMetrics()
        self._timeout_s = timeout_s

    def collect(self) -> Iterator[Metric]:
        """All metrics. If the daemon does not answer, only `ctdbpy_up` and the time that the scrape took."""
        began_s = time.monotonic()
        metrics: list[Metric] = []
        try:
            with Connection(self._socket, timeout_s=self._timeout_s) as connection:
                metrics += _verdict(connection)
                metrics += _nodes(connection)
                metrics += _heartbeats(connection)
                metrics += _statistics(connection)
                metrics += _databases(connection)
                metrics += _addresses(connection)
                metrics += self._space.collect(connection)
            metrics += self._traffic.collect()
            metrics += _scripts(self._events, self._timeout_s)
        except CtdbpyError:
            # An incomplete answer would look like a change of the cluster.
            metrics.clear()
        yield GaugeMetricFamily("ctdbpy_up", "Whether the daemon of this node answers.", int(bool(metrics)))
        yield from metrics
        yield GaugeMetricFamily(
            "ctdbpy_scrape_seconds", "How long it took to ask the daemon.", time.monotonic() - began_s
        )


def is_alive(socket: str, timeout_s: float) -> bool:
    """Whether the daemon of this node answers."""
    try:
        with Connection(socket, timeout_s=timeout_s) as connection:
            connection.control(Control.PING)
    except CtdbpyError:
        return False
    return True


def is_ready(socket: str, timeout_s: float) -> bool:
    """Whether this node serves clients: it is healthy, and no recovery runs."""
    try:
        with Connection(socket, timeout_s=timeout_s) as connection:
            mode = connection.control(Control.GET_RECMODE).status
            nodemap: NodeMap = connection.ask(Control.GET_NODEMAP)
            own = next((node for node in nodemap.nodes if node.pnn == connection.pnn), None)
    except CtdbpyError:
        return False
    return mode == RecoveryMode.NORMAL and own is not None and not own.flags


# -- collectors --------------------------------------------------------------------------------------


def _verdict(connection: Connection) -> Iterator[Metric]:
    """The verdict of `ctdbctl status`, from what this node alone knows."""
    snapshot = collect(connection, patience_s=0.0)
    verdict = evaluate(snapshot)
    yield GaugeMetricFamily(
        "ctdbpy_health",
        "0: the cluster serves, 1: an administrator has to look (WARNING), 2: ERROR.",
        int(verdict.level),
    )
    findings = GaugeMetricFamily(
        "ctdbpy_findings", "Problems that an administrator has to solve.", labels=["level"]
    )
    for each in (Level.WARNING, Level.ERROR):
        findings.add_metric([each.name], sum(found.level is each for found in verdict.findings))
    yield findings
    problems = GaugeMetricFamily(
        "ctdbpy_problem",
        "Problems that an administrator has to solve, by cause, and by the node or address concerned.",
        labels=["cause", "level", "node", "address"],
    )
    counted = Counter(
        (each.cause.value, each.level.name, "" if each.node is None else str(each.node), each.address or "")
        for each in verdict.findings
        if each.level is not Level.OK
    )
    for labels, number in counted.items():
        problems.add_metric(list(labels), number)
    yield problems
    conditions = GaugeMetricFamily(
        "ctdbpy_condition",
        "The findings of the verdict by their code, the code of their first cause, and their subject.",
        labels=["code", "root_code", "level", "node", "subject"],
    )
    for values, number in Counter(map(_condition_labels, verdict.findings)).items():
        conditions.add_metric(values, number)
    yield conditions
    yield GaugeMetricFamily(
        "ctdbpy_cut_off",
        "1 if this node speaks only for itself: nodes that it cannot reach may serve.",
        int(verdict.is_cut_off),
    )
    maintenance = GaugeMetricFamily(
        "ctdbpy_node_maintenance", "Whether a node is out of service as planned.", labels=["node"]
    )
    for pnn in verdict.services:
        maintenance.add_metric([str(pnn)], int(pnn in snapshot.maintenance))
    yield maintenance
    own = GaugeMetricFamily(
        "ctdbpy_this_node", "Always 1. The label has this node's number.", labels=["node"]
    )
    own.add_metric([str(connection.pnn)], 1)
    yield own


def _condition_labels(found: Finding) -> tuple[str, ...]:
    condition, node = found.condition, "" if found.node is None else str(found.node)
    return (condition.code.name, condition.root.code.name, found.level.name, node, condition.subject)


def _nodes(connection: Connection) -> Iterator[Metric]:
    nodes = nodes_of(connection)
    flags = GaugeMetricFamily(
        "ctdbpy_node_flag", "Whether a node has a flag, as this node sees it.", labels=["node", "flag"]
    )
    for node in nodes:
        for flag, name in FLAG_NAMES.items():
            flags.add_metric([str(node.pnn), name], int(bool(node.flags & flag)))
    yield flags
    info = GaugeMetricFamily(
        "ctdbpy_node_info",
        "Always 1. The labels have the name and address of each node.",
        labels=["node", "name", "address"],
    )
    names = node_names(connection)
    for node in nodes:
        info.add_metric([str(node.pnn), names.get(node.pnn, ""), node.address.host], 1)
    yield info
    yield from _links(connection, [node.pnn for node in nodes])
    leader: int = connection.ask(Control.GET_LEADER)
    yield GaugeMetricFamily(
        "ctdbpy_leader",
        "The leader that this node follows, -1 for none.",
        -1 if leader == UNKNOWN_PNN else leader,
    )
    yield GaugeMetricFamily("ctdbpy_is_leader", "Whether this node leads.", int(leader == connection.pnn))
    mode = connection.control(Control.GET_RECMODE).status
    yield GaugeMetricFamily(
        "ctdbpy_recovery_mode", "1 while the databases wait for a recovery.", int(mode != RecoveryMode.NORMAL)
    )


def _heartbeats(connection: Connection) -> Iterator[Metric]:
    found: Profiles = connection.ask(Control.GET_HEARTBEATS)
    signed = GaugeMetricFamily(
        "ctdbpy_heartbeats_signed",
        "Whether a node signs its heartbeats with a cluster key of this node.",
        labels=["node"],
    )
    refused = CounterMetricFamily(
        "ctdbpy_heartbeats_refused",
        "Refused heartbeats, by sender and reason. The node is empty for senders that are not nodes.",
        labels=["node", "reason"],
    )
    for sender in found.entries:
        node = "" if sender.pnn == UNKNOWN_PNN else str(sender.pnn)
        for name, text in sender.fields:
            if name == "signed":
                signed.add_metric([node], int(text == "yes"))
            elif text.isdecimal():
                refused.add_metric([node, name], int(text))
    yield signed
    yield refused


def _links(connection: Connection, nodes: list[int]) -> Iterator[Metric]:
    profiles = profiles_of(connection)
    links = GaugeMetricFamily(
        "ctdbpy_link", "Whether the link with a node is in this state.", labels=["node", "state"]
    )
    for pnn in nodes:
        found = link_of(profiles, connection.pnn, pnn)
        for state in (SECURE, PLAIN, REFUSED) if pnn != connection.pnn else ():
            links.add_metric([str(pnn), state], int(found == state))
    yield links
    yield GaugeMetricFamily(
        "ctdbpy_cluster_key",
        "Whether this node has a cluster key.",
        int(link_states(profiles.get(connection.pnn)).has_key),
    )
    arbiter = GaugeMetricFamily(
        "ctdbpy_arbiter", "Whether this node sees its arbiter in this state.", labels=["state"]
    )
    if view := arbiter_views(profiles).get(connection.pnn):
        for status in ArbiterStatus:
            arbiter.add_metric([status.value], int(view.status is status))
    yield arbiter


def _statistics(connection: Connection) -> Iterator[Metric]:
    stats: Statistics = connection.ask(Control.STATISTICS)
    gauges = {
        "clients": (stats.num_clients, "Local processes that use the daemon; see also ctdbpy_smb_clients."),
        "pending_calls": (stats.pending_calls, "Calls that wait for a record."),
        "waiting_locks": (stats.locks.num_pending, "Requests that wait for a lock."),
        "max_hops": (stats.max_hop_count, "The most hops a call has made."),
    }
    if (served := connection.try_ask(Control.GET_CONNECTIONS, IMPOSSIBLE_COUNT)) is not None:
        gauges["smb_clients"] = (served.count, "SMB connections to this node's public addresses.")
    for name, (value, help_text) in gauges.items():
        yield GaugeMetricFamily(f"ctdbpy_{name}", help_text, value)
    counters = {
        "calls": (stats.total_calls, "Calls for records."),
        "migrations": (stats.node.reply_dmaster, "Records that came to this node."),
        "recoveries": (stats.num_recoveries, "Recoveries that this node was part of."),
        "readonly_delegations": (stats.total_ro_delegations, "Read-only copies given."),
        "readonly_revokes": (stats.total_ro_revokes, "Read-only copies taken back."),
    }
    for name, (value, help_text) in counters.items():
        yield CounterMetricFamily(f"ctdbpy_{name}", help_text, value)
    yield from _packets(stats)
    timeouts = CounterMetricFamily(
        "ctdbpy_timeouts", "Requests that were not answered in time.", labels=["what"]
    )
    for each in fields(stats.timeouts):
        timeouts.add_metric([each.name], getattr(stats.timeouts, each.name))
    yield timeouts
    yield from _latency("call", "Calls, from question to answer", stats.call_latency)
    yield lock_wait_histogram([((), stats.locks)], [], "lock_wait_seconds")
    yield GaugeMetricFamily(
        "ctdbpy_statistics_start_seconds",
        "When the counters began at 0, as Unix time.",
        stats.start.sec + stats.start.usec / 1e6,
    )


def _packets(stats: Statistics) -> Iterator[Metric]:
    totals = CounterMetricFamily(
        "ctdbpy_packets", "Packets, by kind of peer and direction.", labels=["peer", "way"]
    )
    totals.add_metric(["client", "sent"], stats.client_packets_sent)
    totals.add_metric(["client", "received"], stats.client_packets_recv)
    totals.add_metric(["node", "sent"], stats.node_packets_sent)
    totals.add_metric(["node", "received"], stats.node_packets_recv)
    totals.add_metric(["keepalive", "sent"], stats.keepalive_packets_sent)
    totals.add_metric(["keepalive", "received"], stats.keepalive_packets_recv)
    yield totals
    kinds = CounterMetricFamily("ctdbpy_packets_by_kind", "Packets by kind.", labels=["peer", "kind"])
    for peer, group in (("node", stats.node), ("client", stats.client)):
        for each in fields(group):
            kinds.add_metric([peer, each.name], getattr(group, each.name))
    yield kinds


def _databases(connection: Connection) -> Iterator[Metric]:
    hops = GaugeMetricFamily(
        "ctdbpy_hot_record_hops",
        "Hops of the records that move most; the key is given in hexadecimal digits.",
        labels=["database", "key"],
    )
    waits: list[tuple[tuple[str, ...], LockStatistics]] = []
    vacuums = CounterMetricFamily("ctdbpy_vacuum_runs", "Vacuuming runs.", labels=["database"])
    vacuumed = CounterMetricFamily("ctdbpy_vacuum_seconds", "Time spent vacuuming.", labels=["database"])
    for database in databases.list_databases(connection, connection.pnn):
        stats: DbStatistics = connection.ask(Control.GET_DB_STATISTICS, database.db_id)
        waits.append(((database.name,), stats.locks))
        vacuums.add_metric([database.name], stats.vacuum.num)
        vacuumed.add_metric([database.name], stats.vacuum.total)
        for hot in stats.hot_keys:
            if hot.count:
                hops.add_metric([database.name, hot.key.hex()], hot.count)
    yield hops
    yield vacuums
    yield vacuumed
    yield lock_wait_histogram(waits, ["database"], "database_lock_wait_seconds")


def _addresses(connection: Connection) -> Iterator[Metric]:
    owner = GaugeMetricFamily(
        "ctdbpy_public_address_owner", "The node that has a public address, -1 for none.", labels=["address"]
    )
    here = 0
    for ip in addresses_of(connection, connection.pnn):
        owner.add_metric([ip.address.host], -1 if ip.pnn == UNKNOWN_PNN else ip.pnn)
        here += ip.pnn == connection.pnn
    yield owner
    yield GaugeMetricFamily("ctdbpy_public_addresses_here", "Public addresses that this node has.", here)
    forwarded = GaugeMetricFamily(
        "ctdbpy_forwarded_clients",
        "SMB clients that this node still serves at a public address which has moved to another node.",
        labels=["address"],
    )
    for each in (connection.try_ask(Control.GET_KEPT_CLIENTS) or KeptClients()).addresses:
        forwarded.add_metric([each.address.host], len(each.clients))
    yield forwarded


def _scripts(path: str, timeout_s: float) -> Iterator[Metric]:
    seconds = GaugeMetricFamily(
        "ctdbpy_event_script_seconds", "How long the last run of a script took.", labels=["event", "script"]
    )
    result = GaugeMetricFamily(
        "ctdbpy_event_script_result",
        "Result of the last run of a script: 0 success, above 0 its exit status, below 0 an errno.",
        labels=["event", "script"],
    )
    for event in _EVENTS:
        status = event_socket.ask(path, StatusRequest("legacy", event), timeout_s=timeout_s).status
        for script in status.scripts if status is not None else ():
            seconds.add_metric([event, script.name], script.end.time_s - script.begin.time_s)
            result.add_metric([event, script.name], script.result)
    yield seconds
    yield result


# -- metric builders --------------------------------------------------------------------------------


def _latency(name: str, help_text: str, latency: LatencyCounter) -> Iterator[Metric]:
    yield CounterMetricFamily(f"ctdbpy_{name}_latency_count", f"{help_text}: number.", latency.num)
    yield CounterMetricFamily(f"ctdbpy_{name}_latency_seconds", f"{help_text}: total time.", latency.total)
    yield GaugeMetricFamily(f"ctdbpy_{name}_latency_max_seconds", f"{help_text}: the longest.", latency.max)


def lock_wait_histogram(
    found: list[tuple[tuple[str, ...], LockStatistics]], labels: list[str], name: str
) -> HistogramMetricFamily:
    """A histogram of waits for locks. `found` has pairs of label values and counts."""
    waits = HistogramMetricFamily(f"ctdbpy_{name}", "Waits for locks of records.", labels=labels)
    for values, locks in found:
        buckets = list(zip(map(str, _LOCK_BOUNDS_S), accumulate(locks.buckets), strict=False))
        buckets.append(("+Inf", sum(locks.buckets)))
        waits.add_metric(list(values), buckets, sum_value=locks.latency.total)
    return waits
