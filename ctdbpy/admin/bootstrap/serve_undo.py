# SPDX-License-Identifier: GPL-3.0-or-later
"""Takes `ctdbctl serve` back: Samba serves the present users and shares by itself.

This asks nothing of the daemon, the event scripts or the shares' disks, because any of them may be the reason
to go back. Each step is idempotent, so a second run finishes a first one. Functions raise CtdbpyError.

The packages run this module as a program before they are removed.
"""

from __future__ import annotations

import os
import shutil
import sys
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.admin.bootstrap import host_steps, single_node, stored_node
from ctdbpy.admin.bootstrap.stored_node import NotSingle, StoredNode
from ctdbpy.admin.commands.answers import Done
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError, ConfigError, CtdbpyError
from ctdbpy.host.process.file_users import end_users
from ctdbpy.nas import entries
from ctdbpy.nas.adoption import give_back
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import SambaSetup
from ctdbpy.nas.hosts import continuous, samba_daemons
from ctdbpy.nas.reconciling import triggers as reconciler
from ctdbpy.runtime import event_scripts
from ctdbpy.runtime.node import Node
from ctdbpy.servers.api import api_server
from ctdbpy.servers.smb import dcerpcd, setup, smbd, standalone
from ctdbpy.servers.smb.smb_conf import SambaConfiguration

#: Without its daemon, a reconciler that does not hang ends within this time.
_RECONCILER_GRACE_S: Final = 5.0


@dataclass(slots=True)
class Undo:
    """What has passed the checks.

    configuration: Samba's, without clustering. restores: the cluster's databases replace those of the host.
    risks: how users or shares may be lost. Only an administrator can accept that, not a package's script.
    """

    node: StoredNode
    configuration: SambaConfiguration
    restores: bool
    risks: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def check(paths: Paths) -> Undo | None:
    """Plan the way back, and change nothing. Returns None if this host is no node."""
    if not (paths.cluster.exists() or os.path.exists(paths.nodes) or setup.has_clustering_block()):
        return None
    stored = stored_node.require_single(paths)
    node = single_node.samba_node()
    undo = Undo(stored, setup.read_standalone_configuration(), restores=setup.has_clustering_block())
    document = give_back.read_document(node, stored.read_database)
    has_served = document.is_on(SambaSetup()) and document.entries[SambaSetup().key].is_settled
    if not (undo.restores or paths.undo_marker.exists()):
        undo.restores = has_served or _was_left_empty(document, undo.configuration)
        if undo.restores:
            undo.risks.append(
                "smb.conf is not clustered any more, but Samba never got ctdbctl's users and shares; they "
                f"replace those that it has now, unless you first create the file '{paths.undo_marker}'"
            )
    if undo.restores and has_served:
        for name in standalone.expected_databases(undo.configuration):
            if not (file := stored.database_file(name)).exists():
                undo.risks.append(f"'{file}' is missing, so Samba gets its old {name} back")
    if node.is_enabled(entries.NFS) or node.is_enabled(entries.ISCSI):
        undo.warnings.append("all NFS exports and LUNs end, and systemd does not start their servers")
    return undo


def run(paths: Paths, undo: Undo) -> Done:
    """Stop the daemon, and start Samba. If Samba cannot get its databases, the daemon goes on."""
    node = single_node.samba_node()
    warnings = [*undo.risks, *undo.warnings]
    scripts = samba_daemons.enabled_scripts(node)
    try:
        with ExitStack() as rollback:
            if paths.pidfile.exists():
                rollback.callback(host_steps.start_daemon, node)
            _stop_all(paths, node)
            if undo.restores:
                warnings += give_back.restore_samba(node, paths, undo.node.read_database, undo.configuration)
            rollback.pop_all()
        try:
            _leave_host(paths, node)
            warnings += give_back.leave_placeholders()
        finally:
            warnings += samba_daemons.start(node, scripts)
            warnings += _end_web_ui(node)
    except OSError as error:
        raise ClientError(f"cannot go back: {error}; after the repair, repeat this command") from None
    whose = "the same" if undo.restores else "its own"
    return Done(
        f"ctdbpyd is stopped, and Samba serves {whose} users and shares by itself",
        warning="; ".join(warnings) or None,
    )


def before_removal(paths: Paths) -> str:
    """Go back if this is a single server whose Samba needs ctdbpy. Returns what to tell its administrator."""
    is_undone = paths.undo_marker.exists() and not event_scripts.is_enabled(entries.SAMBA)
    is_served = paths.local_folders.exists() and not is_undone
    if not shutil.which("smbd"):
        hint = "Samba is not installed; to get its users back, install both, and run 'ctdbctl serve --undo'"
        return hint if is_served else ""
    if not (is_served or setup.has_clustering_block()):
        return ""
    with single_node.locked(paths):
        try:
            undo = check(paths)
        except NotSingle:
            return ""
        except ConfigError:
            if is_served:
                raise
            return ""  # This was a node of a cluster that has been taken apart.
        if undo is None:
            return ""
        if undo.risks:
            raise ClientError(f"cannot go back unasked, run 'ctdbctl serve --undo' first: {undo.risks[0]}")
        result = run(paths, undo)
    return f"{result.done}; {result.warning}" if result.warning else result.done


def _was_left_empty(document: Document, configuration: SambaConfiguration) -> bool:
    """`share undo-setup`, and the `serve --undo` of 0.4, give nothing to a Samba that had nothing before."""
    found = document.find(SambaSetup())
    return found is not None and not (found.is_on or found.imports or setup.own_state(configuration))


def _stop_all(paths: Paths, node: Node) -> None:
    """End each process that could still change the databases or smb.conf."""
    host_steps.end_daemon(paths)
    end_users(reconciler.lock_file(node), grace_s=_RECONCILER_GRACE_S)
    samba_daemons.stop(node)


def _leave_host(paths: Paths, node: Node) -> None:
    """Have the next boot start Samba, and not the daemon."""
    give_back.write_marker(paths)
    if node.is_enabled(dcerpcd.SCRIPT):
        continuous.start_rpc_on_demand()
    samba_daemons.return_to_systemd(node)
    smbd.forget_storage(node)
    host_steps.disable_at_boot()


def _end_web_ui(node: Node) -> list[str]:
    """Returns warnings: a failure must not keep Samba from serving."""
    try:
        api_server.retire(node)
    except CtdbpyError as error:
        return [f"the web UI may still listen: {error}"]
    return []


def main() -> int:
    try:
        if note := before_removal(Paths.from_environment(os.environ)):
            sys.stderr.write(f"ctdbpy: {note}\n")
    except CtdbpyError as error:
        sys.stderr.write(f"ctdbpy: {error}\nctdbpy: the package stays, because Samba still needs it\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
