# SPDX-License-Identifier: GPL-3.0-or-later
"""The nodes as this host's files have them, for commands that work without a daemon."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from ctdbpy.cli.compat.ctdb.tool import CommandFailed, Tool, warn
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.nodes import ConfiguredNode, load_nodes
from ctdbpy.config.schema.settings import load_ctdb_conf
from ctdbpy.errors import CtdbpyError


def do_listnodes(tool: Tool) -> None:
    for node in nodes_file():
        if node.deleted:
            continue
        if tool.options.is_machine:
            tool.print_row(node.pnn, node.address)
        else:
            print(node.address)


def nodes_path() -> str:
    """The path of the nodes file, or the command that prints the nodes. The daemon uses the same."""
    base = Path(os.environ.get("CTDB_BASE", "/etc/ctdb"))
    with suppress(CtdbpyError):
        settings, _warnings = load_ctdb_conf(base / "ctdb.conf")
        if settings.nodes_list is not None:
            return settings.nodes_list
    return str(base / "nodes")


def configured_nodes() -> tuple[ConfiguredNode, ...]:
    """The nodes, from the cluster file if this host has one, else from the nodes file. Raises ConfigError."""
    paths = Paths.from_environment(os.environ)
    if not paths.cluster.exists():
        return load_nodes(nodes_path())
    # Imported here because YAML is needed only with a cluster file.
    from ctdbpy.config.configuration import load_cluster_nodes

    return load_cluster_nodes(paths)


def nodes_file() -> tuple[ConfiguredNode, ...]:
    """`configured_nodes`, with the error text of upstream's tool."""
    path = nodes_path()
    try:
        if (cluster := Paths.from_environment(os.environ).cluster).exists():
            path = str(cluster)
        return configured_nodes()
    except CtdbpyError:
        raise CommandFailed(1, f'Failed to read nodes from "{path}"') from None


def is_own_address_listed() -> bool:
    """Whether this host has an address of the nodes file."""
    try:
        nodes = nodes_file()
    except CommandFailed as failed:
        warn(failed.text)
        nodes = ()
    if any(is_local_address(node.address) for node in nodes if not node.deleted):
        return True
    warn("Failed to detect PNN of the current node.")
    return False
