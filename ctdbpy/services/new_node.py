# SPDX-License-Identifier: GPL-3.0-or-later
"""Sets up Samba and NFS on a node that was added after the first share or export.

00.ctdb runs this in `startup`, so the node gets no address before it can serve. Each service is set up once:
a script that the administrator disables later stays disabled.
"""

from __future__ import annotations

import shutil

from ctdbpy.conditions import codes
from ctdbpy.errors import ServiceError
from ctdbpy.services.nfs import export_table, managed_exports
from ctdbpy.services.runtime import configured, event_scripts, script_setup
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import setup as samba
from ctdbpy.services.storage import share_database


def run(event: ScriptEvent) -> None:
    """Handle `startup`. Raises CtdbpyError to have the daemon retry it."""
    enabled = []
    for script, prepare in ((samba.SCRIPT, _prepare_samba), (managed_exports.SCRIPT, _prepare_nfs)):
        if script_setup.is_set_up(event, script) or not prepare(event):
            continue
        if not event.is_enabled(script):
            script_setup.disable_units(event, script)
            event_scripts.link(script)
            enabled.append(script)
        script_setup.mark_set_up(event, script)
    if enabled:
        # The daemon has listed this event's scripts already. It would start new ones in `monitor`, but there
        # a server that fails to start leaves the node healthy.
        raise ServiceError(codes.SERVICES_ENABLED(scripts=" and ".join(enabled)))


def _prepare_samba(event: ScriptEvent) -> bool:
    if not share_database.fetch(event, samba.SETUP_KEY) or not _has_server(event, "samba", "smbd"):
        return False
    samba.configure_node(registry_globals=False)
    sections = samba.read_configuration().sections.values()
    if any("fileid" in each.get("vfs objects", "") for each in sections) and not samba.has_fileid_module():
        raise ServiceError("cannot serve the cluster's shares: install samba-vfs-modules")
    return True


def _prepare_nfs(event: ScriptEvent) -> bool:
    if event.is_enabled(managed_exports.SCRIPT):
        return True
    table = export_table.decode(share_database.fetch(event, export_table.KEY))
    return bool(table["exports"]) and _has_server(event, "the NFS server", "exportfs", "ganesha.nfsd")


def _has_server(event: ScriptEvent, title: str, *programs: str) -> bool:
    """Whether one of the programs is installed. Only a node without public addresses may lack them."""
    is_installed = any(map(shutil.which, programs))
    if not is_installed and configured.public_addresses(event):
        raise ServiceError(f"cannot serve the cluster's shares or exports: install {title}")
    return is_installed
