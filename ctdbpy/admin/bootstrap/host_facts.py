# SPDX-License-Identifier: GPL-3.0-or-later
"""Collects the facts that `ctdbctl cluster init` needs. Runs on each host, and changes nothing."""

from __future__ import annotations

import os
import shutil
import socket
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import ctdbpy
from ctdbpy.admin.bootstrap.plan import SOURCE, HostReport, strip_location
from ctdbpy.admin.configuration.interfaces import HostInterface
from ctdbpy.client.connection import Connection, NoDaemon
from ctdbpy.config.configuration import load_cluster
from ctdbpy.config.key_file import read_keys
from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.mounts import cluster_mounts
from ctdbpy.diagnosis.checks.host import Host
from ctdbpy.diagnosis.checks.programs import output_of, read_or_empty
from ctdbpy.diagnosis.checks.registry import Scope, run_checks
from ctdbpy.errors import ClientError, ConfigError, HostError
from ctdbpy.host.ip import netlink
from ctdbpy.host.ip.announcements import format_address

_SMBD_TIMEOUT_S: Final = 20.0
_DAEMON_TIMEOUT_S: Final = 5.0
_ROUTES: Final = Path("/proc/net/route")
#: Event scripts attach this database as soon as the daemon runs. It holds nothing that has to be kept.
_EVENT_SCRIPTS_DB: Final = "ctdb.tdb"


@dataclass(frozen=True, slots=True)
class PlannedFiles:
    """The files of the new cluster. key_ids: of its keys, in their order. probe: a locked file, or "".

    joins: The cluster runs already.
    """

    text: str
    key_ids: tuple[str, ...]
    probe: str = ""
    joins: bool = False


def unfinished_marker(paths: Paths) -> Path:
    """A marker file. It exists from the first change of `cluster init` until the new cluster is healthy."""
    return paths.cluster.with_name("cluster-init.unfinished")


# -- the report -------------------------------------------------------------------------------------------


def collect_report(paths: Paths) -> HostReport:
    """This host's report. Raises HostError."""
    is_unfinished = unfinished_marker(paths).exists()
    return HostReport(
        name=socket.gethostname().partition(".")[0],
        release=ctdbpy.__version__,
        samba=_samba_version(),
        wall_us=time.time_ns() // 1000,
        interfaces=tuple(_interfaces()),
        mounts=tuple(cluster_mounts()),
        taken="" if is_unfinished else why_in_use(paths),
        is_unfinished=is_unfinished,
    )


def why_in_use(paths: Paths) -> str:
    """Why this host belongs to a cluster already, "" if it does not."""
    if running := _check_no_daemon(paths):
        return running
    for file in (paths.cluster, Path(paths.nodes)):
        if file.exists() and file.stat().st_size:
            return (
                f"it is a node of a cluster already: '{file}' is there; if that cluster is gone for good, "
                "move the file away"
            )
    return _check_no_databases(paths)


def _check_no_daemon(paths: Paths) -> str:
    try:
        with Connection(paths.socket, timeout_s=_DAEMON_TIMEOUT_S) as connection:
            return (
                f"its daemon runs already, as node {connection.pnn} of a cluster; "
                "'ctdbctl node add' and 'config apply' "
                "change that cluster"
            )
    except NoDaemon:
        return ""
    except ClientError as error:
        return f"a daemon runs there already, but does not answer: {error}"


def _check_no_databases(paths: Paths) -> str:
    found = [each for each in sorted(paths.persistent.glob("*.tdb.*")) if each.stem != _EVENT_SCRIPTS_DB]
    if not found:
        return ""
    return (
        f"it has databases of an earlier cluster, such as '{found[0]}'; move them away, or restore that "
        "cluster with 'ctdbctl backup restore'"
    )


def _samba_version() -> str:
    program = shutil.which("smbd", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
    return output_of([program, "-V"], _SMBD_TIMEOUT_S).strip().removeprefix("Version ") if program else ""


def _interfaces() -> Iterator[HostInterface]:
    try:
        with closing(netlink.Netlink()) as route:
            links, addresses = netlink.links(route), netlink.addresses(route)
    except OSError as error:
        raise HostError(f"cannot list the host's interfaces: {error.strerror}") from error
    default = _default_route_interface()
    for index, link in sorted(links.items()):
        own = [each for each in addresses if each.index == index]
        texts = tuple(f"{format_address(each.address)}/{each.prefix}" for each in own)
        yield HostInterface(link.name, texts, link.name == default)


def _default_route_interface() -> str:
    """The interface of the default route of IPv4, "" without one. Source: proc(5), /proc/net/route."""
    rows = [line.split() for line in read_or_empty(_ROUTES).splitlines()[1:]]
    return next((row[0] for row in rows if len(row) > 7 and row[1] == row[7] == "00000000"), "")


# -- the check --------------------------------------------------------------------------------------------


def problems(paths: Paths, planned: PlannedFiles) -> Iterator[str]:
    """Why this host cannot be a node of the planned cluster, each with its repair."""
    if not has_files(paths, planned) and not (planned.joins and _has_key(paths, planned)):
        in_use = _check_no_databases(paths) if unfinished_marker(paths).exists() else why_in_use(paths)
        if in_use:
            yield in_use
            return
    try:
        configuration = load_cluster(planned.text, SOURCE, paths)
    except ConfigError as error:
        yield from map(strip_location, str(error).split("\n"))
        return
    host = Host(configuration, has_daemon=bool(_check_no_daemon(paths)), lock_probe=planned.probe)
    yield from (strip_location(str(each)) for each in run_checks(host, Scope.INIT))


def _has_key(paths: Paths, planned: PlannedFiles) -> bool:
    """Whether this host has been a node of the planned cluster."""
    try:
        return any(key.id in planned.key_ids for key in read_keys(paths.cluster_key))
    except ConfigError:
        return False


def has_files(paths: Paths, planned: PlannedFiles) -> bool:
    """True if the planned files exist already."""
    try:
        text = read_text(paths.cluster)
        ids = [key.id for key in read_keys(paths.cluster_key)]
    except ConfigError:
        return False
    return text == planned.text and ids == [*planned.key_ids]
