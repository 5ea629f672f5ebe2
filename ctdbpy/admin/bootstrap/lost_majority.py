# SPDX-License-Identifier: GPL-3.0-or-later
"""What `cluster force-quorum` changes on one host: its list of nodes, and its stored quorum configuration."""

from __future__ import annotations

import socket
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.admin.configuration import edits, removal
from ctdbpy.client.connection import Connection, NoDaemon
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.config.configuration import Configuration, load, load_cluster
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.parsing.values import QuorumSetting
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ClusterFile
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.config.yaml.text_edits import with_value
from ctdbpy.core.quorum import FORCED_VERSION_STEP, Quorum, QuorumConfig, QuorumRule, format_nodes
from ctdbpy.daemon.files.quorum_file import QuorumFile
from ctdbpy.errors import ClientError
from ctdbpy.host.files.atomic import rewrite_file
from ctdbpy.wire.constants import RecoveryMode
from ctdbpy.wire.controls import Control

_CONNECT_TIMEOUT_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class ForcedQuorum:
    """The new files of a host. text: that of `nodes_file`, or None if it has the nodes deleted already.

    addresses: the public addresses that only lost nodes could serve. They are removed with them.
    """

    nodes_file: Path
    text: str | None
    quorum_file: QuorumFile
    config: QuorumConfig
    addresses: list[str]

    @property
    def is_stored(self) -> bool:
        return self.text is None and self.quorum_file.read() == self.config

    def store(self) -> None:
        """Write the files. No daemon may run. Raises ClientError and OSError."""
        if self.text is not None:
            rewrite_file(self.nodes_file.resolve(), self.text.encode())
        self.quorum_file.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        if error := self.quorum_file.write(self.config.text):
            raise ClientError(f"cannot write {error}")


def plan(paths: Paths, lost: Collection[int]) -> ForcedQuorum:
    """This host's files without the lost nodes. Nothing is changed. Raises ClientError and ConfigError."""
    configuration = load(paths)
    settings, nodes = configuration.settings, [each for each in configuration.nodes if not each.deleted]
    remaining = [each for each in nodes if each.pnn not in lost]
    own = next((each for each in remaining if is_local_address(each.address)), None)
    if own is None:
        raise ClientError("this host is none of the remaining nodes")
    quorum_file = QuorumFile(configuration.paths.state, own.pnn, own.address)
    at_main_site = tuple(each.pnn for each in nodes if not each.is_remote)
    old = quorum_file.read() or QuorumConfig(0, QuorumRule(Quorum(configuration.quorum.value), at_main_site))
    voters = tuple(each.pnn for each in remaining if any(each.pnn in rule.voters for rule in old.rules))
    if not voters:
        raise ClientError("no node of the main site remains; see 'ctdbctl cluster promote'")
    if is_listed := remaining != nodes:
        _check_lost(configuration, lost)
        if old.is_met_by(voters) and not quorum_file.removal:
            raise ClientError("the other nodes are a quorum; start them, and use 'ctdbctl node remove'")
    quorum = settings.quorum_for(len(remaining), sum(each.is_remote for each in remaining))
    # `auto` would leave two nodes without a quorum, or with one that their watchdogs cannot use.
    needs_majority = (
        len(remaining) > 1
        and settings.quorum is QuorumSetting.AUTO
        and (quorum is QuorumSetting.NONE or (quorum is QuorumSetting.LOCK and settings.watchdog is not None))
    )
    rule = QuorumRule.of(
        Quorum.MAJORITY if needs_majority else Quorum(quorum.value), voters, settings.arbiter or ""
    )
    is_agreed = old.version and old.rules == (rule,)
    config = old if is_agreed else QuorumConfig(old.version + FORCED_VERSION_STEP, rule)
    file, text = configuration.cluster, None
    if is_listed or needs_majority:
        if file:
            text = _edit_cluster_file(file, lost, voters, needs_majority=needs_majority)
            load_cluster(text, file.source, configuration.paths)
        else:
            text = _edit_nodes_file(configuration, lost, needs_majority=needs_majority)
    path = paths.cluster if file else Path(configuration.paths.nodes)
    addresses = edits.addresses_left_without_node(file, lost) if file else []
    return ForcedQuorum(path, text, quorum_file, config, addresses)


def _check_lost(configuration: Configuration, lost: Collection[int]) -> None:
    """Raises ClientError if this host can see that one of these nodes runs, or that the cluster serves."""
    with suppress(NoDaemon), Connection(configuration.paths.socket) as connection:
        if running := set(lost).intersection(connected(Cluster(connection).nodes())):
            raise ClientError(f"it is connected to {format_nodes(running)}")
        if connection.control(Control.GET_RECMODE).status == RecoveryMode.NORMAL:
            raise ClientError("it serves, so it has a quorum; use 'ctdbctl node remove'")
    for node in configuration.nodes:
        if node.pnn in lost and not node.deleted:
            with (
                suppress(OSError),
                socket.create_connection((node.address, configuration.port), _CONNECT_TIMEOUT_S),
            ):
                raise ClientError(f"the daemon of node {node.pnn} still runs")


def _edit_cluster_file(
    file: ClusterFile, lost: Collection[int], voters: Collection[int], *, needs_majority: bool
) -> str:
    # Without a quorum, `ip remove` cannot do this first.
    for address in edits.addresses_left_without_node(file, lost):
        file = read_cluster(edits.without_address(file, address), file.source)
    for pnn in lost:
        if node := file.node(pnn):
            file = read_cluster(removal.delete(file, node, voters), file.source)
    return with_value(file.text, ("quorum",), "majority", file.source) if needs_majority else file.text


def _edit_nodes_file(configuration: Configuration, lost: Collection[int], *, needs_majority: bool) -> str:
    if needs_majority:
        raise ClientError(
            "two nodes would remain; first set 'quorum = majority' in section cluster of ctdb.conf"
        )
    if configuration.paths.nodes.startswith("!"):
        raise ClientError("a command lists the nodes; first have it put a # before the lost ones")
    lines = (read_text(Path(configuration.paths.nodes)) or "").split("\n")
    for node in configuration.nodes:
        if node.pnn in lost and not node.deleted:
            lines[node.line - 1] = f"#{lines[node.line - 1].strip()}"
    return "\n".join(lines)
