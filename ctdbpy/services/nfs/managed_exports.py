# SPDX-License-Identifier: GPL-3.0-or-later
"""How a node's NFS server follows the cluster's table of exports.

Each node writes the table to a file that its server reads, and updates the running server: after a change,
and at `startup` and `monitor`.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final, TypedDict

from ctdbpy.conditions import codes
from ctdbpy.errors import CheckError, ClientError, CtdbpyError, ServiceError, StoreError
from ctdbpy.services.nfs import export_table, setup
from ctdbpy.services.nfs.export_table import KEY, PORTS_KEY, Export
from ctdbpy.services.nfs.local_state import is_forwarding, state_dir
from ctdbpy.services.nfs.locking import nlm_forwarding
from ctdbpy.services.nfs.servers import ganesha_acls, ganesha_cache
from ctdbpy.services.nfs.servers.base import ConfiguredExport, NfsServer
from ctdbpy.services.nfs.servers.ganesha import Ganesha
from ctdbpy.services.nfs.servers.selection import configured_server
from ctdbpy.services.runtime import addresses, checks, script_setup, state, supervisor
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.storage import share_database

SCRIPT: Final = "60.nfs"
#: Such a server may have clients with locks, or listen at ports that are not forwarded.
_NOT_NEW: Final = "the NFS server is not a newly installed one"


class NfsState(TypedDict):
    """A node's NFS server and its exports. refused: the last result of `apply`.

    fsals: those that NFS-Ganesha has. mounts_by_pseudo: its NFSv3 clients mount the same paths as NFSv4's.
    why_not_forward: why 61.nlm-forward must not be enabled without being asked for, or "".
    acl_faults: see `ganesha_acls.faults`.
    """

    is_ganesha: bool
    is_installed: bool
    is_new: bool
    is_enabled: bool
    is_running: bool
    has_warnings: bool
    has_glusterd: bool
    fsals: list[str]
    acl_faults: dict[str, str]
    crashes_on_gluster: bool
    mounts_by_pseudo: bool
    is_forwarding: bool
    why_not_forward: str
    refused: dict[str, str]
    managed: list[Export]
    by_hand: list[ConfiguredExport]


@action("exports.inspect", script=SCRIPT, needs_trust=False)
def inspect(event: ScriptEvent, *, cached: bool = False) -> NfsState:
    """Describe this node's server. Changes nothing. cached: do not read the database."""
    if cached:
        managed = state.read(state_dir(event) / "exports.written") or []
    else:
        managed = _read_table(event) or []
    server = configured_server(event)
    is_installed = bool(shutil.which("ganesha.nfsd" if isinstance(server, Ganesha) else "exportfs"))
    ganesha, is_new = server if isinstance(server, Ganesha) and is_installed else None, setup.is_new(server)
    is_ours = setup.is_ours_to_start(server)
    return NfsState(
        is_ganesha=isinstance(server, Ganesha),
        is_installed=is_installed,
        is_new=is_new,
        is_enabled=event.is_enabled(SCRIPT),
        is_running=is_installed and _is_running(server),
        has_warnings=is_installed and not is_new and bool(server.configuration_warnings()),
        has_glusterd=any(Path("/var/lib/glusterd/vols").glob("*")),
        fsals=sorted(ganesha.fsal_libraries) if ganesha else [],
        acl_faults=ganesha_acls.faults(ganesha) if ganesha else {},
        crashes_on_gluster=bool(ganesha and ganesha.crashes_on_gluster),
        mounts_by_pseudo=is_new or bool(ganesha and ganesha.configuration().is_on("mount_path_pseudo")),
        is_forwarding=is_forwarding(event),
        why_not_forward=nlm_forwarding.why_not_on_host() if is_ours else _NOT_NEW,
        refused=state.read_dict(state_dir(event) / "exports.refused"),
        managed=managed,
        by_hand=server.exports_by_hand() if is_installed else [],
    )


