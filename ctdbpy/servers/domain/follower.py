# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes this node follow the cluster's membership record.

This runs after the start and after each recovery. So a node that is new, restored, or was away during
a join or a leave catches up by itself.
"""

from __future__ import annotations

import ctypes
import shutil
from collections.abc import Iterable
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.runtime import checks, commands, configured, event_scripts, script_setup
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, Marker
from ctdbpy.servers.domain import health, host_files, membership, settings
from ctdbpy.servers.domain.membership import Membership
from ctdbpy.servers.smb import setup, standalone
from ctdbpy.servers.smb.domain_state import DOMAIN_STATE, DomainState, member_name

WINBIND: Final = "49.winbind"
SCRIPTS: Final = (WINBIND, setup.SCRIPT)
#: The scripts whose daemons read the server's role only when they start, with their services.
_RESTARTED: Final = {
    "47.samba-dcerpcd": "dcerpcd",
    "48.netbios": "netbios",
    WINBIND: "winbind",
    setup.SCRIPT: "samba",
}
_PACKAGES: Final = {"smbd": "samba", "net": "samba-common-bin", "winbindd": "winbind"}
_TIMEOUT_S: Final = 30.0
#: The node follows the cluster's membership. It may miss a join or a leave while it is cut off.
UP_TO_DATE: Final = Marker("domain", Lifetime.RECOVERY)


def run(node: Node, _event: Event) -> None:
    """Handle `startup` or `monitor`. A node that cannot become a member yet is unhealthy."""
    record = None
    try:
        record = membership.read(node)
        has_new_scripts = follow(node, record)
    except (CtdbpyError, OSError) as error:
        reason = codes.DOMAIN_SETTINGS_FAILING(error=error)
        if node.is_health_check and record and not _is_applied(node, record):
            raise ServiceError(reason) from None
        node.conditions.append(reason)
    else:
        if node.is_health_check and has_new_scripts:
            raise ServiceError(codes.DOMAIN_JOINED())


def follow(node: Node, record: Membership | None) -> bool:
    """Apply or remove the domain's settings. Returns True if scripts were enabled, but not yet started."""
    UP_TO_DATE.delete(node)
    if record and not record["is_complete"]:
        return False
    new_scripts = []
    with checks.locked(node.state_dir("domain") / "follow.lock"):
        if record is None:
            _remove(node)
        elif _is_applied(node, record):
            host_files.set_dns_servers(record["realm"], record["dns_servers"])
        elif _is_given_back(node):
            return False
        else:
            new_scripts = [script for script in SCRIPTS if not node.is_enabled(script)]
            apply(node, record, enable=new_scripts)
    UP_TO_DATE.set(node)
    return bool(new_scripts)


def ensure_applied(node: Node, record: Membership) -> None:
    """Write this node's files during a join, before winbindd starts."""
    with checks.locked(node.state_dir("domain") / "follow.lock"):
        if not _is_applied(node, record):
            apply(node, record)


def require_packages() -> None:
    """Raise ServiceError if this node lacks a package."""
    missing = [package for program, package in _PACKAGES.items() if not shutil.which(program)]
    try:
        ctypes.CDLL("libnss_winbind.so.2")
    except OSError:
        missing.append("libnss-winbind")
    if missing:
        raise ServiceError(f"packages are missing; on Debian: apt-get install {' '.join(missing)}")


def apply(node: Node, record: Membership, *, enable: Iterable[str] = ()) -> None:
    """Write this node's files, and restart Samba. The next `monitor` starts the `enable` scripts."""
    require_packages()
    setup.configure_node()
    settings.verify(record)
    local = DOMAIN_STATE.read(node) or DomainState(had_winbind=node.is_enabled(WINBIND))
    DOMAIN_STATE.write(node, local)
    host_files.set_dns_servers(record["realm"], record["dns_servers"])
    host_files.set_default_realm(record["realm"])
    host_files.add_winbind()
    restart(node, _RESTARTED)
    for script in enable:
        script_setup.disable_units(node, script)
        event_scripts.link(script)
    DOMAIN_STATE.write(node, DomainState(local.had_winbind, membership.dns_name(record)))


def restart(node: Node, scripts: Iterable[str]) -> None:
    """Flush Samba's cache, and restart the daemons of these scripts if they are enabled."""
    commands.run(["net", "cache", "flush"], timeout_s=_TIMEOUT_S, check=False)
    for script in scripts:
        if not node.is_starting and node.is_enabled(script):
            with checks.locked(node.state_dir("monitor") / _RESTARTED[script]):
                commands.run([str(event_scripts.link(script)), "startup"], timeout_s=_TIMEOUT_S)
    health.discard_report(node)


def _remove(node: Node) -> None:
    host_files.set_dns_servers("", [])
    if local := DOMAIN_STATE.read(node):
        host_files.set_default_realm("")
        host_files.remove_winbind()
        if not local.had_winbind:
            script_setup.disable(node, script=WINBIND)
        # Before the restart: if that fails, retries would disconnect clients again and again.
        DOMAIN_STATE.delete(node)
        restart(node, _RESTARTED)


def _is_given_back(node: Node) -> bool:
    """After `serve --undo`, the host's own Samba is the member, until `serve` takes it over again."""
    if not (configured.paths(node).undo_marker.exists() or standalone.was_imported(node)):
        return False
    configuration = setup.read_configuration()
    return configuration.value("global", "clustering") != "yes" and setup.is_in_domain(configuration)


def _is_applied(node: Node, record: Membership) -> bool:
    return member_name(node) == membership.dns_name(record)
