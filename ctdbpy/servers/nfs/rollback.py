# SPDX-License-Identifier: GPL-3.0-or-later
"""Returns a host to its earlier state after a change that has enabled 60.nfs was refused.

The script's `shutdown` does less: it leaves the port mapper running, and the exports in the server's file.
The settings of `nfs.setup` stay for the next attempt.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ctdbpy.runtime import commands, service_control
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, StateFile
from ctdbpy.servers.nfs import managed_exports, setup
from ctdbpy.servers.nfs.servers.selection import configured_server

_TIMEOUT_S: Final = 30


@dataclass(frozen=True, slots=True)
class _Units:
    """The units of the server's helpers that ran, and the units that were masked."""

    running: list[str]
    masked: list[str]


_BEFORE: Final = StateFile("60.nfs.before", _Units, Lifetime.LASTING)


def record_host(node: Node) -> None:
    """Note which helpers run, and which units are masked. Raises ServiceError."""
    helpers = configured_server(node).helpers
    running = [each.units[0] for each in helpers if service_control.is_running(node, each)]
    _BEFORE.write(node, _Units(running, _masked_units(node)))


def restore_host(node: Node) -> None:
    """Call this when the script is disabled again. Raises ServiceError and OSError."""
    server = configured_server(node)
    # The server's own unit may start it at the next boot.
    managed_exports.withdraw(node, server)
    if not (before := _BEFORE.read(node)):
        return
    for helper in server.helpers:
        was_running = helper.units[0] in before.running
        is_running = service_control.is_running(node, helper)
        if is_running and not was_running:
            service_control.stop(node, helper)
        elif was_running and not is_running:
            service_control.start(node, helper)  # The host's own NFS mounts may need it.
    if masked := [each for each in _masked_units(node) if each not in before.masked]:
        commands.run(["systemctl", "unmask", *masked], timeout_s=_TIMEOUT_S)
    _BEFORE.delete(node)


def _masked_units(node: Node) -> list[str]:
    if not service_control.is_systemd(node):
        return []
    masked = []
    for unit in setup.NOTIFYING_UNITS:
        result = commands.run(["systemctl", "is-enabled", unit], timeout_s=_TIMEOUT_S, check=False)
        if result.output.strip() == "masked":
            masked.append(unit)
    return masked
