# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's file server, smbd: start, stop, and health checks."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, process_exists
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.parsing.addresses import parse_address
from ctdbpy.errors import CheckError, ProgramTimeout, ServiceError
from ctdbpy.programs import run_program
from ctdbpy.runtime import addresses, checks, commands, configured, ctdb_tool, service_control, supervisor
from ctdbpy.runtime.actions import action
from ctdbpy.runtime.event import ScriptEvent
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
from ctdbpy.servers.storage import closing, mount_guard, mount_watcher, shares
from ctdbpy.servers.storage.file_server import FileServer
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control

SMBD: Final = Daemon(("smbd", "smb"), ("smbd", "-D"), "smbd", Path("/run/samba/smbd.pid"), listens=True)
_SKIP_OPTION: Final = "CTDB_SAMBA_SKIP_ADDRESSES"
_CONTROL_TIMEOUT_S: Final = 20
_RESOLVE_TIMEOUT_S: Final = 3
#: A starting node keeps its claim to file ids for so long.
_START_S: Final = 60
_PORT_MAX: Final = 65535
_NETBIOS_PORT: Final = 139

#: Whether smbd has started with these settings, which a reload cannot change.
_PERSISTENT_HANDLES: Final = StateFile("samba/persistent-handles", bool)
_LOCAL_OPEN_IDS: Final = StateFile("samba/local-open-ids", bool)


def run(event: ScriptEvent) -> None:
    """Handle an event. Raises ServiceError on failure."""
    smbd = _smbd(event)
    match event.name:
        case "startup":
            _start(event, smbd)
        case "shutdown":
            service_control.stop(event, smbd)
            share_gate.clear(event)
        case mount_watcher.END_EVENT if not service_control.processes(smbd):
            share_gate.clear(event)
        case "reload":
            configuration_cache.invalidate(event)
            service_control.reload(event, smbd)
        case "monitor":
            supervisor.monitor(event, _supervised(event, smbd), lambda: _monitor(event, smbd))
        case supervisor.EXIT_EVENT:
            supervisor.handle_exit(event, _supervised(event, smbd))
        case mount_guard.LOST_EVENT:
            mount_guard.on_storage_lost(event, _file_server(event, smbd))
        case mount_guard.WATCH_EVENT:
            mount_guard.on_mounts_changed(event, _file_server(event, smbd))
        case _:
            pass  # other events are ignored


def rehearse_start(event: ScriptEvent, configuration: SambaConfiguration) -> shares.Rehearsal:
    """See `shares.rehearse`. Also raises ServiceError if an absent disk would stop all of smbd."""
    gate = ShareGate(event, _smbd(event), lambda: configuration)
    file_server = replace(
        _file_server(event, _smbd(event)), shares=configuration.shares, gate=gate, direct_storage=tuple
    )
    found = shares.rehearse(event, file_server)
    if found.unmounted:
        try:
            gate.require_closable(found.unmounted.keys(), installation.main_file())
        except ServiceError as error:
            raise ServiceError(f"{found.unmounted[min(found.unmounted)]}; {error}") from None
    return found


def forget_storage(event: ScriptEvent) -> None:
    """See `shares.forget`."""
    share_gate.clear(event)
    shares.forget(event, _file_server(event, _smbd(event)))


def reconfigure(
    event: ScriptEvent, *, needs_persistent_handles: bool = False, local_open_ids: bool | None = None
) -> None:
    """Have smbd use a changed configuration, if it runs. Raises ServiceError."""
    lacks_handles = needs_persistent_handles and not _PERSISTENT_HANDLES.read(event)
    has_other_open_ids = local_open_ids is not None and local_open_ids != bool(_LOCAL_OPEN_IDS.read(event))
    restarts = lacks_handles or has_other_open_ids
    if is_running(event):
        # A health check waits for this lock, so it does not run during the restart.
        with checks.locked(event.state_dir("monitor") / "samba"):
            run(replace(event, name="startup" if restarts else "reload"))


def reload_shares(event: ScriptEvent, *, removed: list[str]) -> None:
    """Have smbd read its shares, and disconnect the clients of removed ones. Raises ServiceError."""
    if is_running(event):
        for message in (["reload-config"], *(["close-share", name] for name in removed)):
            commands.run(["smbcontrol", "--", "smbd", *message], timeout_s=_CONTROL_TIMEOUT_S)


@action(file_id_claims.RELEASE_ACTION, script="50.samba", needs_trust=False)
def release_file_ids(event: ScriptEvent, *, is_needed: bool) -> bool:
    """Let nodes with other file ids serve, if this one does not. is_needed: no healthy node has its ids."""
    with Connection(configured.daemon_socket(event), timeout_s=_CONTROL_TIMEOUT_S) as connection:
        if not (event.is_enabled("50.samba") or is_running(event)):
            file_id_claims.release(connection)
            return True
        (flags,) = (each.flags for each in Cluster(connection).nodes() if each.pnn == connection.pnn)
        is_due = time.time() - connection.ask(Control.UPTIME).start.time_s > _START_S
        has_failed = is_due and not is_running(event)
        if is_needed and (has_failed or flags & NodeFlag.PERMANENTLY_DISABLED):
            with mount_guard.stopped(event, _file_server(event, _smbd(event))):
                file_id_claims.release(connection)
            connection.tell(Control.CHECK_HEALTH)  # Without smbd, this node must not count as healthy.
            return True
    return False


