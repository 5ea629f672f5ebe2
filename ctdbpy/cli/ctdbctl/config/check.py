# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster-wide part of `ctdbctl config check`: configuration drift, missing links, clock skew."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import closing
from pathlib import Path

from ctdbpy.admin.checks.host import read_cluster_text
from ctdbpy.admin.checks.network import diagnose_port
from ctdbpy.admin.configuration.comparison import (
    Finding,
    compare,
    error,
    reported_errors,
    reported_warnings,
    request_reports,
    skewed_clocks,
    warning,
)
from ctdbpy.admin.health.link_security import NO_KEY, security_notes
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.client.connection import Connection, NoDaemon, TimeUp
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.quorum import profiles_of
from ctdbpy.config.facts import parse_facts
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.nodes import PORT_DEFAULT
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.errors import ClientError, ConfigError
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.structures import (
    ConfigurationAction,
    ConfigurationReport,
    ConfigurationRequest,
    NodeEntry,
    NodeMap,
)


def running_settings(connection: Connection) -> dict[str, str]:
    """The running configuration of the local daemon. Raises ClientError."""
    reply = connection.control(Control.CONFIGURE, ConfigurationRequest(ConfigurationAction.READ))
    if reply.status != 0:
        raise ClientError("cannot ask for the configuration: the daemon of this node is not ctdbpyd")
    report: ConfigurationReport = decode_reply(Control.CONFIGURE, reply.data)
    return parse_facts(report.running)


# -- the cluster ----------------------------------------------------------------------------------


def check_cluster(
    session: Session, paths: Paths, file: Path | None, reported: Collection[Finding]
) -> list[Finding]:
    """Ask all nodes, if a daemon runs here. Findings that are already in `reported` are left out."""
    request = ConfigurationRequest(ConfigurationAction.READ)
    if file is not None and file.is_file():
        try:
            text = read_cluster_text(file)
            read_cluster(text, str(file))
        except ConfigError:
            return []  # `check_host` has reported this already, and other nodes have nothing to add.
        request = ConfigurationRequest(ConfigurationAction.CHECK, text)
    try:
        connection = session.connect()
    except (NoDaemon, TimeUp) as error:
        return [warning(f"the other nodes were not asked: {error}")]
    with closing(connection):
        nodes = Cluster(connection).nodes()
        reachable = connected(nodes)
        began_us = time.time_ns() // 1000
        reports, findings = request_reports(connection, request, reachable)
        ended_us = time.time_ns() // 1000
        findings += skewed_clocks(reports, began_us, ended_us)
        findings += reported_errors(reports, {each.text for each in reported}, file)
        findings += compare(reports, is_file=file is not None)
        findings += reported_warnings(connection)
        findings += unreachable_nodes(connection, nodes, reachable, _port(reports.get(connection.pnn)))
    return findings


def link_notes(session: Session, paths: Paths) -> list[str]:
    """Notes about the security of the links between the nodes."""
    try:
        with closing(session.connect()) as connection:
            profiles = profiles_of(connection)
            others = [pnn for pnn in connected(Cluster(connection).nodes()) if pnn != connection.pnn]
            return list(security_notes(profiles, connection.pnn, others))
    except (NoDaemon, TimeUp):
        return [] if paths.cluster_key.exists() else [NO_KEY]


def _port(report: ConfigurationReport | None) -> int:
    facts = parse_facts(report.running) if report is not None else {}
    return int(facts.get("[cluster] port", PORT_DEFAULT))


def unreachable_nodes(
    connection: Connection, nodes: Iterable[NodeEntry], reachable: Collection[int], port: int
) -> Iterator[Finding]:
    """Missing links, from this node and between other nodes."""
    known = {node.pnn: node for node in nodes if not node.flags & NodeFlag.DELETED}
    own = known[connection.pnn].address.host
    for pnn, node in known.items():
        if pnn not in reachable:
            yield error(
                f"node {pnn}: this node has no link to it: {diagnose_port(own, node.address.host, port)}"
            )
    maps = connection.controls(Control.GET_NODEMAP, nodes=[pnn for pnn in reachable if pnn != connection.pnn])
    for pnn, reply in sorted(maps.items()):
        if reply.status != 0:
            continue
        nodemap: NodeMap = decode_reply(Control.GET_NODEMAP, reply.data)
        for node in nodemap.nodes:
            if node.pnn in reachable and node.flags & NodeFlag.DISCONNECTED and node.pnn != pnn:
                yield error(
                    f"node {pnn}: it has no link to node {node.pnn} ({node.address.host}), this node has; "
                    f"look for a firewall or a cable: run 'ctdbctl config check' on node {pnn}"
                )