@action("exports.apply", script=SCRIPT, needs_trust=False)
def apply(event: ScriptEvent) -> dict[str, str]:
    """Bring this node's server in line with the table. Returns why it refuses exports, by path."""
    script_setup.mark_set_up(event, SCRIPT)
    server = configured_server(event)
    if isinstance(server, Ganesha):
        service = supervisor.SupervisedService(SCRIPT, server.daemon, server.start_nfs, server.check_ready)
        # It may have been started a moment ago. `_apply` reports a server that does not answer.
        with suppress(ServiceError):
            supervisor.wait_ready(event, service)
    return _apply(event, server)


def write_file(event: ScriptEvent, server: NfsServer) -> None:
    """Update the server's file. If that fails, it keeps the old one, and the status has a warning."""
    with checks.tolerate_check_errors(event), checks.locked(state_dir(event) / "exports.lock"):
        _write_file(event, server)


def monitor(event: ScriptEvent, server: NfsServer) -> None:
    """Apply the table, and report dangerous settings. Neither moves an address: the server still works."""
    try:
        for path, reason in _apply(event, server).items():
            event.conditions.append(codes.EXPORT_REFUSED(path=path, error=reason))
        if isinstance(server, Ganesha):
            event.conditions.extend(ganesha_cache.conditions(server))
            exports = state.read(state_dir(event) / "exports.written") or []
            event.conditions.extend(ganesha_acls.check(server, exports))
        event.conditions.extend(codes.NFS_SETTING_LOSES_LOCKS(problem=each) for each in server.lock_risks())
    except (CtdbpyError, OSError) as error:
        event.conditions.append(codes.EXPORTS_NOT_APPLIED(error=error))


def _apply(event: ScriptEvent, server: NfsServer) -> dict[str, str]:
    with checks.locked(state_dir(event) / "exports.lock"):
        exports = _write_file(event, server)
        if exports is None:
            return {}
        if not _is_running(server):
            return {each["path"]: "the NFS server does not run; see its log" for each in exports}
        pending = state.read_dict(_pending_file(event))
        refused = server.update_exports(exports, {int(number): path for number, path in pending.items()})
        if pending:
            state.write(_pending_file(event), {key: path for key, path in pending.items() if path in refused})
        state.write(state_dir(event) / "exports.refused", refused)
        return refused


def _write_file(event: ScriptEvent, server: NfsServer) -> list[Export] | None:
    """Returns the exports, or None if the cluster has never had any."""
    if isinstance(server, Ganesha):
        ganesha_cache.record(server)
    try:
        exports = _read_table(event)
    except (ClientError, StoreError) as error:
        raise CheckError(f"cannot read the exports in the cluster's database: {error}") from None
    if exports is None:
        return None
    written_file = state_dir(event) / "exports.written"
    written = state.read(written_file) or []
    format_file = state_dir(event) / "exports.format"
    is_upgraded = state.read(format_file) != export_table.FORMAT
    if written != exports or is_upgraded:
        changed = {
            str(each["export_id"]): each["path"]
            for each in written + exports
            if is_upgraded or each not in written or each not in exports
        }
        state.write(_pending_file(event), state.read_dict(_pending_file(event)) | changed)
        state.write(written_file, exports)
        state.write(format_file, export_table.FORMAT)
    server.write_exports(exports)
    return exports


def _read_table(event: ScriptEvent) -> list[Export] | None:
    records = share_database.fetch(event, KEY, PORTS_KEY)
    return export_table.decode(records[KEY], records[PORTS_KEY])["exports"] if records[KEY] else None


def _pending_file(event: ScriptEvent) -> Path:
    """Has the paths, by id, of exports that are changed in the file but not yet in the running server."""
    return state_dir(event) / "exports.pending"


def _is_running(server: NfsServer) -> bool:
    return bool(addresses.listeners(server.profile().port))
