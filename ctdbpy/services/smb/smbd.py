# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's file server, smbd: start, stop, and health checks."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.services.runtime import addresses, checks, ctdb_tool, service_control, state, supervisor
from ctdbpy.services.runtime.event import Event
from ctdbpy.services.runtime.service_control import Daemon
from ctdbpy.services.runtime.supervisor import Supervised
from ctdbpy.services.smb import probe
from ctdbpy.services.smb.smb_conf import KeptConfiguration, SambaConfiguration
from ctdbpy.services.storage import shares
from ctdbpy.services.storage.shares import Sharing

_SMBD: Final = Daemon(("smbd", "smb"), ("smbd", "-D"), "smbd", Path("/run/samba/smbd.pid"), listens=True)
_PORT_MAX: Final = 65535
_NETBIOS_PORT: Final = 139


def run(event: Event) -> None:
    """Handle an event. Raises ServiceError on failure."""
    smbd = _smbd(event)
    match event.name:
        case "startup":
            _kept(event).forget()
            _write_interfaces(event)
            shares.before_start(event, _sharing(event, smbd))
            # Restart: an smbd that runs already has lost its cluster daemon, and its locks with it.
            service_control.restart(event, smbd)
            with suppress(CheckError):
                used = _kept(event).load() or SambaConfiguration.parse("")
                state.write(
                    _persistent_handles_note(event), used.value("global", "persistent handles") == "yes"
                )
        case "shutdown":
            service_control.stop(event, smbd)
        case "reload":
            _kept(event).forget()
            service_control.reload(event, smbd)
        case "monitor":
            supervisor.monitor(event, _supervised(event, smbd), lambda: _monitor(event, smbd))
        case supervisor.ENDED:
            supervisor.handle_end(event, _supervised(event, smbd))
        case shares.WATCH:
            shares.watch_mounts(event, _sharing(event, smbd))
        case _:
            pass  # other events are ignored


def reconfigure(event: Event, *, needs_persistent_handles: bool) -> None:
    """Have smbd use a changed configuration, if it runs. Raises ServiceError."""
    restarts = needs_persistent_handles and not state.read(_persistent_handles_note(event))
    if service_control.is_running(event, _smbd(event)):
        # A health check waits for this lock, so it does not run during the restart.
        with checks.locked(event.keep("monitor") / "samba"):
            run(replace(event, name="startup" if restarts else "reload"))


def _persistent_handles_note(event: Event) -> Path:
    """Records whether smbd started with `persistent handles`, which a reload cannot turn on."""
    return event.keep("samba") / "persistent-handles"


def _smbd(event: Event) -> Daemon:
    name = event.text("CTDB_SERVICE_SMB")
    return replace(_SMBD, units=(name,)) if name else _SMBD


def _write_interfaces(event: Event) -> None:
    """Write the file for smb.conf to include, so that smbd listens on the interfaces of public addresses."""
    path = event.text("CTDB_SAMBA_INTERFACES_FILE")
    if not path:
        return
    # With `options=dynamic` smbd tells clients about addresses that come later (SMB multichannel).
    words = ["lo", *(f'"{name};options=dynamic"' for name in ctdb_tool.interfaces(event))]
    words += event.words("CTDB_SAMBA_INTERFACES_EXTRA")
    text = f"\tbind interfaces only = yes\n\tinterfaces = {' '.join(words)}\n"
    try:
        Path(path).write_text(text, encoding="utf-8")
    except OSError as error:
        raise ServiceError(f"cannot write CTDB_SAMBA_INTERFACES_FILE='{path}': {error.strerror}") from None


def _monitor(event: Event, smbd: Daemon) -> None:
    kept = _kept(event)
    configuration = kept.load()
    try:
        _check(event, smbd, configuration or _read(event))
    except ServiceError:
        # The share that failed may have been removed from the configuration since it was cached.
        fresh = configuration and _read(event)
        if fresh is None or fresh == configuration:
            raise
        _check(event, smbd, fresh)
    if configuration is not None:
        if trouble := kept.trouble():
            event.troubles.append(f"cannot read Samba's configuration, an older copy is used: {trouble}")
        kept.refresh()


