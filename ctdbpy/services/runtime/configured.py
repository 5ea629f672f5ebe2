# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's configuration for event scripts, from the cluster file or from upstream's files."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.public_addresses import PublicAddress, load_public_addresses
from ctdbpy.config.schema.settings import Settings, load_ctdb_conf
from ctdbpy.errors import CheckError, ConfigError
from ctdbpy.services.runtime.event import Event

if TYPE_CHECKING:
    from ctdbpy.config.configuration import Configuration


def settings(event: Event) -> Settings:
    """The daemon's settings. Raises CheckError."""
    try:
        cluster = _cluster(_places(event))
        return cluster.settings if cluster else load_ctdb_conf(event.base / "ctdb.conf")[0]
    except ConfigError as error:
        raise CheckError(str(error)) from None


def paths(event: Event) -> Paths:
    """The daemon's directories and sockets, as configured or by default. Raises CheckError."""
    return _places(event).with_settings(settings(event))


def public_addresses(event: Event) -> tuple[PublicAddress, ...]:
    """The public addresses that this node may have. Raises CheckError."""
    try:
        places = _places(event)
        cluster = _cluster(places)
        return cluster.public_addresses if cluster else load_public_addresses(places.public_addresses)
    except ConfigError as error:
        raise CheckError(str(error)) from None


def has_cluster_file(event: Event) -> bool:
    """Whether there is a cluster file: upstream's files are then not used. Raises CheckError."""
    try:
        return _places(event).cluster.exists()
    except ConfigError as error:
        raise CheckError(str(error)) from None


def _places(event: Event) -> Paths:
    return replace(Paths.from_environment(event.environ), etc=event.base)


def _cluster(places: Paths) -> Configuration | None:
    """The configuration in the cluster file, or None if there is no such file. Raises ConfigError."""
    if not places.cluster.exists():
        return None
    # Imported here, so that events on nodes without a cluster file do not pay for the YAML parser.
    from ctdbpy.config.configuration import load

    return load(places)
