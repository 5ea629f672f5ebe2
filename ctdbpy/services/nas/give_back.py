# SPDX-License-Identifier: GPL-3.0-or-later
"""Gives the only node's users and shares back to its own Samba, while no daemon runs.

It reads the cluster's database files, and changes none of them. So the desired state still says that Samba
is clustered. A marker file has the daemon correct that at its next start.

All functions raise CtdbpyError and OSError.
"""

from __future__ import annotations

import grp
from dataclasses import replace
from typing import Final

from ctdbpy.config.paths import Paths
from ctdbpy.errors import CheckError, CtdbpyError, StoreError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.services.accounts import host, passwords
from ctdbpy.services.accounts.model import User
from ctdbpy.services.nas import accounts, entries, store
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import SAMBA, WINBIND, SambaSetup, Service, Share
from ctdbpy.services.nas.registry_shares import RegistryShares
from ctdbpy.services.nas.run import Run
from ctdbpy.services.runtime import configured
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import registry, setup, standalone
from ctdbpy.services.smb.conf_files import SectionFiles
from ctdbpy.services.smb.installation import main_file
from ctdbpy.services.smb.smb_conf import SambaConfiguration
from ctdbpy.services.smb.standalone import DatabaseReader
from ctdbpy.services.storage import share_database

_MARKER_TEXT: Final = (
    b"'ctdbctl serve --undo' has given Samba its databases back. ctdbpyd removes this file.\n"
)


def read_document(event: ScriptEvent, read: DatabaseReader) -> Document:
    """The desired state. If its database is lost or damaged, what this node has applied last."""
    try:
        records = read(share_database.DATABASE)
        document = store.decode(lambda key: records.get(key, b"")).prepared()
    except (CheckError, StoreError):
        document = Document()
    return document if document.entries else store.last_applied(event)


def restore_samba(
    event: ScriptEvent, paths: Paths, read: DatabaseReader, configuration: SambaConfiguration
) -> list[str]:
    """Make Samba stand-alone, with all committed changes, also those that the node has not applied yet.

    Samba's daemons have to be stopped. Until smb.conf has changed, a failure is an error, and the node can
    start again. A later one is returned as a warning.
    """
    document = read_document(event, read)
    standalone.export_databases(event, read, configuration)
    _delete_passwords(Run(event, document))
    _apply_shares(document, is_registry_lost=not read(standalone.REGISTRY))
    write_marker(paths)
    setup.make_standalone()
    try:
        # Not earlier: a node that starts again needs an account to delete its password, and may need a
        # section of smb.conf.
        accounts.follow(Run(event, document), has_daemon=False)
        SectionFiles(main_file()).comment_out(_being_adopted(document))
    except (CtdbpyError, OSError) as error:
        return [f"the last change is not complete: {error}"]
    return []


def write_marker(paths: Paths) -> None:
    """Record that the host's databases are the newer ones, as long as smb.conf is not clustered."""
    paths.undo_marker.parent.mkdir(mode=0o755, exist_ok=True)
    replace_file(paths.undo_marker, _MARKER_TEXT, 0o644)


def update_document(event: ScriptEvent) -> None:
    """With a running daemon: if Samba was given back, record that, and remove the marker."""
    marker = configured.paths(event).undo_marker
    if not marker.exists():
        return
    # smb.conf is clustered if the way back was interrupted, or if an older release has run `serve` since.
    if store.read(event).find(SambaSetup()) and not setup.has_clustering_block():
        with store.transaction(event) as document:
            _turn_samba_off(event, document)
            _keep_removals(document)
    marker.unlink(missing_ok=True)


def _turn_samba_off(event: ScriptEvent, document: Document) -> None:
    found = document.find(SambaSetup())
    if found and found.is_on:
        standalone.mark_imported(event)
        services = {entries.key_of(Service(script)): None for script in (SAMBA, WINBIND)}
        document.adopt({entries.key_of(found): replace(found, is_on=False, imports=True), **services})


def _keep_removals(document: Document) -> None:
    """Do not bring back the accounts and memberships that the administrator has removed meanwhile."""
    tables = host.read()
    members = {each.gr_name: each.gr_mem for each in grp.getgrall()}
    for user in document.values(User):
        groups = [name for name in user.groups if user.name in members.get(name, ())]
        if not tables.has(user):
            del document.entries[entries.key_of(user)]
        elif groups != user.groups:
            document.amend({entries.key_of(user): replace(user, groups=groups)})


def _delete_passwords(run: Run) -> None:
    for user in run.gone(User):
        if not accounts.is_rolled_back(run, user) and user.identity in passwords.users(is_clustered=False):
            passwords.delete(user.name, is_clustered=False)


def _apply_shares(document: Document, *, is_registry_lost: bool) -> None:
    # As final entries, shares that were closed for a change of their file ids open again.
    due = [key for key in document.keys(Share) if is_registry_lost or not document.entries[key].is_settled]
    document.adopt({key: document.value(key) for key in due})
    defaults = setup.read_standalone_configuration().sections["global"]
    plan = RegistryShares(document, registry.read(is_clustered=False), defaults).plan(is_leader=True)
    for name in plan.deletions:
        registry.delete_section(name, is_clustered=False)
    registry.update_sections(plan.updates, is_clustered=False)


def _being_adopted(document: Document) -> set[str]:
    adopted = (each for each in document.values(Share) if each.replaces_section)
    return {each.identity for each in adopted if not document.entries[entries.key_of(each)].is_settled}
