# SPDX-License-Identifier: GPL-3.0-or-later
"""Gives the only node's users and shares back to its own Samba, while no daemon runs.

It reads the cluster's database files, and changes none of them. So the desired state still says that Samba
is clustered. A marker file has the daemon correct that at its next start.

All functions raise CtdbpyError and OSError.
"""

from __future__ import annotations

import grp
from contextlib import suppress
from dataclasses import replace
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.config.paths import Paths
from ctdbpy.errors import CheckError, CtdbpyError, ServiceError, StoreError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.nas import store
from ctdbpy.nas.core.run import Run
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import SAMBA, WINBIND, Changes, SambaSetup, Service, Share
from ctdbpy.nas.hosts import account_files
from ctdbpy.nas.hosts.local import local_host
from ctdbpy.nas.kinds.account import logins
from ctdbpy.nas.kinds.account.kind import removed_users, write_accounts
from ctdbpy.nas.kinds.account.model import User
from ctdbpy.nas.kinds.share.registry import RegistryShares
from ctdbpy.runtime import configured
from ctdbpy.runtime.node import Node
from ctdbpy.servers.smb import conf_files, passwords, registry, setup, standalone, testparm
from ctdbpy.servers.smb.installation import main_file
from ctdbpy.servers.smb.section_files import SectionFiles
from ctdbpy.servers.smb.share_lookup import ShareLookup
from ctdbpy.servers.smb.smb_conf import SambaConfiguration, clustering_option
from ctdbpy.servers.smb.standalone import DatabaseReader
from ctdbpy.servers.storage import share_database

_MARKER_TEXT: Final = (
    b"'ctdbctl serve --undo' has given Samba its databases back. ctdbpyd removes this file.\n"
)


def read_document(node: Node, read: DatabaseReader) -> Document:
    """The desired state. If its database is lost or damaged, what this node has applied last."""
    try:
        records = read(share_database.DATABASE)
        document = store.decode(lambda key: records.get(key, b"")).prepared()
    except (CheckError, StoreError):
        document = Document()
    return document if document.entries else store.last_applied(node)


def restore_samba(
    node: Node, paths: Paths, read: DatabaseReader, configuration: SambaConfiguration
) -> list[str]:
    """Make Samba stand-alone, with all committed changes, also those that the node has not applied yet.

    Samba's daemons have to be stopped. Until smb.conf has changed, a failure is an error, and the node can
    start again. A later one is returned as a warning.
    """
    document = read_document(node, read)
    standalone.export_databases(node, read, configuration)
    with local_host(node) as host:
        _delete_passwords(Run(host, document))
        _switch_logins(document)
        warnings = _apply_shares(document, configuration, is_registry_lost=not read(standalone.REGISTRY))
        write_marker(paths)
        setup.make_standalone()
        try:
            # Not earlier: a node that starts again needs an account to delete its password, and may need a
            # section of smb.conf.
            write_accounts(Run(host, document))
            host.samba.retire_sections(_being_adopted(document))
        except (CtdbpyError, OSError) as error:
            warnings.append(f"the last change is not complete: {error}")
    return warnings


def leave_placeholders() -> list[str]:
    """Have a stand-alone smbd find the adopted shares as it did in its files. Returns warnings."""
    try:
        files = SectionFiles(main_file())
        lookup = ShareLookup(setup.read_configuration(), files)
        names = lookup.placeholders(is_last_chance=True)
        conf_files.set_placeholders(files.main, names)
        warnings = list(lookup.repairs(names))
        for name, reason in lookup.lasting_differences():
            warnings.append(str(codes.SHARE_CHANGED_BY_ADOPTION(share=name, reason=reason)))
    except (CtdbpyError, OSError) as error:
        return [f"cannot check the adopted shares: {error}"]
    return warnings


def write_marker(paths: Paths) -> None:
    """Record that the host's databases are the newer ones, as long as smb.conf is not clustered."""
    paths.undo_marker.parent.mkdir(mode=0o755, exist_ok=True)
    replace_file(paths.undo_marker, _MARKER_TEXT, 0o644)