def _kept(event: Event) -> KeptConfiguration:
    return KeptConfiguration(event.keep("samba"))


def _read(event: Event) -> SambaConfiguration | None:
    """The configuration as it is now. If it cannot be read, that is a status warning."""
    configuration = None
    with checks.checking(event):
        configuration = _kept(event).read()
    return configuration


def _sharing(event: Event, smbd: Daemon) -> Sharing:
    return Sharing(
        "samba",
        "50.samba",
        "smbd",
        "the share directory",
        "CTDB_SAMBA_SKIP_SHARE_CHECK",
        shares=lambda: (_kept(event).load() or _kept(event).read()).shares(),
        stop=lambda: service_control.stop(event, smbd),
        restart=lambda: service_control.restart(event, smbd),
        refuses_missing=True,
    )


def _supervised(event: Event, smbd: Daemon) -> Supervised:
    def start() -> None:
        shares.start_if_mounted(event, _sharing(event, smbd), lambda: service_control.start(event, smbd))

    return Supervised("50.samba", smbd, start)


def _check(event: Event, smbd: Daemon, configuration: SambaConfiguration | None) -> None:
    sharing = _sharing(event, smbd)
    ports: list[int] = []
    after_s = checks.PATIENCE_S

    def check_alive() -> None:
        for port in ports:
            if not addresses.listeners(port):
                raise ServiceError(f"cannot reach smbd: nothing listens on TCP port {port}")
        if not ports and not service_control.is_running(event, smbd):
            raise ServiceError("cannot reach smbd: it does not run")

    def watch() -> None:
        check_alive()
        service_control.check_not_stopped(smbd)

    with checks.checking(event):
        after_s = event.number("CTDB_SAMBA_CHECK_TIMEOUT", after_s, least=1)
    with checks.checking(event):
        ports = _ports(event, configuration)
    if configuration is not None:
        with checks.checking(event):
            shares.guard(event, sharing)
    check_alive()
    # Directories first: if a file system stalls, smbd often waits, too, and this check names the cause.
    if configuration is not None:
        with checks.checking(event):
            shares.check(event, sharing, watch, after_s=after_s)
    if ports:
        with checks.checking(event), checks.waiting(event, lambda: "smbd's answer", watch, after_s=after_s):
            _check_answers(event, ports, configuration)


def _ports(event: Event, configuration: SambaConfiguration | None) -> list[int]:
    words = event.words("CTDB_SAMBA_CHECK_PORTS")
    if not all(word.isdecimal() and 0 < int(word) <= _PORT_MAX for word in words):
        raise event.misuse("CTDB_SAMBA_CHECK_PORTS", "it must be TCP ports, separated by spaces")
    ports = [int(word) for word in words] or (configuration.ports() if configuration else [])
    if configuration and not ports:
        raise CheckError(
            "cannot check smbd: 'smb ports' of its configuration names none; set CTDB_SAMBA_CHECK_PORTS"
        )
    return ports


def _check_answers(event: Event, ports: list[int], configuration: SambaConfiguration | None) -> None:
    if not event.flag("CTDB_SAMBA_CHECK_SESSION", default=True):
        return
    port = next((port for port in ports if port != _NETBIOS_PORT), ports[0])
    targets = addresses.hosted(event) or [_nearest(addresses.listeners(port))]
    for address, fault in probe.faults(targets, port):
        reason = f"cannot use smbd at '{address}' port {port}: {fault}"
        if fault == probe.CLOSED and configuration and configuration.limits_processes:
            raise CheckError(f"{reason}; it may have reached 'max smbd processes'")
        # If an address has left this node meanwhile, its failure does not count.
        if address in addresses.local():
            raise ServiceError(reason)


def _nearest(listeners: list[str]) -> str:
    """The address to check on a node without a public address, which gets one only when it is healthy."""
    everywhere = {"0.0.0.0": "127.0.0.1", "::": "::1"}
    if not listeners:
        raise ServiceError("cannot reach smbd: it has ended")
    for wildcard, loopback in everywhere.items():
        if wildcard in listeners:
            return loopback
    return listeners[0]
