# SPDX-License-Identifier: GPL-3.0-or-later
"""How a node's NFS server follows the exports that the reconciler has handed over.

The node writes them to a file that its server reads, updates the running server, and reads that back: after a
change, and at `startup` and `monitor`.
"""

from __future__ import annotations

import shutil
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.runtime import addresses, checks, script_setup, supervisor
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.facts.nfs_servers import NfsState
from ctdbpy.servers.nfs import kerberos, setup
from ctdbpy.servers.nfs.export_gate import file_server_of
from ctdbpy.servers.nfs.export_table import Export
from ctdbpy.servers.nfs.local_state import is_forwarding, state_dir
from ctdbpy.servers.nfs.locking import nlm_forwarding, waker
from ctdbpy.servers.nfs.servers import ganesha_acls, ganesha_cache, ganesha_waiters
from ctdbpy.servers.nfs.servers.base import NfsServer
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.servers.nfs.servers.kernel import KernelServer
from ctdbpy.servers.nfs.servers.selection import configured_server
from ctdbpy.servers.smb.domain_state import GROUPS_CHANGED_S
from ctdbpy.servers.storage import availability, mount_guard

SCRIPT: Final = "60.nfs"
#: Such a server may have clients with locks, or listen at ports that are not forwarded.
_NOT_NEW: Final = "the NFS server is not a newly installed one"

#: The exports that the reconciler has handed over, and those that the server's file has.
_WANTED: Final = StateFile("60.nfs/exports.wanted", list[Export])
_WRITTEN: Final = StateFile("60.nfs/exports.written", list[Export])
#: The paths, by id, of exports that are changed in the file but not yet in the running server.
_PENDING: Final = StateFile("60.nfs/exports.pending", dict[str, str])
#: By path: why the server refuses an export.
_REFUSED: Final = StateFile("60.nfs/exports.refused", dict[str, str])
#: When all exports were last read back, on the monotonic clock.
_READ_BACK_S: Final = StateFile("60.nfs/exports.read-back", float)
#: The times of change of /etc/passwd and /etc/group when the server last emptied its cache.
_ACCOUNTS_NS: Final = StateFile("60.nfs/accounts", list[int])


def inspect(node: Node, *, cached: bool = False) -> NfsState:
    """Describe this node's server. Changes nothing. cached: name the exports that its file has."""
    managed = None if cached else _WANTED.read(node)
    if managed is None:
        managed = _WRITTEN.read(node) or []
    server = configured_server(node)
    is_installed = bool(shutil.which("ganesha.nfsd" if isinstance(server, Ganesha) else "exportfs"))
    ganesha, is_new = server if isinstance(server, Ganesha) and is_installed else None, setup.is_new(server)
    is_ours = setup.is_ours_to_start(server)
    return NfsState(
        is_ganesha=isinstance(server, Ganesha),
        is_installed=is_installed,
        is_new=is_new,
        is_enabled=node.is_enabled(SCRIPT),
        is_running=is_installed and _is_running(server),
        has_warnings=is_installed and not is_new and bool(server.configuration_warnings()),
        has_glusterd=any(Path("/var/lib/glusterd/vols").glob("*")),
        fsals=sorted(ganesha.fsal_libraries) if ganesha else [],
        acl_faults=ganesha_acls.faults(ganesha) if ganesha else {},
        crashes_on_gluster=bool(ganesha and ganesha.crashes_on_gluster),
        mounts_by_pseudo=is_new or bool(ganesha and ganesha.configuration().is_on("mount_path_pseudo")),
        is_forwarding=is_forwarding(node),
        why_not_forward=nlm_forwarding.why_not_on_host() if is_ours else _NOT_NEW,
        versions=[3] if is_new and not ganesha else list(server.profile().versions if is_installed else ()),
        keeps_unknown_users=bool(ganesha and setup.keeps_unknown_users(ganesha, is_new=is_new)),
        manages_gids=server.manages_gids if isinstance(server, KernelServer) else None,
        can_nest=True,
        has_mount_paths=True,
        ceph_exports_max=ganesha.ceph_exports_max if ganesha else 0,
        refused=_REFUSED.read(node) or {},
        managed=managed,
        by_hand=server.exports_by_hand() if is_installed else [],
    )