def update_document(node: Node) -> None:
    """With a running daemon: if Samba was given back, record that, and remove the marker."""
    marker = configured.paths(node).undo_marker
    if not marker.exists():
        return
    # smb.conf is clustered if the way back was interrupted, or if an older release has run `serve` since.
    if store.read(node).find(SambaSetup()) and not setup.has_clustering_block():
        with store.transaction(node) as document:
            _turn_samba_off(node, document)
            _keep_removals(document)
            _keep_enabled(document)
    marker.unlink(missing_ok=True)


def _turn_samba_off(node: Node, document: Document) -> None:
    """Make the document say what `serve --undo` has done. A later `serve` then imports the databases."""
    found = document.find(SambaSetup())
    if found and found.is_on:
        standalone.mark_imported(node)
        services = {Service(script).key: None for script in (SAMBA, WINBIND)}
        document.adopt({found.key: replace(found, is_on=False, imports=True), **services})


def _keep_removals(document: Document) -> None:
    """Do not bring back the accounts and memberships that the administrator has removed meanwhile."""
    tables = account_files.read()
    members = {each.gr_name: each.gr_mem for each in grp.getgrall()}
    for user in document.values(User):
        groups = [name for name in user.groups if user.name in members.get(name, ())]
        if not tables.has(user):
            del document.entries[user.key]
        elif groups != user.groups:
            document.amend({user.key: replace(user, groups=groups)})


def _keep_enabled(document: Document) -> None:
    """Do not disable the users again whom the administrator has enabled meanwhile."""
    with suppress(ServiceError):  # A broken smb.conf must not keep the daemon from starting.
        for user in _to_switch(document):
            document.amend({user.key: replace(user, disabled=None)})


def _switch_logins(document: Document) -> None:
    """Finish disabling and enabling users in the host's own passdb.tdb."""
    for user in _to_switch(document):
        passwords.set_enabled(user.name, is_enabled=not user.disabled, is_clustered=False)


def _to_switch(document: Document) -> list[User]:
    if all(user.disabled is None for user in document.values(User)):
        return []
    return logins.to_switch(document, passwords.users(is_clustered=False))


def _delete_passwords(run: Run) -> None:
    """Finish the removals of users in the host's own passdb.tdb."""
    for user in removed_users(run):
        if user.identity in passwords.users(is_clustered=False):
            passwords.delete(user.name, is_clustered=False)


def _apply_shares(
    document: Document, configuration: SambaConfiguration, *, is_registry_lost: bool
) -> list[str]:
    """Write the changes that are under way to the host's registry. Returns warnings.

    If Samba rejects the result, those shares get their last good values. If it still does, they are left out.
    """
    with suppress(ServiceError):  # smb.conf may include the registry, which is another one now.
        configuration = setup.read_standalone_configuration()
    changing = document.under_way(Share)
    due = document.keys(Share) if is_registry_lost else changing
    wanted = {key: document.value(key) for key in due}
    good = {key: document.decode(key, entry.good) for key, entry in changing.items() if entry.is_proposed}

    warnings = []
    reason = _try_shares(document, wanted, configuration)
    for fallback in (good, dict.fromkeys(changing)):
        if reason and fallback:
            for share in filter(None, map(document.value, fallback)):
                outcome = "keeps its earlier settings" if fallback[share.key] else "is left out"
                warnings.append(f"{share} {outcome}: {reason}")
            reason = _try_shares(document, fallback, configuration)
    if reason:
        warnings.append(reason)
    return warnings


def _try_shares(document: Document, shares: Changes, configuration: SambaConfiguration) -> str:
    """Write these values to the host's registry. Returns why Samba rejects them, or ""."""
    # As final entries, shares that were closed for a change of their file ids open again.
    document.adopt(shares)
    sections = registry.read(is_clustered=False)
    plan = RegistryShares(document, sections, configuration.sections["global"]).plan(is_leader=True)
    for name in plan.deletions:
        registry.delete_section(name, is_clustered=False)
    try:
        registry.update_sections(plan.updates, is_clustered=False)
    except registry.Rejected as error:
        return str(error)
    return testparm.why_unloadable(clustering_option(is_clustered=False))


def _being_adopted(document: Document) -> set[str]:
    """The shares that are in the registry now, and may still have a section in smb.conf."""
    adopted = (each for each in document.values(Share) if each.replaces_section)
    return {each.identity for each in adopted if not document.entries[each.key].is_settled}
