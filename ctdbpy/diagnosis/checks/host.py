# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks of this host and its configuration, for `config check` and `cluster init`. They need no daemon."""

from __future__ import annotations

import fcntl
import os
import socket
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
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
from ctdbpy.config.fences import lacks_eviction, second_decider
from ctdbpy.config.key_file import read_keys
from ctdbpy.config.legacy.upstream_files import UpstreamFiles
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.parsing.files import read_secret, read_text
from ctdbpy.config.parsing.values import QuorumSetting
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.fence_devices import FenceDevice
from ctdbpy.config.schema.settings import is_written_by_agent
from ctdbpy.config.schema.storage import DLM, failover_delay_note, mounts_of
from ctdbpy.config.validation.plausibility import configuration_errors, static_address_conflicts
from ctdbpy.config.validation.secrets import world_readable_warning
from ctdbpy.config.validation.service_files import check_service_files
from ctdbpy.config.yaml.reader import read_cluster_leniently
from ctdbpy.diagnosis.checks import ceph_release
from ctdbpy.diagnosis.checks.findings import Finding, Level, doubtful, finding, invalid, note
from ctdbpy.diagnosis.checks.network import firewall_problems, interface_of, web_ui_blocks
from ctdbpy.diagnosis.checks.o2cb import check_ocfs2
from ctdbpy.diagnosis.checks.pacemaker import check_fencing_owner, is_stonith_enabled
from ctdbpy.diagnosis.checks.pause_tolerance import pause_warnings
from ctdbpy.diagnosis.checks.registry import Scope, check, run_checks
from ctdbpy.diagnosis.checks.second_path import fixed_addresses
from ctdbpy.errors import ConfigError, ProgramError
from ctdbpy.host.interface_script import skipped_code_warnings
from ctdbpy.host.process.package_snapshot import find_release
from ctdbpy.host.process.pidfile import find_holder
from ctdbpy.programs import run_program
from ctdbpy.servers.api import api_server
from ctdbpy.servers.storage import mount_options
from ctdbpy.wire.releases import OLDEST_PEER, is_too_old
from ctdbpy.wire.script_reports import CONDITIONS_VARIABLE, TROUBLE_PREFIX, parse_output

_SCRIPT_TIMEOUT_S: Final = 20.0
#: A restore writes all files of a host within this time, in any order.
_WRITTEN_TOGETHER_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class Host:
    """This host with a configuration. lock_probe: A file beside the cluster lock that a peer has locked."""

    configuration: Configuration
    has_daemon: bool
    lock_probe: str = ""

    @property
    def private_address(self) -> str:
        """The address at which other nodes reach this host, "" if it has none."""
        configured = self.configuration.settings.node_address
        addresses = (node.address for node in self.configuration.nodes if not node.deleted)
        return next((each for each in addresses if configured in (None, each) and is_local_address(each)), "")

    @property
    def private_interface(self) -> str:
        return self.private_address and interface_of(self.private_address)

    @property
    def fence_devices(self) -> list[FenceDevice]:
        return [device for _pnn, levels in self.configuration.fences for level in levels for device in level]


@dataclass(frozen=True, slots=True)
class ConfigFiles:
    """The arguments of `check_host`. `configuration` is None if the files have errors."""

    paths: Paths
    file: Path | None
    configuration: Configuration | None


def check_host(paths: Paths, file: Path | None) -> list[Finding]:
    """Check the files that this host uses, or `file`: a cluster file or a directory of upstream's files."""
    scope = Scope.CONFIG_IN_USE if file is None else Scope.CONFIG_FILE
    try:
        if file is None:
            configuration = load(paths)
        elif file.is_dir():
            configuration = load_files(paths_in_directory(paths, file))
        else:
            configuration = load_cluster(read_cluster_text(file), str(file), paths)
    except ConfigError as failure:
        return _load_errors(paths, file, failure) + run_checks(ConfigFiles(paths, file, None), scope)
    return [
        *map(doubtful, configuration.warnings),
        *run_checks(Host(configuration, paths.socket.exists()), scope),
        *run_checks(ConfigFiles(paths, file, configuration), scope),
    ]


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


def _load_errors(paths: Paths, file: Path | None, failure: ConfigError) -> list[Finding]:
    """All that is wrong with files which cannot be loaded. `failure` has only what stops the daemon."""
    source, messages = file or paths.cluster, str(failure).split("\n")
    is_directory = file is not None and file.is_dir()
    try:
        text = None if is_directory else read_text(source)
    except ConfigError:
        return [*map(invalid, messages)]
    if text is not None:
        return [*map(invalid, cluster_problems(text, str(source), paths) or messages)]
    if file is not None and not is_directory:
        return [*map(invalid, messages)]
    files = UpstreamFiles(paths_in_directory(paths, source) if is_directory else paths)
    errors = (*(files.errors or messages), *host_problems_of_files(files))
    return [*map(invalid, errors), *map(doubtful, files.warnings)]


