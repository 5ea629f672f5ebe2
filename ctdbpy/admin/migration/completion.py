# SPDX-License-Identifier: GPL-3.0-or-later
"""Gives a migrated cluster what `cluster init` gives a new one: cluster.yaml, names and secure links.

Each step is idempotent, and none restarts a daemon.
"""

from __future__ import annotations

import shlex
import tempfile
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.admin.configuration import cluster_keys, edits
from ctdbpy.admin.configuration.rollout import make_plan
from ctdbpy.client.cluster_keys import keys_of
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster
from ctdbpy.config.importer import import_nodes
from ctdbpy.config.key_file import read_keys
from ctdbpy.config.paths import Paths
from ctdbpy.config.yaml.text_edits import with_value
from ctdbpy.config.yaml.writer import format_cluster
from ctdbpy.diagnosis.checks.host import paths_in_directory
from ctdbpy.errors import ClientError
from ctdbpy.programs import run_program
from ctdbpy.system.ssh import Host
from ctdbpy.wire.constants import NodeFlag

_TIMEOUT_S: Final = 60.0
_FILES: Final = "*.conf nodes public_addresses home_nodes ctdb.tunables tunables.d script.options"
#: That file would override the options in cluster.yaml.
_RETIRE_OPTIONS: Final = "if [ -e script.options ]; then mv script.options script.options.old; fi"
_START_EXPORTER: Final = "if [ -d /run/systemd/system ]; then systemctl enable --now ctdbpy-exporter; fi"


def complete(cluster: Cluster, paths: Paths) -> list[str]:
    """Returns notes for the administrator. Raises CtdbpyError."""
    hosts = {each.pnn: each.address.host for each in cluster.nodes() if not each.flags & NodeFlag.DELETED}
    notes: list[str | None] = []
    plan = None
    if not paths.cluster.exists():
        cluster.progress("the files of all nodes are converted")
        plan = make_plan(cluster, _convert(hosts, paths, notes), paths.cluster, skip_unreachable=False)
    _share_key(cluster, paths)
    unfinished = paths.cluster.with_name("cluster-import.unfinished")
    if plan:
        unfinished.touch()
        notes.append(edits.roll_out(cluster, plan))
    if unfinished.exists():
        for address in hosts.values():
            _shell(address, paths, _RETIRE_OPTIONS)
        unfinished.unlink()
    file = edits.read_file(cluster)
    text = with_value(file.text, ("settings", "cluster", "link security"), "require", file.source)
    if text != file.text:
        notes.append(edits.roll_out(cluster, edits.plan(cluster, file, text, skip_unreachable=None)))
    for address in hosts.values():
        _shell(address, paths, _START_EXPORTER)
    return list(filter(None, notes))


def _convert(hosts: Mapping[int, str], paths: Paths, notes: list[str | None]) -> str:
    """The text of cluster.yaml. Each node may have addresses and options of its own."""
    with tempfile.TemporaryDirectory() as scratch:
        directories: dict[int | None, Paths] = {}
        for pnn, address in hosts.items():
            (copy := Path(scratch, f"node {pnn}")).mkdir()
            archive = _shell(address, paths, f"tar --create --dereference $(ls -d {_FILES} 2>/dev/null)")
            run_program(["tar", "--extract", "-C", copy], input=archive, timeout_s=_TIMEOUT_S, check=True)
            directories[pnn] = paths_in_directory(paths, copy)
        imported = import_nodes(directories, str(paths.cluster), paths.etc)
    if imported.skipped:
        line = imported.skipped[0].replace(f"{scratch}/", "")
        raise ClientError(f"cannot convert all lines, see 'ctdbctl config import': {line}")
    notes += [each.replace(f"{scratch}/", "") for each in imported.notes]
    names = {
        pnn: _shell(each, paths, "uname -n").decode().strip().partition(".")[0] for pnn, each in hosts.items()
    }
    file = imported.file
    if len(set(names.values())) == len(names):
        file = replace(
            file, nodes=tuple(replace(each, name=names.get(each.number, "")) for each in file.nodes)
        )
    return format_cluster(file)


def _share_key(cluster: Cluster, paths: Paths) -> None:
    path = paths.cluster_key
    keys = read_keys(path) or (cluster_keys.make_first_key(lambda: Connection(paths.socket), path),)
    for node in cluster_keys.outdated_nodes(cluster, path, keys):
        if error := cluster_keys.copy_to_node(node, path, keys, None):
            raise ClientError(error)
    cluster.until(
        "all nodes have the key",
        lambda: all(keys[0].id in each.ids for each in keys_of(cluster.connection)) or None,
    )


def _shell(address: str, paths: Paths, script: str) -> bytes:
    try:
        return Host.at(address).run(f"cd {shlex.quote(str(paths.etc))}; {script}", timeout_s=_TIMEOUT_S)
    except ClientError as error:
        raise ClientError(f"cannot run a command on {address}: {error}") from None
