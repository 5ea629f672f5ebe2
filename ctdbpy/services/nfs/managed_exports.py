# SPDX-License-Identifier: GPL-3.0-or-later
"""Node actions for `ctdbctl export`, and how a node's NFS server follows the cluster's table of exports.

A change is one transaction. Each node then writes the table to a file that its server reads, and updates the
running server. `startup` and `monitor` do the same, so a node that has missed a change catches up.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, TypedDict

from ctdbpy.conditions import codes
from ctdbpy.errors import CheckError, ClientError, CtdbpyError, InvalidArgument, ServiceError, StoreError
from ctdbpy.services.nfs import export_table
from ctdbpy.services.nfs.export_table import IDS, KEY, Export, ExportTable
from ctdbpy.services.nfs.local_state import state_dir
from ctdbpy.services.nfs.servers.base import ConfiguredExport, NfsServer
from ctdbpy.services.nfs.servers.ganesha import Ganesha
from ctdbpy.services.nfs.servers.selection import configured_server
from ctdbpy.services.runtime import addresses, checks, script_setup, state, supervisor
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.storage import share_database, shared_directory

SCRIPT: Final = "60.nfs"


class NfsState(TypedDict):
    """A node's NFS server and its exports. refused: the last result of `apply`."""

    is_ganesha: bool
    is_installed: bool
    is_enabled: bool
    is_running: bool
    has_warnings: bool
    refused: dict[str, str]
    managed: list[Export]
    by_hand: list[ConfiguredExport]


@action("exports.inspect", script=SCRIPT, needs_trust=False)
def inspect(event: ScriptEvent, *, cached: bool = False) -> NfsState:
    """Describe this node's server. Changes nothing. cached: do not read the database."""
    if cached:
        managed = state.read(state_dir(event) / "exports.written") or []
    else:
        managed = export_table.decode(share_database.fetch(event, KEY))["exports"]
    server = configured_server(event)
    is_installed = bool(shutil.which("ganesha.nfsd" if isinstance(server, Ganesha) else "exportfs"))
    return NfsState(
        is_ganesha=isinstance(server, Ganesha),
        is_installed=is_installed,
        is_enabled=event.is_enabled(SCRIPT),
        is_running=is_installed and _is_running(server),
        has_warnings=is_installed and bool(server.configuration_warnings()),
        refused=state.read_dict(state_dir(event) / "exports.refused"),
        managed=managed,
        by_hand=server.exports_by_hand() if is_installed else [],
    )


@action("exports.add", script=SCRIPT)
def add(
    event: ScriptEvent,
    *,
    path: str,
    clients: list[str],
    read_only: bool,
    root_squash: bool,
    used_ids: list[int],
) -> None:
    """Add an export to the table. used_ids: those of exports that were made by hand, on any node."""
    shared_directory.nearest_existing(path)
    with _edit(event) as table:
        check_no_overlap(path, [each["path"] for each in table["exports"]])
        number = next((each for each in range(table["next_id"], IDS.stop) if each not in used_ids), None)
        if number is None:
            raise ServiceError(f"cannot export {path!r}: all export ids have been used")
        table["next_id"] = number + 1
        table["exports"].append(
            Export(path=path, export_id=number, clients=clients, read_only=read_only, root_squash=root_squash)
        )


@action("exports.set", script=SCRIPT)
def set_(
    event: ScriptEvent, *, path: str, clients: list[str], read_only: bool | None, root_squash: bool | None
) -> None:
    """Change an export in the table. None, and no clients, leave a setting as it is."""
    with _edit(event) as table:
        export = _find(table, path)
        export["clients"] = clients or export["clients"]
        export["read_only"] = export["read_only"] if read_only is None else read_only
        export["root_squash"] = export["root_squash"] if root_squash is None else root_squash


@action("exports.remove", script=SCRIPT)
def remove(event: ScriptEvent, *, path: str) -> None:
    """Remove an export from the table."""
    with _edit(event) as table:
        table["exports"].remove(_find(table, path))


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
    """Apply the table. A failure moves no address, because the other exports still work."""
    try:
        for path, reason in _apply(event, server).items():
            event.conditions.append(codes.EXPORT_REFUSED(path=path, error=reason))
    except (CtdbpyError, OSError) as error:
        event.conditions.append(codes.EXPORTS_NOT_APPLIED(error=error))


def check_no_overlap(path: str, exported: list[str]) -> None:
    """Raise InvalidArgument for nested exports: the clients of the outer one reach the inner one's files."""
    for other in exported:
        if shared_directory.overlaps(path, other):
            reason = "it is exported already" if other == path else f"it overlaps the export {other!r}"
            raise InvalidArgument(f"cannot export {path!r}: {reason}")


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
    try:
        record = share_database.fetch(event, KEY)
    except (ClientError, StoreError) as error:
        raise CheckError(f"cannot read the exports in the cluster's database: {error}") from None
    if not record:
        return None
    exports = export_table.decode(record)["exports"]
    written_file = state_dir(event) / "exports.written"
    written = state.read(written_file) or []
    if written != exports:
        changed = {
            str(each["export_id"]): each["path"]
            for each in written + exports
            if each not in written or each not in exports
        }
        state.write(_pending_file(event), state.read_dict(_pending_file(event)) | changed)
        state.write(written_file, exports)
    server.write_exports(exports)
    return exports


def _pending_file(event: ScriptEvent) -> Path:
    """Has the paths, by id, of exports that are changed in the file but not yet in the running server."""
    return state_dir(event) / "exports.pending"


def _is_running(server: NfsServer) -> bool:
    return bool(addresses.listeners(server.profile().port))


@contextmanager
def _edit(event: ScriptEvent) -> Iterator[ExportTable]:
    with share_database.transaction(event) as transaction:
        table = export_table.decode(transaction.fetch(KEY))
        yield table
        record = json.dumps(table).encode()
        export_table.decode(record)
        transaction.store(KEY, record)


def _find(table: ExportTable, path: str) -> Export:
    for export in table["exports"]:
        if export["path"] == path:
            return export
    raise ServiceError(f"cannot find the export {path!r}")
