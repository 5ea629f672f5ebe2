# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's file server, smbd: start, stop, and health checks."""

from __future__ import annotations

import logging
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.client.nodes import Cluster, process_exists
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.parsing.addresses import parse_address
from ctdbpy.errors import CheckError, ProgramTimeout, ServiceError
from ctdbpy.programs import run_program
from ctdbpy.runtime import addresses, checks, commands, ctdb_tool, service_control, supervisor
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import Daemon
from ctdbpy.runtime.state import StateFile
from ctdbpy.runtime.supervisor import SupervisedService
from ctdbpy.servers import stored_needs
from ctdbpy.servers.smb import (
    agreement,
    configuration_cache,
    defaults,
    direct_shares,
    file_id_claims,
    installation,
    probe,
    share_gate,
)
from ctdbpy.servers.smb.share_gate import ShareGate
from ctdbpy.servers.smb.smb_conf import PERSISTENT, SambaConfiguration
from ctdbpy.servers.storage import availability, closing, mount_guard, mount_watcher, shares
from ctdbpy.servers.storage.file_server import FileServer
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control

log = logging.getLogger(__name__)

SMBD: Final = Daemon(("smbd", "smb"), ("smbd", "-D"), "smbd", Path("/run/samba/smbd.pid"), listens=True)
_SKIP_OPTION: Final = "CTDB_SAMBA_SKIP_ADDRESSES"
_CONTROL_TIMEOUT_S: Final = 20
_RESOLVE_TIMEOUT_S: Final = 3
#: A starting node keeps its claim to file ids for so long.
_START_S: Final = 60
#: A start that fails later has timed out, and leaves its event no time for a retry.
_EARLY_EXIT_S: Final = 10
_PORT_MAX: Final = 65535
_NETBIOS_PORT: Final = 139

#: Whether smbd has started with these settings, which a reload cannot change.
_PERSISTENT_HANDLES: Final = StateFile("samba/persistent-handles", bool)
_LOCAL_OPEN_IDS: Final = StateFile("samba/local-open-ids", bool)


def run(node: Node, event: Event) -> None:
    """Handle an event. Raises ServiceError on failure."""
    smbd = _smbd(node)
    match event.name:
        case "startup":
            _start(node, smbd)
        case "shutdown":
            stop(node)
        case mount_watcher.END_EVENT if not service_control.processes(smbd):
            share_gate.clear(node)
        case "reload":
            _reload(node)
        case "monitor":
            supervisor.monitor(node, _supervised(node, smbd), lambda: _monitor(node, smbd))
        case supervisor.EXIT_EVENT:
            supervisor.handle_exit(node, _supervised(node, smbd))
        case mount_guard.LOST_EVENT:
            mount_guard.on_storage_lost(node, _file_server(node, smbd))
        case mount_guard.WATCH_EVENT:
            mount_guard.on_mounts_changed(node, _file_server(node, smbd))
        case _:
            pass  # other events are ignored


def restart(node: Node) -> None:
    """Start smbd as `startup` does, in place of one that runs. Raises ServiceError."""
    _start(replace(node, is_starting=True, is_health_check=False), _smbd(node))


def stop(node: Node) -> None:
    """Stop smbd, and forget which shares were closed. Raises ServiceError."""
    service_control.stop(node, _smbd(node))
    share_gate.clear(node)


def _reload(node: Node) -> None:
    configuration_cache.invalidate(node)
    service_control.reload(node, _smbd(node))


def rehearse_start(node: Node, configuration: SambaConfiguration) -> shares.Rehearsal:
    """See `shares.rehearse`. Also raises ServiceError if an absent disk would stop all of smbd."""
    gate = ShareGate(node, _smbd(node), lambda: configuration)
    file_server = replace(
        _file_server(node, _smbd(node)), shares=configuration.shares, gate=gate, direct_storage=tuple
    )
    found = shares.rehearse(node, file_server)
    if found.unmounted:
        try:
            gate.require_closable(found.unmounted.keys(), installation.main_file())
        except ServiceError as error:
            raise ServiceError(f"{found.unmounted[min(found.unmounted)]}; {error}") from None
    return found


def forget_storage(node: Node) -> None:
    """See `shares.forget`."""
    share_gate.clear(node)
    shares.forget(node, _file_server(node, _smbd(node)))


def reconfigure(
    node: Node, *, needs_persistent_handles: bool = False, local_open_ids: bool | None = None
) -> None:
    """Have smbd use a changed configuration, if it runs. Raises ServiceError."""
    lacks_handles = needs_persistent_handles and not _PERSISTENT_HANDLES.read(node)
    has_other_open_ids = local_open_ids is not None and local_open_ids != bool(_LOCAL_OPEN_IDS.read(node))
    restarts = lacks_handles or has_other_open_ids
    if is_running(node):
        # A health check waits for this lock, so it does not run during the restart.
        with checks.locked(node.state_dir("monitor") / "samba"):
            if restarts:
                restart(node)
            else:
                _reload(node)