@check(Host, Scope.CONFIG | Scope.INIT)
def _check_values(host: Host) -> Iterator[Finding]:
    """The cluster lock, the interfaces, and values that endanger the service."""
    yield from map(invalid, (*host_problems(host.configuration), *configuration_errors(host.configuration)))
    yield from map(doubtful, host_warnings(host.configuration))


@check(Host, Scope.CONFIG_IN_USE)
def _check_running_release(host: Host) -> Iterator[Finding]:
    """`cluster upgrade` of each release has the new package run this check before it drains any node."""
    paths = host.configuration.paths
    if (pid := find_holder(paths.pidfile)) is None:
        return
    release = find_release((paths.run, paths.state, paths.volatile), pid)
    if is_too_old(release):
        yield finding(codes.DAEMON_TOO_OLD(release=release, oldest=OLDEST_PEER))


@check(Host, Scope.INIT)
def _check_lock_probe(host: Host) -> Iterator[Finding]:
    if not host.lock_probe:
        return
    directory = os.path.dirname(host.lock_probe)
    try:
        with open(host.lock_probe, "r+b") as file:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except FileNotFoundError:
        yield finding(codes.LOCK_DIRECTORY_NOT_SHARED(path=directory))
    except BlockingIOError:
        pass  # The lock of the other host is visible here, as it should be.
    except OSError as failure:
        yield finding(codes.LOCK_DIRECTORY_UNUSABLE(path=directory, error=failure.strerror))
    else:
        yield finding(codes.LOCKS_NOT_SHARED(path=directory))


@check(Host, Scope.INIT)
def _check_free_ports(host: Host) -> Iterator[Finding]:
    address, port = host.private_address, host.configuration.port
    for kind, name in () if host.has_daemon else ((socket.SOCK_STREAM, "TCP"), (socket.SOCK_DGRAM, "UDP")):
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, int(kind == socket.SOCK_STREAM))
            try:
                sock.bind((address, port))
            except OSError as failure:
                yield finding(
                    codes.PORT_IN_USE(protocol=name, port=port, address=address, error=failure.strerror)
                )


@check(Host, Scope.INIT)
def _check_free_addresses(host: Host) -> Iterator[Finding]:
    for each in () if host.has_daemon else host.configuration.public_addresses:
        if interface := interface_of(each.address):
            yield finding(
                codes.ADDRESS_ALREADY_ASSIGNED(address=each.address, prefix=each.prefix, interface=interface)
            )


@check(Host, Scope.CONFIG)
def _check_static_addresses(host: Host) -> Iterator[Finding]:
    # A running daemon knows which addresses it has added, and checks this itself.
    if not host.has_daemon:
        yield from map(doubtful, static_address_conflicts(host.configuration, ()))


@check(Host, Scope.CONFIG)
def _check_private_address(host: Host) -> Iterator[Finding]:
    """With a cluster file, loading the configuration has checked this already."""
    configuration, configured = host.configuration, host.configuration.settings.node_address
    nodes = [node for node in configuration.nodes if not node.deleted and configured in (None, node.address)]
    if configuration.cluster is None and nodes and not host.private_address:
        addresses = ", ".join(node.address for node in nodes)
        place = f"{configuration.paths.nodes}:{nodes[0].line}"
        yield finding(codes.PRIVATE_ADDRESS_MISSING(place=place, addresses=addresses))


@check(Host, Scope.CONFIG | Scope.INIT)
def _check_firewall(host: Host) -> Iterator[Finding]:
    addresses = [node.address for node in host.configuration.nodes if not node.deleted]
    if len(addresses) == 1:
        return  # No peer needs the port. `node add` checks it for the second node.
    for problem in firewall_problems(host.configuration.port, host.private_address, addresses):
        yield finding(codes.FIREWALL_BLOCKS(problem=problem))


@check(Host, Scope.CONFIG_IN_USE)
def _check_web_ui_firewall(host: Host) -> Iterator[Finding]:
    try:
        ports = api_server.network_ports(host.configuration.paths.socket)
    except OSError:
        return  # Only root may ask the server, and `status` reports one that hangs.
    for port in sorted(ports):
        for rule in web_ui_blocks(port):
            yield finding(codes.WEB_UI_BLOCKED(port=port, rule=rule))


