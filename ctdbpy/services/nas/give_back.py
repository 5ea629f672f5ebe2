# SPDX-License-Identifier: GPL-3.0-or-later
"""Gives the only node's users and shares back to its own Samba, while no daemon runs.

It reads the cluster's database files, and changes none of them. So the desired state still says that Samba
is clustered. A marker file has the daemon correct that at its next start.

All functions raise CtdbpyError and OSError.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ctdbpy.errors import CheckError, CtdbpyError, StoreError
from ctdbpy.services.accounts import passwords
from ctdbpy.services.accounts.model import User
from ctdbpy.services.nas import accounts, entries, store
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import SAMBA, WINBIND, SambaSetup, Service, Share
from ctdbpy.services.nas.registry_shares import RegistryShares
from ctdbpy.services.nas.run import Run
from ctdbpy.services.runtime import configured
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import registry, setup, standalone
from ctdbpy.services.smb.section_files import SectionFiles
from ctdbpy.services.smb.smb_conf import SambaConfiguration, main_file
from ctdbpy.services.smb.standalone import DatabaseReader
from ctdbpy.services.storage import share_database

MARKER_TEXT: Final = (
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


def restore_samba(event: ScriptEvent, read: DatabaseReader, configuration: SambaConfiguration) -> None:
    """Make Samba stand-alone, with all committed changes, also those that the node has not applied yet.

    Samba's daemons have to be stopped. smb.conf changes last: until then the node can start again.
    """
    document = read_document(event, read)
    standalone.export_databases(event, read, configuration)
    _delete_passwords(Run(event, document))
    if not read(standalone.REGISTRY):
        document.adopt({entries.key_of(each): each for each in document.values(Share)})
    _apply_shares(document)
    setup.make_standalone()
    # Only now, because the cluster's registry may lack a share whose adoption was interrupted.
    SectionFiles(main_file()).comment_out(_being_adopted(document))


def restore_accounts(event: ScriptEvent, read: DatabaseReader) -> list[str]:
    """Apply the committed changes of users and groups to the host. Returns a failure as a warning.

    This comes after the marker. Until then `restore_samba` may run again, and Samba deletes a password only
    while the host has its account.
    """
    try:
        accounts.follow(Run(event, read_document(event, read)), has_daemon=False)
    except (CtdbpyError, OSError) as error:
        return [f"the last change of users and groups is not applied: {error}"]
    return []


def update_document(event: ScriptEvent) -> None:
    """With a running daemon: if Samba was given back, record that, and remove the marker."""
    marker = configured.paths(event).undo_marker
    if not marker.exists():
        return
    # An older release ignores the marker, and may have taken Samba over again.
    if store.read(event).is_on(SambaSetup()) and not setup.has_clustering_block():
        standalone.mark_imported(event)
        with store.transaction(event) as document:
            turned_off = replace(document.find(SambaSetup()) or SambaSetup(), is_on=False, imports=True)
            services = {entries.key_of(Service(script)): None for script in (SAMBA, WINBIND)}
            document.adopt({entries.key_of(turned_off): turned_off, **services})
    marker.unlink(missing_ok=True)


def _delete_passwords(run: Run) -> None:
    for user in run.gone(User):
        if not accounts.is_rolled_back(run, user) and user.identity in passwords.users(is_clustered=False):
            passwords.delete(user.name, is_clustered=False)


def _apply_shares(document: Document) -> None:
    defaults = setup.read_standalone_configuration().sections["global"]
    plan = RegistryShares(document, registry.read(is_clustered=False), defaults).plan(is_leader=True)
    for name in plan.deletions:
        registry.delete_section(name, is_clustered=False)
    registry.update_sections(plan.updates, is_clustered=False)


def _being_adopted(document: Document) -> set[str]:
    adopted = (each for each in document.values(Share) if each.replaces_section)
    return {each.identity for each in adopted if not document.entries[entries.key_of(each)].is_settled}