def set_wanted(node: Node, exports: list[Export]) -> None:
    """Hand over the exports. A new daemon starts without them, so none that is out of date is applied."""
    _WANTED.write(node, exports)


def apply(node: Node) -> dict[str, str]:
    """Bring this node's server in line with them. Returns why it refuses exports, by path."""
    script_setup.mark_set_up(node, SCRIPT)
    server = configured_server(node)
    if mount_guard.is_stopped(node, "nfs"):
        # It may have been stopped because it had nothing to serve.
        write_file(node, server)
        with suppress(ServiceError):
            mount_guard.enforce_mounts(node, file_server_of(server))
    if isinstance(server, Ganesha):
        service = supervisor.SupervisedService(SCRIPT, server.daemon, server.start_nfs, server.check_ready)
        # It may have been started a moment ago. `_apply` reports a server that does not answer.
        with suppress(ServiceError):
            supervisor.wait_ready(node, service)
    refused = _apply(node, server)
    kerberos.follow(node)
    if error := kerberos.update(node):
        return {
            each["path"]: error for each in _WANTED.read(node) or () if kerberos.is_used_by(each)
        } | refused
    kerberos.start_helper(server)
    return refused


def follow_accounts(node: Node) -> None:
    """After a change of the node's or the domain's users or groups, have the server look them up again."""
    changed_ns = [Path("/etc", name).stat().st_ctime_ns for name in ("passwd", "group")]
    if in_domain_s := GROUPS_CHANGED_S.read(node):
        changed_ns.append(round(in_domain_s * 1e9))
    if _ACCOUNTS_NS.read(node) != changed_ns and (in_domain_s or _WANTED.read(node)):
        if _is_running(server := configured_server(node)):
            server.forget_groups()
        _ACCOUNTS_NS.write(node, changed_ns)


def with_quotas(node: Node, *, without_mounted: bool) -> list[str]:
    """The directories with a quota. without_mounted: only those that the server reaches by an FSAL."""
    limited = (each for each in _WANTED.read(node) or () if each.get("quota"))
    return [each["path"] for each in limited if each.get("fsal") or not without_mounted]


def directories_by_id(node: Node) -> dict[int | None, str]:
    """The node's own directories for the exports that its server reaches without a mount."""
    return {each["export_id"]: each["path"] for each in _WRITTEN.read(node) or () if each.get("fsal")}


def directory_at(node: Node, mount_path: str) -> str:
    """The directory of the export that clients mount by this path."""
    for export in _WRITTEN.read(node) or ():
        if export.get("mount_path") == mount_path:
            return export["path"]
    return mount_path


def is_applying(node: Node) -> bool:
    """Whether another process updates the server. That can take longer than a health check may wait."""
    return checks.is_locked(_lock_file(node))


def write_file(node: Node, server: NfsServer) -> None:
    """Update the server's file. If that fails, it keeps the old one, and the status has a warning."""
    with checks.tolerate_check_errors(node), checks.locked(_lock_file(node)):
        _write_file(node, server)
        if isinstance(server, Ganesha):
            ganesha_waiters.configure(server)


def withdraw(node: Node, server: NfsServer) -> None:
    """Take the managed exports out of the file of a server that is stopped. Raises OSError."""
    if _WRITTEN.read(node):
        set_wanted(node, [])
        write_file(node, server)