def is_standalone(event: ScriptEvent) -> bool:
    """Whether an smbd runs that is no client of the daemon. Raises CtdbpyError."""
    if not is_running(event):
        return False
    with Connection(configured.daemon_socket(event), timeout_s=_CONTROL_TIMEOUT_S) as connection:
        pids = service_control.processes(_smbd(event))
        return not any(process_exists(connection, connection.pnn, pid) for pid in pids)


def is_running(event: ScriptEvent) -> bool:
    """Whether smbd runs. Raises ServiceError."""
    return service_control.is_running(event, _smbd(event))


def _smbd(event: ScriptEvent) -> Daemon:
    name = event.option("CTDB_SERVICE_SMB")
    return replace(SMBD, units=(name,)) if name else SMBD


def _start(event: ScriptEvent, smbd: Daemon) -> None:
    configuration_cache.invalidate(event)
    _write_interfaces(event)
    with checks.tolerate_check_errors(event):
        defaults.write(event, configuration_cache.read_now(event))
    mount_guard.before_start(event, _file_server(event, smbd))
    if not closing.has_closed(event, "samba"):
        share_gate.clear(event)  # The last daemon may have ended without `shutdown`.
    # Restart: an smbd that runs already has lost its cluster daemon, and its locks with it.
    service_control.restart(event, smbd)
    used = configuration_cache.load(event) or SambaConfiguration.parse("")
    _PERSISTENT_HANDLES.try_write(event, used.value("global", PERSISTENT) == "yes")
    _LOCAL_OPEN_IDS.try_write(event, used.has_local_open_ids)


def _write_interfaces(event: ScriptEvent) -> None:
    """Write the file for smb.conf to include, so that smbd listens on the interfaces of public addresses."""
    path = event.option("CTDB_SAMBA_INTERFACES_FILE")
    if not path:
        return
    # With `options=dynamic` smbd tells clients about addresses that come later (SMB multichannel).
    words = ["lo", *(f'"{name};options=dynamic"' for name in ctdb_tool.interfaces(event))]
    words += event.option_list("CTDB_SAMBA_INTERFACES_EXTRA")
    text = f"\tbind interfaces only = yes\n\tinterfaces = {' '.join(words)}\n"
    try:
        Path(path).write_text(text, encoding="utf-8")
    except OSError as error:
        raise ServiceError(f"cannot write CTDB_SAMBA_INTERFACES_FILE='{path}': {error.strerror}") from None


def _monitor(event: ScriptEvent, smbd: Daemon) -> None:
    configuration_cache.follow(event)
    configuration = configuration_cache.load(event)
    try:
        _check(event, smbd, configuration or _read_configuration(event))
    except ServiceError:
        # The share that failed may have been removed from the configuration since it was cached.
        fresh = configuration and _read_configuration(event)
        if fresh is None or fresh == configuration:
            raise
        _check(event, smbd, fresh)


def _read_configuration(event: ScriptEvent) -> SambaConfiguration | None:
    """The configuration as it is now. If it cannot be read, that is a status warning."""
    configuration = None
    with checks.tolerate_check_errors(event):
        configuration = configuration_cache.read_now(event)
    return configuration


def _file_server(event: ScriptEvent, smbd: Daemon) -> FileServer:
    def configuration() -> SambaConfiguration:
        return configuration_cache.load(event) or configuration_cache.read_now(event)

    return FileServer(
        "samba",
        "50.samba",
        "smbd",
        "the share directory",
        direct_shares.SKIP_OPTION,
        shares=lambda: configuration().shares(),
        stop=lambda: service_control.stop(event, smbd),
        restart=lambda: service_control.restart(event, smbd),
        kill=lambda: service_control.kill(event, smbd),
        gate=ShareGate(event, smbd, configuration),
        direct_storage=lambda: configuration().direct_storage(),
        find_conflict=lambda: file_id_claims.find_conflict(
            event, is_stopped=event.name == "startup" or mount_guard.is_stopped(event, "samba")
        ),
    )


def _supervised(event: ScriptEvent, smbd: Daemon) -> SupervisedService:
    def start() -> None:
        mount_guard.start_if_mounted(
            event, _file_server(event, smbd), lambda: service_control.start(event, smbd)
        )

    return SupervisedService("50.samba", smbd, start)


