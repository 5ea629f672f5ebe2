# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's configuration for event scripts, from the cluster file or from upstream's files."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ctdbpy.config.paths import Paths
from ctdbpy.errors import CheckError, ConfigError
from ctdbpy.runtime.node import Node

# Each function imports its parser itself, because the events of a failover need none of them.
if TYPE_CHECKING:
    from ctdbpy.config.configuration import Configuration
    from ctdbpy.config.schema.cluster_file import ClusterFile
    from ctdbpy.config.schema.public_addresses import ConfiguredAddress
    from ctdbpy.config.schema.settings import Settings


def settings(node: Node) -> Settings:
    """The daemon's settings. Raises CheckError."""
    from ctdbpy.config.schema.settings import load_ctdb_conf

    try:
        cluster = _load_cluster_file(node.default_paths)
        return cluster.settings if cluster else load_ctdb_conf(node.base / "ctdb.conf")[0]
    except ConfigError as error:
        raise CheckError(str(error)) from None


def paths(node: Node) -> Paths:
    """The daemon's directories and sockets, as configured or by default. Raises CheckError."""
    return node.default_paths.with_settings(settings(node))


def public_addresses(node: Node) -> tuple[ConfiguredAddress, ...]:
    """The public addresses that this node may have. Raises CheckError."""
    from ctdbpy.config.schema.public_addresses import load_public_addresses

    try:
        default_paths = node.default_paths
        cluster = _load_cluster_file(default_paths)
        return cluster.public_addresses if cluster else load_public_addresses(default_paths.public_addresses)
    except ConfigError as error:
        raise CheckError(str(error)) from None


def cluster_file(node: Node) -> ClusterFile | None:
    """The cluster file, if there is one. Raises CheckError."""
    try:
        cluster = _load_cluster_file(node.default_paths)
    except ConfigError as error:
        raise CheckError(str(error)) from None
    return cluster.cluster if cluster else None


def has_cluster_file(node: Node) -> bool:
    """Whether there is a cluster file: upstream's files are then not used. Raises CheckError."""
    return node.default_paths.cluster.exists()


def _load_cluster_file(default_paths: Paths) -> Configuration | None:
    """The configuration in the cluster file, or None if there is no such file. Raises ConfigError."""
    if not default_paths.cluster.exists():
        return None
    # Imported here, so that events on nodes without a cluster file do not pay for the YAML parser.
    from ctdbpy.config.configuration import load

    return load(default_paths)
