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
from ctdbpy.runtime.node import Node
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


def stop(node: Node) -> None:
    """Stop all of them, and the RPC servers, which have the passwords open."""
    for script in _DAEMONS:
        daemon = _daemon(node, script)
        if service_control.has_unit(daemon) or not service_control.is_systemd(node):
            service_control.stop(node, daemon)
    dcerpcd.stop(node)


def enabled_scripts(node: Node) -> list[str]:
    """The event scripts that start one of them on this node."""
    return list(filter(node.is_enabled, _DAEMONS))


def return_to_systemd(node: Node) -> None:
    """Have units start at boot what event scripts have started."""
    scripts = enabled_scripts(node)
    if scripts and service_control.is_systemd(node):
        script_setup.enable_units([service_control.unit_of(_daemon(node, each)) for each in scripts])
    for script in (dcerpcd.SCRIPT, *_DAEMONS):
        script_setup.restore_units(node, script)
        if node.is_enabled(script):
            event_scripts.disable(script)


def start(node: Node, scripts: Collection[str] = ()) -> list[str]:
    """Restart smbd, the daemons of these scripts, and those that start at boot.

    Only a failure of smbd is an error. Returns those of the others as warnings.
    """
    warnings = []
    for script in _DAEMONS:
        daemon = _daemon(node, script)
        if script == SAMBA or script in scripts or service_control.starts_at_boot(node, daemon):
            try:
                service_control.reset_start_limit(node, daemon)
                service_control.restart(node, daemon)
            except ServiceError as error:
                if script == SAMBA:
                    raise
                warnings.append(str(error))
    return warnings


def would_lose_netbios(node: Node) -> bool:
    """Whether enabling 50.samba would stop this host's nmbd."""
    daemon = _daemon(node, _NETBIOS)
    is_in_use = service_control.starts_at_boot(node, daemon) and service_control.is_running(node, daemon)
    return is_in_use and not node.is_enabled(_NETBIOS)


def _daemon(node: Node, script: str) -> Daemon:
    daemon, option = _DAEMONS[script]
    return replace(daemon, units=(node.option(option),)) if node.option(option) else daemon