def reload_shares(node: Node, *, removed: list[str]) -> None:
    """Have smbd read its shares, and disconnect the clients of removed ones. Raises ServiceError."""
    if is_running(node):
        for message in (["reload-config"], *(["close-share", name] for name in removed)):
            commands.run(["smbcontrol", "--", "smbd", *message], timeout_s=_CONTROL_TIMEOUT_S)


def release_file_ids(node: Node, *, is_needed: bool) -> bool:
    """Let nodes with other file ids serve, if this one does not. is_needed: no healthy node has its ids."""
    with node.connect(timeout_s=_CONTROL_TIMEOUT_S) as connection:
        if not (node.is_enabled("50.samba") or is_running(node)):
            file_id_claims.release(connection)
            return True
        (flags,) = (each.flags for each in Cluster(connection).nodes() if each.pnn == connection.pnn)
        is_due = time.time() - connection.ask(Control.UPTIME).start.time_s > _START_S
        has_failed = is_due and not is_running(node)
        if is_needed and (has_failed or flags & NodeFlag.PERMANENTLY_DISABLED):
            with mount_guard.stopped(node, _file_server(node, _smbd(node))):
                file_id_claims.release(connection)
            connection.tell(Control.CHECK_HEALTH)  # Without smbd, this node must not count as healthy.
            return True
    return False


def is_standalone(node: Node) -> bool:
    """Whether an smbd runs that is no client of the daemon. Raises CtdbpyError."""
    if not is_running(node):
        return False
    with node.connect(timeout_s=_CONTROL_TIMEOUT_S) as connection:
        pids = service_control.processes(_smbd(node))
        return not any(process_exists(connection, connection.pnn, pid) for pid in pids)


def is_running(node: Node) -> bool:
    """Whether smbd runs. Raises ServiceError."""
    return service_control.is_running(node, _smbd(node))


def _smbd(node: Node) -> Daemon:
    name = node.option("CTDB_SERVICE_SMB")
    return replace(SMBD, units=(name,)) if name else SMBD


def _start(node: Node, smbd: Daemon) -> None:
    configuration_cache.invalidate(node)
    _write_interfaces(node)
    with checks.tolerate_check_errors(node):
        defaults.write(node, configuration_cache.read_now(node))
    _start_process(node, smbd, retries=1)
    used = configuration_cache.load(node) or SambaConfiguration.parse("")
    _PERSISTENT_HANDLES.try_write(node, used.value("global", PERSISTENT) == "yes")
    _LOCAL_OPEN_IDS.try_write(node, used.has_local_open_ids)


def _start_process(node: Node, smbd: Daemon, *, retries: int) -> None:
    """Start smbd, and retry if it exits early.

    The first smbd of a cluster notes its version under a lock. If several try that at once, all but one
    exit. At their next start they wait for that one, so a single retry is enough.
    """
    mount_guard.before_start(node, _file_server(node, smbd))
    if not closing.has_closed(node, "samba"):
        share_gate.clear(node)  # The last daemon may have ended without `shutdown`.
    began_s = time.monotonic()
    try:
        # Restart: an smbd that runs already has lost its cluster daemon, and its locks with it.
        service_control.restart(node, smbd)
    except ServiceError as error:
        if not retries or time.monotonic() - began_s > _EARLY_EXIT_S:
            raise
        log.warning("%s; trying again", error)
        service_control.reset_start_limit(node, smbd)
        _start_process(node, smbd, retries=retries - 1)


def _write_interfaces(node: Node) -> None:
    """Write the file for smb.conf to include, so that smbd listens on the interfaces of public addresses."""
    path = node.option("CTDB_SAMBA_INTERFACES_FILE")
    if not path:
        return
    # With `options=dynamic` smbd tells clients about addresses that come later (SMB multichannel).
    words = ["lo", *(f'"{name};options=dynamic"' for name in ctdb_tool.interfaces(node))]
    words += node.option_list("CTDB_SAMBA_INTERFACES_EXTRA")
    text = f"\tbind interfaces only = yes\n\tinterfaces = {' '.join(words)}\n"
    try:
        Path(path).write_text(text, encoding="utf-8")
    except OSError as error:
        raise ServiceError(f"cannot write CTDB_SAMBA_INTERFACES_FILE='{path}': {error.strerror}") from None