@check(Host, Scope.CONFIG)
def _check_pause_tolerance(host: Host) -> Iterator[Finding]:
    return map(finding, pause_warnings(host.configuration))


@check(Host, Scope.CONFIG)
def _propose_eviction(host: Host) -> Iterator[Finding]:
    settings = host.configuration.settings
    if not settings.watchdog and any(lacks_eviction(each, settings) for _, each in host.configuration.fences):
        yield finding(codes.EVICTION_IS_NO_FENCE())


@check(Host, Scope.CONFIG_IN_USE)
def _propose_second_path(host: Host) -> Iterator[Finding]:
    configuration, private = host.configuration, host.private_address
    settings, file = configuration.settings, configuration.cluster
    if file is None or settings.second_address or not private or configuration.paths.test_mode:
        return
    public = {each.address for each in file.addresses}
    found = [each for each in fixed_addresses(private) if each not in public]
    if found and len(file.at_site(file.effective_main_site)) > 1:
        yield finding(codes.SECOND_PATH_MISSING(addresses=" or ".join(found)))


@check(Host, Scope.CONFIG)
def _check_fence_secrets(host: Host) -> Iterator[Finding]:
    """Passwords of fence devices that this host cannot read, or that look mistyped."""
    for name, path in dict.fromkeys(each for device in host.fence_devices for each in device.secrets):
        try:
            secret = read_secret(Path(path), f"the {name} of a fence device")
            if secret != secret.strip():
                yield finding(codes.SECRET_HAS_SPACES(secret=name, path=path))
        except ConfigError as failure:
            yield finding(codes.FENCE_SECRET_UNREADABLE(path=path, error=failure))


@check(Host, Scope.CONFIG_IN_USE)
def _check_fencing_owner(host: Host) -> Iterator[Finding]:
    return check_fencing_owner(host.fence_devices, is_stonith_enabled())


@check(Host, Scope.CONFIG_FILE)
def _note_fencing_owner(host: Host) -> Iterator[Finding]:
    """No errors: Pacemaker may be reconfigured before the file is applied."""
    return (each for each in _check_fencing_owner(host) if each.level is Level.OK)


@check(Host, Scope.CONFIG | Scope.INIT)
def _check_second_decider(host: Host) -> Iterator[Finding]:
    settings, fences = host.configuration.settings, dict(host.configuration.fences)
    if (decider := second_decider(settings.arbiter, settings.watchdog, fences.values())) and mounts_of(DLM):
        yield finding(codes.SECOND_DECIDER(decider=decider))


@check(Host, Scope.CONFIG)
def _note_failover_delay(host: Host) -> Iterator[Finding]:
    settings = host.configuration.settings
    lock = (settings.lock or "") if host.configuration.quorum is QuorumSetting.LOCK else ""
    if len(host.configuration.nodes) > 1 and (text := failover_delay_note(settings.storage_driver, lock)):
        yield note(text)


@check(Host, Scope.CONFIG)
def _recommend_arbiter(host: Host) -> Iterator[Finding]:
    voters = [node for node in host.configuration.nodes if not (node.deleted or node.is_remote)]
    if len(voters) == 2 and not host.configuration.settings.arbiter and not mounts_of(DLM):
        yield note(
            "two nodes fail over sooner and more safely with an arbiter on a small third host; "
            "see 'ctdbctl arbiter add --help'"
        )


@check(Host, Scope.CONFIG_IN_USE)
def _check_secret_files(host: Host) -> Iterator[Finding]:
    """The mode of the cluster file, and the keys if this user may read them."""
    paths = host.configuration.paths
    if text := world_readable_warning(host.configuration, paths.cluster):
        yield doubtful(text)
    try:
        if os.access(paths.cluster_key, os.R_OK):
            read_keys(paths.cluster_key)
        if os.access(paths.arbiter_key, os.R_OK):
            read_keys(paths.arbiter_key)
    except ConfigError as failure:
        yield from map(invalid, str(failure).split("\n"))


@check(Host, Scope.CONFIG_IN_USE)
def _check_arbiter_key(host: Host) -> Iterator[Finding]:
    """A running daemon reports this itself, and may be able to restore the key."""
    configuration, path = host.configuration, host.configuration.paths.arbiter_key
    voters = [node.address for node in configuration.nodes if not (node.deleted or node.is_remote)]
    if configuration.settings.arbiter and host.private_address in voters and not host.has_daemon:
        try:
            path.stat()
        except FileNotFoundError:
            yield finding(codes.ARBITER_KEY_MISSING(path=path, error=f"'{path}' is gone"))
        except OSError:
            return  # Only root may enter its directory.