def _check(event: ScriptEvent, smbd: Daemon, configuration: SambaConfiguration | None) -> None:
    file_server = _file_server(event, smbd)
    ports: list[int] = []
    after_s = checks.REPORT_WAIT_AFTER_S

    def watch() -> None:
        _check_alive(event, smbd, ports)
        service_control.check_not_stopped(smbd)

    with checks.tolerate_check_errors(event):
        after_s = event.option_int("CTDB_SAMBA_CHECK_TIMEOUT", after_s, minimum=1)
    with checks.tolerate_check_errors(event):
        ports = _ports(event, configuration)
    if configuration is not None:
        with checks.tolerate_check_errors(event):
            _update_defaults(event, smbd, configuration)
        event.conditions.extend(_check_handles(configuration))
        with checks.tolerate_check_errors(event):
            mount_guard.enforce_mounts(event, file_server)
    listeners = _check_alive(event, smbd, ports)
    # Directories first: if a file system stalls, smbd often waits, too, and this check names the cause.
    if configuration is not None:
        _check_shares(event, file_server, configuration, watch, after_s=after_s)
    with checks.tolerate_check_errors(event):
        event.conditions.extend(_check_host_name())
    if ports:
        with (
            checks.tolerate_check_errors(event),
            checks.report_long_wait(event, lambda: codes.SERVER_HANGS(server="smbd"), watch, after_s=after_s),
        ):
            _check_negotiate(event, listeners, configuration)


def _update_defaults(event: ScriptEvent, smbd: Daemon, configuration: SambaConfiguration) -> None:
    if defaults.write(event, configuration):
        with suppress(ServiceError):  # An smbd that does not run reads the file when it starts.
            service_control.reload(event, smbd)


def _check_alive(event: ScriptEvent, smbd: Daemon, ports: list[int]) -> dict[int, list[str]]:
    """Raise ServiceError if smbd is gone. Returns the addresses at which it listens, by port."""
    by_port = addresses.listeners_by_port(ports)
    for port in ports:
        if not by_port[port]:
            raise ServiceError(f"cannot reach smbd: nothing listens on TCP port {port}")
    if not ports and not service_control.is_running(event, smbd):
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
    event: ScriptEvent,
    file_server: FileServer,
    configuration: SambaConfiguration,
    watch: Callable[[], None],
    *,
    after_s: float,
) -> None:
    """Check the storage of the shares, and compare this node with the others."""
    has_storage = False
    with checks.tolerate_check_errors(event):
        has_storage = shares.check(event, file_server, watch, after_s=after_s)
        if has_storage:
            if not file_id_claims.is_observed(event):
                # A file system was too slow to tell its id, and answers now.
                mount_guard.enforce_mounts(event, file_server)
            direct_shares.check(event, configuration, watch, after_s=after_s)
        elif quotas := stored_needs.read(event).quotas:
            shares.check_quotas(event, file_server, list(quotas))
    with checks.tolerate_check_errors(event):
        agreement.check(event, configuration, has_storage=has_storage)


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


def _ports(event: ScriptEvent, configuration: SambaConfiguration | None) -> list[int]:
    words = event.option_list("CTDB_SAMBA_CHECK_PORTS")
    if not all(word.isdecimal() and 0 < int(word) <= _PORT_MAX for word in words):
        raise event.option_error("CTDB_SAMBA_CHECK_PORTS", "it must be TCP ports, separated by spaces")
    ports = [int(word) for word in words] or (configuration.ports() if configuration else [])
    if configuration and not ports:
        raise CheckError(
            "cannot check smbd: 'smb ports' of its configuration names none; set CTDB_SAMBA_CHECK_PORTS"
        )
    return ports


def _check_negotiate(
    event: ScriptEvent, by_port: dict[int, list[str]], configuration: SambaConfiguration | None
) -> None:
    if not event.option_bool("CTDB_SAMBA_CHECK_SESSION", default=True):
        return
    port = next((port for port in by_port if port != _NETBIOS_PORT), _NETBIOS_PORT)
    listeners = by_port[port]
    targets = _served_addresses(event, listeners) or [_fallback_address(listeners)]
    for address, fault in probe.find_failures(targets, port):
        reason = f"cannot use smbd at '{address}' port {port}: {fault}"
        if fault == probe.CLOSED and configuration and configuration.limits_processes:
            raise CheckError(f"{reason}; it may have reached 'max smbd processes'")
        # If an address has left this node meanwhile, its failure does not count.
        if address in addresses.local():
            raise ServiceError(reason)


def _served_addresses(event: ScriptEvent, listeners: list[str]) -> list[str]:
    """This node's public addresses at which smbd listens.

    Any other one is only a warning. Its next node has the same smb.conf, so it would move for ever.
    """
    skipped = {parse_address(word) for word in event.option_list(_SKIP_OPTION)}
    if None in skipped:
        raise event.option_error(_SKIP_OPTION, "it must be IP addresses, separated by spaces")
    hosted = [each for each in addresses.hosted(event) if each not in skipped]
    served = [each for each in hosted if {each, "::" if ":" in each else "0.0.0.0"}.intersection(listeners)]
    others = [each for each in hosted if each not in served]
    if others:
        event.conditions.append(codes.SMBD_NOT_LISTENING(addresses=", ".join(others), option=_SKIP_OPTION))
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
