# SPDX-License-Identifier: GPL-3.0-or-later
"""`config check` on a node: this host first, then all nodes if a daemon runs here."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from ctdbpy.client.connection import Connection, NoDaemon, TimeUp
from ctdbpy.conditions import codes
from ctdbpy.config.paths import Paths
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.diagnosis.checks.findings import Finding, finding, note
from ctdbpy.diagnosis.checks.host import check_host, read_cluster_text
from ctdbpy.diagnosis.checks.registry import Scope
from ctdbpy.diagnosis.configuration.comparison import check_nodes
from ctdbpy.diagnosis.health.link_security import NO_KEY, query_security_notes
from ctdbpy.errors import ConfigError


def check_configuration(paths: Paths, file: Path | None, connect: Callable[[], Connection]) -> list[Finding]:
    """file: See `check_host`. connect: Connects to the local daemon. Raises ClientError."""
    findings = check_host(paths, file)
    try:
        text = read_cluster(read_cluster_text(file), str(file)).text if file and file.is_file() else ""
    except ConfigError:
        text = None  # `check_host` has reported this already, and other nodes have nothing to add.
    try:
        connection = connect()
    except (NoDaemon, TimeUp) as failure:
        if text is not None:
            findings.append(finding(codes.NODES_NOT_ASKED(error=failure)))
        return findings if paths.cluster_key.exists() else [*findings, note(NO_KEY)]
    with connection:
        if text is not None:
            scope = Scope.CONFIG_IN_USE if file is None else Scope.CONFIG_FILE
            findings += check_nodes(connection, scope, text, file, set(map(str, findings)))
        return [*findings, *map(note, query_security_notes(connection))]
