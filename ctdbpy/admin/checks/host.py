# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl config check` on this host alone. It needs no daemon."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.admin.checks.network import firewall_problems, interface_of
from ctdbpy.admin.checks.o2cb import check_ocfs2
from ctdbpy.admin.checks.pacemaker import check_fencing_owner, is_stonith_enabled
from ctdbpy.admin.checks.pause_tolerance import pause_warnings
from ctdbpy.admin.configuration.comparison import Finding, error, warning
from ctdbpy.config.configuration import (
    Configuration,
    cluster_problems,
    host_problems,
    host_problems_of_files,
    host_warnings,
    load,
    load_cluster,
    load_files,
)
from ctdbpy.config.key_file import read_keys
from ctdbpy.config.legacy.upstream_files import UpstreamFiles
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.parsing.files import read_secret, read_text
from ctdbpy.config.parsing.values import QuorumSetting
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.storage import failover_delay_note
from ctdbpy.config.validation.plausibility import configuration_errors, static_address_conflicts
from ctdbpy.config.validation.secrets import world_readable_warning
from ctdbpy.config.validation.service_files import check_service_files
from ctdbpy.config.yaml.reader import read_cluster_leniently
from ctdbpy.errors import ConfigError, HostError
from ctdbpy.host.interface_script import skipped_code_warnings

_SCRIPT_TIMEOUT_S: Final = 20.0


def check_host(paths: Paths, file: Path | None) -> list[Finding]:
    """Check the files that this host uses, or `file`: a cluster file or a directory of upstream's files."""
    try:
        configuration = load_target(paths, file)
    except ConfigError as failure:
        return [
            *_all_findings(paths, file, failure),
            *_check_services(paths, file, None),
            *_check_scripts(paths, file),
        ]
    findings = [_classify_warning(text) for text in configuration.warnings]
    findings += map(error, host_problems(configuration))
    findings += map(error, configuration_errors(configuration))
    if not paths.socket.exists():
        # A daemon that runs knows which addresses it has put here, and checks this itself.
        findings += map(warning, static_address_conflicts(configuration, ()))
    findings += map(warning, host_warnings(configuration))
    findings += map(error, _own_address(configuration))
    findings += map(warning, pause_warnings(configuration, _private_interface(configuration)))
    findings += _check_services(paths, file, configuration)
    findings += map(warning, dict.fromkeys(_fence_secrets(configuration)))
    if file is None and (text := world_readable_warning(configuration, paths.cluster)):
        findings.append(warning(text))
    findings += _check_scripts(paths, file)
    if file is None:
        findings += map(error, _key_problems(paths))
        for script in ("50.samba", "60.nfs"):
            findings += map(warning, _run_script_check(paths, script))
        findings += map(warning, _check_damaged_copies(configuration.paths.persistent))
        findings += check_ocfs2(configuration.nodes)
        findings += check_fencing_owner(configuration.fences, is_stonith_enabled())[0]
    try:
        findings += map(error, firewall_problems(configuration.port, _private_interface(configuration)))
    except HostError as failure:
        findings.append(warning(str(failure)))
    return findings


def fence_notes(paths: Paths, file: Path | None) -> list[str]:
    """Which side decides that a node is fenced, if any does, and what the file system adds to a failover."""
    try:
        configuration = load_target(paths, file)
    except ConfigError:
        return []  # `check_host` reports it.
    settings = configuration.settings
    notes = check_fencing_owner(configuration.fences, is_stonith_enabled())[1]
    lock = (settings.lock or "") if configuration.quorum is QuorumSetting.LOCK else ""
    if len(configuration.nodes) > 1 and (cost := failover_delay_note(settings.storage_driver, lock)):
        notes.append(cost)
    return notes


def _classify_warning(text: str) -> Finding:
    """A warning of the daemon. It counts as an error if a line has no effect."""
    return error(text) if " is ignored" in text else warning(text)


def _all_findings(paths: Paths, file: Path | None, failure: ConfigError) -> list[Finding]:
    """All that is wrong with files which cannot be loaded. `failure` has only what stops the daemon."""
    source, messages = file or paths.cluster, str(failure).split("\n")
    is_directory = file is not None and file.is_dir()
    try:
        text = None if is_directory else read_text(source)
    except ConfigError:
        return [*map(error, messages)]
    if text is not None:
        return [*map(error, cluster_problems(text, str(source), paths) or messages)]
    if file is not None and not is_directory:
        return [*map(error, messages)]
    files = UpstreamFiles(paths_in_directory(paths, source) if is_directory else paths)
    errors = (*(files.errors or messages), *host_problems_of_files(files))
    return [*map(error, errors), *map(_classify_warning, files.warnings)]


def _check_services(
    paths: Paths, file: Path | None, configuration: Configuration | None
) -> Iterator[Finding]:
    """Check what event scripts and services read, even if the daemon's own configuration is wrong."""
    cluster = configuration.cluster if configuration is not None else None
    source = file or paths.cluster
    if file is not None and file.is_dir():
        paths = paths_in_directory(paths, file)
    elif configuration is None:
        try:
            text = read_text(source)
            cluster = None if text is None else read_cluster_leniently(text, str(source))[0]
        except ConfigError:
            return  # The file cannot be read at all. That has been reported already.
    for each in check_service_files(paths, cluster, configuration):
        yield error(each.text) if each.is_error else warning(each.text)


