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
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.host.process.file_users import end_users
from ctdbpy.services.accounts.model import User
from ctdbpy.services.nas import continuous, entries, give_back, samba_daemons
from ctdbpy.services.nas import node as reconciler
from ctdbpy.services.nas.entries import Export, SambaSetup, Target
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import dcerpcd, setup, smbd, standalone
from ctdbpy.services.smb.smb_conf import SambaConfiguration

#: Without its daemon, a reconciler that does not hang ends within this time.
_RECONCILER_GRACE_S: Final = 5.0


@dataclass(slots=True)
class Undo:
    """What has passed the checks.

    configuration: Samba's, without clustering. restores: the cluster's databases replace those of the host.
    lost: the databases that the cluster should have, but lacks.
    """

    node: StoredNode
    configuration: SambaConfiguration
    restores: bool
    lost: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def check(paths: Paths, *, only_if_clustered: bool = False) -> Undo | None:
    """Plan the way back, and change nothing. Returns None if `serve` has not changed this host.

    only_if_clustered: a Samba whose smb.conf was made stand-alone by hand keeps the databases that it uses.
    """
    if not (paths.cluster.exists() or os.path.exists(paths.nodes) or setup.has_clustering_block()):
        return None
    node = stored_node.require_single(paths)
    undo = Undo(node, setup.read_standalone_configuration(), restores=setup.has_clustering_block())
    document = give_back.read_document(single_node.samba_event(), node.read_database)
    was_clustered = document.is_on(SambaSetup()) and document.entries[entries.key_of(SambaSetup())].is_settled
    if was_clustered and not (undo.restores or only_if_clustered or paths.undo_marker.exists()):
        undo.restores = True
        undo.warnings.append(
            "smb.conf has lost ctdbctl's lines; ctdbctl's users and shares replace those that Samba has had "
            "since, whose files are kept with the ending .before-ctdbpy"
        )
    if undo.restores and was_clustered:
        expected = [standalone.REGISTRY]
        if document.values(User) and undo.configuration.value("global", "passdb backend") == "tdbsam":
            expected.append(standalone.PASSWORDS)
        undo.lost = [name for name in expected if not node.database_file(name).exists()]
    for name in undo.lost:
        undo.warnings.append(f"'{node.database_file(name)}' is missing, so Samba gets its old {name} back")
    if document.keys(Export) or document.keys(Target):
        undo.warnings.append("ctdbctl's NFS exports and LUNs end, until you run 'ctdbctl serve' again")
    return undo


def run(paths: Paths, undo: Undo) -> Done:
    """Stop the daemon, and start Samba. If Samba cannot get its databases, the daemon goes on."""
    event = single_node.samba_event()
    try:
        with ExitStack() as rollback:
            if paths.pidfile.exists():
                rollback.callback(host_steps.start_daemon.function, event)
            _stop_all(paths, event)
            if undo.restores:
                give_back.restore_samba(event, undo.node.read_database, undo.configuration)
            rollback.pop_all()
        scripts = _leave_host(paths, event)
        warnings = give_back.restore_accounts(event, undo.node.read_database) if undo.restores else []
        warnings += samba_daemons.start(event, scripts)
    except OSError as error:
        raise ClientError(f"cannot go back: {error}; after the repair, repeat this command") from None
    return Done(
        "ctdbpyd is stopped, and Samba serves the same users and shares by itself",
        warning="; ".join([*undo.warnings, *warnings]) or None,
    )


def before_removal(paths: Paths) -> str:
    """Go back if this is a single server whose Samba needs ctdbpy. Returns what to tell its administrator."""
    is_served = paths.local_folders.exists() and not paths.undo_marker.exists()
    if not shutil.which("smbd"):
        hint = "Samba is not installed; to get its users back, install both, and run 'ctdbctl serve --undo'"
        return hint if is_served else ""
    if not (is_served or setup.has_clustering_block()):
        return ""
    with single_node.locked(paths):
        try:
            undo = check(paths, only_if_clustered=True)
        except NotSingle:
            return ""
        except ConfigError:
            if is_served:
                raise
            return ""  # This was a node of a cluster that has been taken apart.
        if undo is None:
            return ""
        if undo.lost:
            raise ClientError(f"cannot go back: {undo.lost[0]} is missing; see 'ctdbctl serve --undo'")
        result = run(paths, undo)
    return f"{result.done}; {result.warning}" if result.warning else result.done


def _stop_all(paths: Paths, event: ScriptEvent) -> None:
    """End each process that could still change the databases or smb.conf."""
    host_steps.end_daemon(paths)
    end_users(reconciler.lock_file(event), grace_s=_RECONCILER_GRACE_S)
    samba_daemons.stop(event)


def _leave_host(paths: Paths, event: ScriptEvent) -> set[str]:
    """Have the next boot start Samba, and not the daemon. Returns the scripts whose daemons have to run."""
    if event.is_enabled(dcerpcd.SCRIPT):
        continuous.start_rpc_on_demand()
    scripts = samba_daemons.return_to_systemd(event)
    if setup.is_in_domain(setup.read_configuration()):
        scripts.add(entries.WINBIND)
    smbd.forget_storage(event)
    host_steps.disable_at_boot()
    paths.undo_marker.parent.mkdir(mode=0o755, exist_ok=True)
    replace_file(paths.undo_marker, give_back.MARKER_TEXT, 0o644)
    return scripts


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