@check(Host, Scope.CONFIG_IN_USE)
def _check_damaged_copies(host: Host) -> Iterator[Finding]:
    """Damaged databases that the daemon has put aside: they may hold records that no other copy has."""
    if copies := sorted(host.configuration.paths.persistent.glob("*.tdb.*.corrupted.*")):
        size = sum(each.stat().st_size for each in copies) / 1e6
        yield finding(codes.DAMAGED_COPIES_LEFT(count=len(copies), size=f"{size:.1f}", path=copies[0]))


@check(Host, Scope.CONFIG_IN_USE)
def _check_ocfs2(host: Host) -> Iterator[Finding]:
    return check_ocfs2(host.configuration.nodes)


@check(Host, Scope.CONFIG_IN_USE)
def _check_mounts(_host: Host) -> Iterator[Finding]:
    return map(finding, mount_options.find_risks())


@check(Host, Scope.CONFIG_IN_USE)
def _check_ceph_release(host: Host) -> Iterator[Finding]:
    return map(finding, ceph_release.find_risks(host.configuration.settings.storage_driver))


@check(Host, Scope.CONFIG_IN_USE)
def _check_smb_and_nfs(host: Host) -> Iterator[Finding]:
    for name in ("50.samba", "60.nfs"):
        yield from _run_script_check(host.configuration.paths, name)


def _run_script_check(paths: Paths, name: str) -> Iterator[Finding]:
    """Ask an event script to check its configuration. Older scripts do not know `check`."""
    script = paths.event_scripts / f"{name}.script"
    if not os.access(script, os.X_OK):
        return
    environ = {"CTDB_BASE": str(paths.etc), CONDITIONS_VARIABLE: "1"}
    try:
        printed = parse_output(
            run_program([script, "check"], timeout_s=_SCRIPT_TIMEOUT_S, environ=environ).stdout
        )
    except ProgramError as failure:
        text = f"cannot ask event script '{script}' about its configuration: {failure.reason}"
        yield finding(codes.CHECK_FAILED(error=text))
        return
    yield from (finding(replace(each, origin=name)) for each in printed.reports)
    for line in printed.text.decode(errors="replace").splitlines():
        if line.startswith("note: "):
            yield note(line.removeprefix("note: "))
        elif not line.startswith(TROUBLE_PREFIX):
            yield doubtful(f"{name}: {line}")


@check(ConfigFiles, Scope.CONFIG)
def _check_services(files: ConfigFiles) -> Iterator[Finding]:
    """Check what event scripts and services read, even if the daemon's own configuration is wrong."""
    paths, file, configuration = files.paths, files.file, files.configuration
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
        yield invalid(each.text) if each.is_error else doubtful(each.text)


@check(ConfigFiles, Scope.CONFIG_IN_USE)
def _edits_of_unused_files(files: ConfigFiles) -> Iterator[Finding]:
    paths = files.paths
    # Pacemaker's resource agent writes one of these files at each start, and needs the others.
    if files.configuration is None or files.configuration.cluster is None or is_written_by_agent(paths.conf):
        return
    for path in (paths.conf, Path(paths.nodes), paths.public_addresses, paths.home_nodes, paths.tunables):
        with suppress(OSError):
            if path.stat().st_mtime > paths.cluster.stat().st_mtime + _WRITTEN_TOGETHER_S:
                yield finding(codes.UNUSED_FILE_EDITED(path=str(path), cluster_file=str(paths.cluster)))


@check(ConfigFiles, Scope.CONFIG)
def _check_scripts(files: ConfigFiles) -> Iterator[Finding]:
    """Warn if no event script is enabled, if the file of one is missing, or if a site's code is skipped."""
    paths, file = files.paths, files.file
    if file is not None and not file.is_dir():
        return
    # Imported here because it imports asyncio, which takes a while.
    from ctdbpy.host.script_files import list_scripts

    paths = paths if file is None else paths_in_directory(paths, file)
    yield from map(doubtful, skipped_code_warnings(paths.etc, paths.event_scripts))
    try:
        scripts = list_scripts(paths.event_scripts)
    except FileNotFoundError:
        scripts = ()
    except OSError:
        return
    if file is None and not any(script.is_enabled for script in scripts):
        yield finding(codes.NO_SCRIPT_ENABLED())
    for script in scripts:
        if script.is_missing:
            target = os.path.realpath(script.path)
            yield finding(codes.SCRIPT_MISSING(script=script.name, path=script.path, target=target))