def _key_problems(paths: Paths) -> list[str]:
    """Why the daemon cannot use the cluster key. Nothing for a user who may not read it."""
    try:
        if os.access(paths.cluster_key, os.R_OK):
            read_keys(paths.cluster_key)
    except ConfigError as failure:
        return str(failure).split("\n")
    return []


def _fence_secrets(configuration: Configuration) -> Iterator[str]:
    """Passwords of fence devices that this host cannot read, or that look mistyped."""
    devices = (device for _pnn, levels in configuration.fences for level in levels for device in level)
    for device in devices:
        for name, path in device.secrets:
            try:
                secret = read_secret(Path(path), f"the {name} of a fence device")
                if secret != secret.strip():
                    yield f"the {name} in '{path}' begins or ends with a space, which counts as a part of it"
            except ConfigError as failure:
                yield str(failure)


def _check_scripts(paths: Paths, file: Path | None) -> Iterator[Finding]:
    """Warn if no event script is enabled, if the file of one is missing, or if a site's code is skipped."""
    if file is not None and not file.is_dir():
        return
    # Imported here because it imports asyncio, which takes a while.
    from ctdbpy.host.scripts import list_scripts

    paths = paths if file is None else paths_in_directory(paths, file)
    yield from map(warning, skipped_code_warnings(paths.etc, paths.event_scripts))
    try:
        scripts = list_scripts(paths.event_scripts)
    except FileNotFoundError:
        scripts = ()
    except OSError:
        return
    if file is None and not any(script.is_enabled for script in scripts):
        yield warning(
            "no event script is enabled, so this node counts as healthy even if its services fail; "
            "choose from 'ctdbctl script list', and run 'ctdbctl script enable NAME'"
        )
    for script in scripts:
        if script.is_missing:
            yield warning(
                f"event script '{script.name}' is enabled, but does not exist: '{script.path}' is a link to "
                f"'{os.path.realpath(script.path)}'; it counts as disabled: install its package again, or "
                f"run 'ctdbctl script disable {script.name}'"
            )


def _check_damaged_copies(directory: Path) -> Iterator[str]:
    """Damaged databases that the daemon has put aside: they may hold records that no other copy has."""
    copies = sorted(directory.glob("*.tdb.*.corrupted.*"))
    if copies:
        size = sum(each.stat().st_size for each in copies) / 1e6
        yield (
            f"{len(copies)} damaged copies of databases take {size:.1f} MB, for example '{copies[0]}'; "
            "remove them when 'ctdbctl db status' shows that these databases are healthy"
        )


def _run_script_check(paths: Paths, name: str) -> list[str]:
    """Ask an event script to check its configuration. Older scripts do not know `check`."""
    script = paths.event_scripts / f"{name}.script"
    if not os.access(script, os.X_OK):
        return []
    try:
        result = subprocess.run(
            [script, "check"],
            env={**os.environ, "CTDB_BASE": str(paths.etc)},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_SCRIPT_TIMEOUT_S,
        )
    except (OSError, subprocess.TimeoutExpired) as failure:
        return [f"cannot ask event script '{script}' about its configuration: {failure}"]
    return [f"{name}: {line}" for line in result.stdout.splitlines()]


def load_target(paths: Paths, file: Path | None) -> Configuration:
    """The configuration that this host uses, or would use with `file`. Raises ConfigError."""
    if file is None:
        return load(paths)
    if file.is_dir():
        return load_files(paths_in_directory(paths, file))
    return load_cluster(read_cluster_text(file), str(file), paths)


def paths_in_directory(paths: Paths, directory: Path) -> Paths:
    """`paths`, but with upstream's files in this directory."""
    directory = directory.absolute()
    return replace(paths, etc=directory, nodes=str(directory / "nodes"))


def read_cluster_text(file: Path) -> str:
    """The text of a cluster file. Raises ConfigError, also if there is no such file."""
    text = read_text(file)
    if text is None:
        raise ConfigError(
            f"cannot read '{file}': there is no such file; 'ctdbctl config import' can make one"
        )
    return text


def _private_interface(configuration: Configuration) -> str:
    """The interface by which other nodes reach this host, "" if there is none."""
    own = configuration.settings.node_address
    nodes = [node.address for node in configuration.nodes if not node.deleted and own in (None, node.address)]
    return next((interface_of(address) for address in nodes if is_local_address(address)), "")


def _own_address(configuration: Configuration) -> Iterator[str]:
    """Report that this host has no address of the nodes file.

    With a cluster file, loading the configuration has checked this already.
    """
    configured = configuration.settings.node_address
    nodes = [node for node in configuration.nodes if not node.deleted and configured in (None, node.address)]
    if configuration.cluster is None and nodes and not any(is_local_address(node.address) for node in nodes):
        addresses = ", ".join(node.address for node in nodes)
        yield (
            f"{configuration.paths.nodes}:{nodes[0].line}: this host has none of the addresses {addresses}; "
            "is the private network up, is it the nodes file of this cluster?"
        )