def _monitor(node: Node, smbd: Daemon) -> None:
    configuration_cache.follow(node)
    configuration = configuration_cache.load(node)
    try:
        _check(node, smbd, configuration or _read_configuration(node))
    except ServiceError:
        # The share that failed may have been removed from the configuration since it was cached.
        fresh = configuration and _read_configuration(node)
        if fresh is None or fresh == configuration:
            raise
        _check(node, smbd, fresh)


def _read_configuration(node: Node) -> SambaConfiguration | None:
    """The configuration as it is now. If it cannot be read, that is a status warning."""
    configuration = None
    with checks.tolerate_check_errors(node):
        configuration = configuration_cache.read_now(node)
    return configuration


def _file_server(node: Node, smbd: Daemon) -> FileServer:
    def configuration() -> SambaConfiguration:
        return configuration_cache.load(node) or configuration_cache.read_now(node)

    return FileServer(
        "samba",
        "50.samba",
        "smbd",
        "the share directory",
        direct_shares.SKIP_OPTION,
        shares=lambda: configuration().shares(),
        stop=lambda: service_control.stop(node, smbd),
        restart=lambda: service_control.restart(node, smbd),
        kill=lambda: service_control.kill(node, smbd),
        gate=ShareGate(node, smbd, configuration),
        direct_storage=lambda: configuration().direct_storage(),
        find_conflict=lambda: file_id_claims.find_conflict(
            node, is_stopped=node.is_starting or mount_guard.is_stopped(node, "samba")
        ),
    )


def _supervised(node: Node, smbd: Daemon) -> SupervisedService:
    def start() -> None:
        mount_guard.start_if_mounted(
            node, _file_server(node, smbd), lambda: service_control.start(node, smbd)
        )

    return SupervisedService("50.samba", smbd, start)


def _check(node: Node, smbd: Daemon, configuration: SambaConfiguration | None) -> None:
    file_server = _file_server(node, smbd)
    ports: list[int] = []
    after_s = checks.REPORT_WAIT_AFTER_S

    def watch() -> None:
        _check_alive(node, smbd, ports)
        service_control.check_not_stopped(smbd)

    with checks.tolerate_check_errors(node):
        after_s = node.option_int("CTDB_SAMBA_CHECK_TIMEOUT", after_s, minimum=1)
    with checks.tolerate_check_errors(node):
        ports = _ports(node, configuration)
    if configuration is not None:
        with checks.tolerate_check_errors(node):
            _update_defaults(node, smbd, configuration)
        node.conditions.extend(_check_handles(configuration))
        with checks.tolerate_check_errors(node):
            mount_guard.enforce_mounts(node, file_server)
    listeners = _check_alive(node, smbd, ports)
    # Directories first: if a file system stalls, smbd often waits, too, and this check names the cause.
    if configuration is not None:
        _check_shares(node, file_server, configuration, watch, after_s=after_s)
    with checks.tolerate_check_errors(node):
        node.conditions.extend(_check_host_name())
    if ports:
        with (
            checks.tolerate_check_errors(node),
            checks.report_long_wait(node, lambda: codes.SERVER_HANGS(server="smbd"), watch, after_s=after_s),
        ):
            _check_negotiate(node, listeners, configuration)


def _update_defaults(node: Node, smbd: Daemon, configuration: SambaConfiguration) -> None:
    if defaults.write(node, configuration):
        with suppress(ServiceError):  # An smbd that does not run reads the file when it starts.
            service_control.reload(node, smbd)


def _check_alive(node: Node, smbd: Daemon, ports: list[int]) -> dict[int, list[str]]:
    """Raise ServiceError if smbd is gone. Returns the addresses at which it listens, by port."""
    by_port = addresses.listeners_by_port(ports)
    for port in ports:
        if not by_port[port]:
            raise ServiceError(f"cannot reach smbd: nothing listens on TCP port {port}")
    if not ports and not service_control.is_running(node, smbd):
        raise ServiceError("cannot reach smbd: it does not run")
    return by_port


def _check_handles(configuration: SambaConfiguration) -> Iterator[Condition]:
    """Find the shares that promise durable or persistent handles, but cannot keep that promise."""
    for name in configuration.unsynced_continuous_shares():
        yield codes.SHARE_NOT_SYNCED(share=name)
    if configuration.has_local_open_ids:
        for name in configuration.durable_shares():
            yield codes.SHARE_OPEN_IDS_LOCAL(share=name)


