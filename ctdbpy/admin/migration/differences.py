# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares the ctdbd that runs on this node with what ctdbpyd would do with the same files."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from ctdbpy.admin.configuration.storage_driver import NO_QUORUM, probe_driver
from ctdbpy.admin.migration.programs import TIMEOUT_S, ctdb_table, run
from ctdbpy.config.configuration import Configuration, load
from ctdbpy.config.importer import keepalive_tolerance_s
from ctdbpy.config.parsing.values import QuorumSetting
from ctdbpy.config.paths import Paths
from ctdbpy.diagnosis.checks.findings import Level, finding
from ctdbpy.diagnosis.checks.host import check_host
from ctdbpy.servers.smb import testparm
from ctdbpy.servers.storage.mount_options import find_risks
from ctdbpy.wire.timeouts import extended
from ctdbpy.wire.tunables import TUNABLES, Tunables


def survey_node(tree: Path, edited: Sequence[str]) -> dict[str, list[str]]:
    """Return the `errors` that forbid a migration, the `differences`, and the configured public `addresses`.

    tree: The unpacked package. edited: The files of the package ctdb that the site has changed.
    """
    paths = Paths.from_environment({})
    findings = check_host(paths, paths.cluster if paths.cluster.exists() else paths.etc)
    if errors := [str(each) for each in findings if each.level is Level.ERROR]:
        return {"errors": errors, "differences": [], "addresses": []}
    configuration = load(paths)
    owned = [each for each in run("dpkg-query", "--listfiles", "ctdb").splitlines() if os.path.isfile(each)]
    removed = {each for each in owned if each.startswith("/usr/") and not (tree / each[1:]).exists()}
    running = {name: int(value) for name, value in re.findall(r"(\w+) *= (\d+)", run("ctdb", "listvars"))}
    return {
        "errors": list(_errors(configuration, removed)),
        "differences": [
            *_membership(configuration, running),
            *_tunables(configuration, running),
            *_scripts(paths, removed),
            *_local_changes(edited),
            *(str(each) for each in findings if each.level is Level.WARNING),
            *(str(finding(each)) for each in find_risks()),
        ],
        "addresses": [each.address for each in configuration.public_addresses],
    }


def survey_storage() -> dict[str, object]:
    """Return the storage driver that is `configured`, the `obstacle` to setting one, and the `probe`."""
    configuration = load(Paths.from_environment({}))
    configured = configuration.settings.storage_driver or ""
    obstacle = NO_QUORUM if configuration.quorum is QuorumSetting.NONE else ""
    if configuration.cluster is not None:
        obstacle = f"the command does not change '{configuration.cluster.source}'"
    return {"configured": configured, "obstacle": obstacle, "probe": {} if configured else probe_driver()}


def describe_silence(tunables: Tunables, running: dict[str, int], *, is_imported: bool) -> str:
    """When a node will count as lost. is_imported: `migrate --finish` converts the files of ctdbd."""
    text = (
        f"a silent node counts as lost after {_silence_s(tunables):g} s instead of "
        f"{running['KeepaliveInterval'] * running['KeepaliveLimit']} s; PauseTolerance sets that"
    )
    tolerance_s = keepalive_tolerance_s(tunables)
    if is_imported and tolerance_s:
        final_s = _silence_s(replace(tunables, pause_tolerance=tolerance_s))
        text += (
            f"; --finish sets it to {tolerance_s} for your keepalive tunables, which makes it {final_s:g} s"
        )
    return text


def _silence_s(tunables: Tunables) -> float:
    effective = extended(tunables)
    return effective.heartbeat_interval * effective.heartbeat_limit / 1000


def _errors(configuration: Configuration, removed: set[str]) -> Iterator[str]:
    # The number of a node is part of the names of its database files.
    configured = {pnn: node.address for pnn, node in enumerate(configuration.nodes) if not node.deleted}
    if configured != {int(row["Node"]): row["IP"] for row in ctdb_table("status")}:
        yield "the configuration has other nodes than 'ctdb status' shows; correct it"
    commands = configuration.settings.lock or ""
    if testparm.is_installed():
        commands += " " + testparm.dump(with_defaults=False, timeout_s=TIMEOUT_S).text
    for program in sorted(removed.intersection(re.findall(r"/[\w./-]+", commands))):
        yield f"the cluster lock or smb.conf uses '{program}', which ctdbpy lacks; use a copy in /usr/local"


def _membership(configuration: Configuration, running: dict[str, int]) -> Iterator[str]:
    count = sum(not node.deleted for node in configuration.nodes)
    if count > 1:
        yield describe_silence(configuration.tunables, running, is_imported=configuration.cluster is None)
        yield f"the nodes also need UDP port {configuration.port} between them, for heartbeats"
    if configuration.quorum is QuorumSetting.MAJORITY:
        yield "only a majority of the nodes serves; with 'quorum: lock' the last node goes on, as with ctdbd"
    yield "a fault that all nodes share no longer takes the public addresses away"


def _tunables(configuration: Configuration, running: dict[str, int]) -> Iterator[str]:
    """Values that were set with `ctdb setvar`, or whose default differs."""
    for spec in TUNABLES:
        value = getattr(configuration.tunables, spec.field)
        if running.get(spec.name, value) != value:
            yield f"{spec.name} will be {value}, not {running[spec.name]}, unless you configure it"


def _scripts(paths: Paths, removed: set[str]) -> Iterator[str]:
    for script in sorted(paths.event_scripts.glob("*.script")):
        if not os.access(script, os.X_OK):
            continue
        target = script.resolve()
        if str(target) in removed:
            yield f"event script {script.stem} does not exist in ctdbpy, and will be disabled"
        elif not target.is_relative_to(paths.data):
            yield f"your event script {script.stem} stays enabled, and gets ctdbpy's '{paths.etc}/functions'"
        elif script.stem == "60.nfs":
            yield "60.nfs runs no NFS callout; read docs/reference/nfs.md first"
        elif script.stem == "70.iscsi":
            yield "70.iscsi needs iscsi.yaml, and runs no start scripts; read docs/how-to/iscsi.md first"


def _local_changes(edited: Sequence[str]) -> Iterator[str]:
    for name in edited:
        if not name.startswith("/etc/") or name.endswith(("/functions", "-callout", "/logrotate.d/ctdb")):
            yield f"your changes to '{name}' will have no effect"
    for drop_in in sorted(Path("/etc/systemd/system/ctdb.service.d").glob("*.conf")):
        yield f"'{drop_in}' will apply to ctdbpyd"
