# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's daemons on a host that is not clustered: none of a node's conditions apply to their start.

All functions raise CtdbpyError.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.nas.entries import SAMBA, WINBIND
from ctdbpy.runtime import event_scripts, script_setup, service_control
from ctdbpy.runtime.event import ScriptEvent
from ctdbpy.runtime.service_control import Daemon
from ctdbpy.servers.domain import winbind
from ctdbpy.servers.smb import dcerpcd, nmbd, smbd

_NETBIOS: Final = "48.netbios"
#: By event script, in the order of their start: the daemon, and the option that names its unit.
_DAEMONS: Final = {
    WINBIND: (winbind.WINBINDD, "CTDB_SERVICE_WINBIND"),
    SAMBA: (smbd.SMBD, "CTDB_SERVICE_SMB"),
    _NETBIOS: (nmbd.NMBD, "CTDB_SERVICE_NMB"),
}


def stop(event: ScriptEvent) -> None:
    """Stop all of them, and the RPC servers, which have the passwords open."""
    for script in _DAEMONS:
        daemon = _daemon(event, script)
        if service_control.has_unit(daemon) or not service_control.is_systemd(event):
            service_control.stop(event, daemon)
    dcerpcd.run(replace(event, name="shutdown"))


def enabled_scripts(event: ScriptEvent) -> list[str]:
    """The event scripts that start one of them on this node."""
    return list(filter(event.is_enabled, _DAEMONS))


def return_to_systemd(event: ScriptEvent) -> None:
    """Have units start at boot what event scripts have started."""
    scripts = enabled_scripts(event)
    if scripts and service_control.is_systemd(event):
        script_setup.enable_units([service_control.unit_of(_daemon(event, each)) for each in scripts])
    for script in (dcerpcd.SCRIPT, *_DAEMONS):
        script_setup.restore_units(event, script)
        if event.is_enabled(script):
            event_scripts.disable(script)


def start(event: ScriptEvent, scripts: Collection[str] = ()) -> list[str]:
    """Restart smbd, the daemons of these scripts, and those that start at boot.

    Only a failure of smbd is an error. Returns those of the others as warnings.
    """
    warnings = []
    for script in _DAEMONS:
        daemon = _daemon(event, script)
        if script == SAMBA or script in scripts or service_control.starts_at_boot(event, daemon):
            try:
                service_control.reset_start_limit(event, daemon)
                service_control.restart(event, daemon)
            except ServiceError as error:
                if script == SAMBA:
                    raise
                warnings.append(str(error))
    return warnings


def would_lose_netbios(event: ScriptEvent) -> bool:
    """Whether enabling 50.samba would stop this host's nmbd."""
    daemon = _daemon(event, _NETBIOS)
    is_in_use = service_control.starts_at_boot(event, daemon) and service_control.is_running(event, daemon)
    return is_in_use and not event.is_enabled(_NETBIOS)


def _daemon(event: ScriptEvent, script: str) -> Daemon:
    daemon, option = _DAEMONS[script]
    return replace(daemon, units=(event.option(option),)) if event.option(option) else daemon