def _check_shares(
    node: Node,
    file_server: FileServer,
    configuration: SambaConfiguration,
    watch: Callable[[], None],
    *,
    after_s: float,
) -> None:
    """Check the storage of the shares, and compare this node with the others."""
    has_storage = False
    with checks.tolerate_check_errors(node):
        has_storage = shares.check(node, file_server, watch, after_s=after_s)
        if has_storage:
            if not file_id_claims.is_observed(node):
                # A file system was too slow to tell its id, and answers now.
                mount_guard.enforce_mounts(node, file_server)
            direct_shares.check(node, configuration, watch, after_s=after_s)
        elif quotas := stored_needs.read(node).quotas:
            shares.check_quotas(node, file_server, list(quotas))
    with checks.tolerate_check_errors(node):
        _check_modules(node, configuration)
    with checks.tolerate_check_errors(node):
        agreement.check(node, configuration, has_storage=has_storage)


def _check_modules(node: Node, configuration: SambaConfiguration) -> None:
    """smbd refuses the clients of a share whose VFS module it cannot load. A peer may have that module."""
    names = [name for name in configuration.sections if name != "global"]
    missing: list[str] = []
    if modules := configuration.modules():
        try:
            installation.recall(node)
            missing = installation.missing_modules(modules)
        except ServiceError as error:
            raise CheckError(str(error)) from None
    refused = {}
    for name in names if missing else ():
        lacking = [each for each in configuration.modules_of(name) if each.partition(":")[0] in missing]
        if lacking and configuration.value(name, "available") != "no":
            refused[name] = codes.SHARE_MODULE_MISSING(share=name, module=lacking[0])
    if refused:
        node.conditions.append(refused[min(refused)])
    availability.check_refused(node, availability.SHARES, names, refused)


def _check_host_name() -> list[Condition]:
    """For each login by NTLM, smbd resolves the host's name, and waits as long as the resolver does."""
    name = socket.gethostname()
    with suppress(OSError):
        if name.lower() in Path("/etc/hosts").read_text(encoding="utf-8", errors="replace").lower().split():
            return []
    try:
        run_program(["getent", "ahosts", "--", name], timeout_s=_RESOLVE_TIMEOUT_S)
    except ProgramTimeout:
        return [codes.HOST_NAME_HANGS(name=name)]
    return []


def _ports(node: Node, configuration: SambaConfiguration | None) -> list[int]:
    words = node.option_list("CTDB_SAMBA_CHECK_PORTS")
    if not all(word.isdecimal() and 0 < int(word) <= _PORT_MAX for word in words):
        raise node.option_error("CTDB_SAMBA_CHECK_PORTS", "it must be TCP ports, separated by spaces")
    ports = [int(word) for word in words] or (configuration.ports() if configuration else [])
    if configuration and not ports:
        raise CheckError(
            "cannot check smbd: 'smb ports' of its configuration names none; set CTDB_SAMBA_CHECK_PORTS"
        )
    return ports


def _check_negotiate(
    node: Node, by_port: dict[int, list[str]], configuration: SambaConfiguration | None
) -> None:
    if not node.option_bool("CTDB_SAMBA_CHECK_SESSION", default=True):
        return
    port = next((port for port in by_port if port != _NETBIOS_PORT), _NETBIOS_PORT)
    listeners = by_port[port]
    targets = _served_addresses(node, listeners) or [_fallback_address(listeners)]
    for address, fault in probe.find_failures(targets, port):
        reason = f"cannot use smbd at '{address}' port {port}: {fault}"
        if fault == probe.CLOSED and configuration and configuration.limits_processes:
            raise CheckError(f"{reason}; it may have reached 'max smbd processes'")
        # If an address has left this node meanwhile, its failure does not count.
        if address in addresses.local():
            raise ServiceError(reason)


def _served_addresses(node: Node, listeners: list[str]) -> list[str]:
    """This node's public addresses at which smbd listens.

    Any other one is only a warning. Its next node has the same smb.conf, so it would move for ever.
    """
    skipped = {parse_address(word) for word in node.option_list(_SKIP_OPTION)}
    if None in skipped:
        raise node.option_error(_SKIP_OPTION, "it must be IP addresses, separated by spaces")
    hosted = [each for each in addresses.hosted(node) if each not in skipped]
    served = [each for each in hosted if {each, "::" if ":" in each else "0.0.0.0"}.intersection(listeners)]
    others = [each for each in hosted if each not in served]
    if others:
        node.conditions.append(codes.SMBD_NOT_LISTENING(addresses=", ".join(others), option=_SKIP_OPTION))
    return served


def _fallback_address(listeners: list[str]) -> str:
    """The address to check if smbd serves no public address here: a node gets one only when it is healthy."""
    loopbacks = {"0.0.0.0": "127.0.0.1", "::": "::1"}
    for wildcard, loopback in loopbacks.items():
        if wildcard in listeners:
            return loopback
    # A socket stays bound to a public address that has left.
    local = addresses.local()
    return next((each for each in listeners if each in local), listeners[0])