def monitor(node: Node, server: NfsServer) -> None:
    """Apply the exports, and report dangerous settings. Raises ServiceError if a peer serves more exports."""
    is_first = not _REFUSED.exists(node)
    # The first check decides whether the node gets addresses, so it waits for the other process.
    if is_applying(node) and not is_first:
        _compare_with_peers(node, _REFUSED.read(node) or {})
        return
    refused: dict[str, str] = {}
    try:
        refused = _apply(node, server)
        for path, reason in refused.items():
            node.conditions.append(codes.EXPORT_REFUSED(path=path, error=reason))
        follow_accounts(node)
        if isinstance(server, Ganesha):
            node.conditions.extend(ganesha_cache.conditions(server))
            node.conditions.extend(ganesha_waiters.conditions(server) + waker.conditions(node))
            exports = _WRITTEN.read(node) or []
            node.conditions.extend(ganesha_acls.check(server, exports))
    except (CtdbpyError, OSError) as error:
        node.conditions.append(codes.EXPORTS_NOT_APPLIED(error=error))
        if is_first and not refused:
            return
    # A server that has served and now restarts is a matter for the checks of its RPC services.
    _compare_with_peers(node, refused if is_first else _REFUSED.read(node) or {})


def _compare_with_peers(node: Node, refused: dict[str, str]) -> None:
    paths = [each["path"] for each in _WANTED.read(node) or ()]
    reasons = {
        path: codes.EXPORT_REFUSED(path=path, error=refused[path]) for path in paths if path in refused
    }
    availability.check_refused(node, availability.EXPORTS, paths, reasons)


def _apply(node: Node, server: NfsServer) -> dict[str, str]:
    with checks.locked(_lock_file(node)):
        exports = _write_file(node, server)
        if exports is None:
            return {}
        unmounted = server.unmounted_exports()
        closed = {str(each["export_id"]) for each in exports if each["path"] in unmounted}
        exports = [each for each in exports if each["path"] not in unmounted]
        if not _is_running(server):
            return {each["path"]: "the NFS server does not run; see its log" for each in exports}
        stored = _PENDING.read(node) or {}
        postponed = {number: path for number, path in stored.items() if number in closed}
        pending = {int(number): path for number, path in stored.items() if number not in closed}
        paths = {each["export_id"]: each["path"] for each in exports}
        unchanged = [each for each in exports if each["export_id"] not in pending]
        for number, how in _read_back_unchanged(server, unchanged).items():
            node.warnings.append(f"the export {paths[number]!r} is applied again: {how}")
            pending[number] = paths[number]
        refused = server.update_exports(exports, pending)
        changed = [each for each in exports if each["export_id"] in pending and each["path"] not in refused]
        refused |= {paths[number]: how for number, how in server.read_back(changed).items()}
        if pending:
            failed = {str(key): path for key, path in pending.items() if path in refused}
            _PENDING.write(node, postponed | failed)
        _REFUSED.write(node, refused)
        return refused


def _read_back_unchanged(server: NfsServer, exports: list[Export]) -> dict[int, str]:
    """Read all these exports back, unless the server needs a longer pause after the last time."""
    if pause_s := server.read_back_pause_s(exports):
        last_s = _READ_BACK_S.read(server.node)
        if last_s is not None and 0 <= time.monotonic() - last_s < pause_s:
            return {}
        _READ_BACK_S.write(server.node, time.monotonic())
    return server.read_back(exports)


def _write_file(node: Node, server: NfsServer) -> list[Export] | None:
    """Returns the exports, or None if none were handed over."""
    if isinstance(server, Ganesha):
        ganesha_cache.record(server)
    if (exports := _WANTED.read(node)) is None:
        return None
    written = _WRITTEN.read(node) or []
    # After an upgrade, or an edit by hand, the server may have loaded another text for any export.
    is_edited = not server.has_written(written)
    if written != exports or is_edited:
        changed = {
            str(each["export_id"]): each["path"]
            for each in written + exports
            if is_edited or each not in written or each not in exports
        }
        _PENDING.write(node, (_PENDING.read(node) or {}) | changed)
        _WRITTEN.write(node, exports)
    kerberos.configure(server, exports)
    server.write_exports(exports)
    return exports


def _is_running(server: NfsServer) -> bool:
    return bool(addresses.listeners(server.profile().port))


def _lock_file(node: Node) -> Path:
    return state_dir(node) / "exports.lock"
