# SPDX-License-Identifier: GPL-3.0-or-later
"""Exports: what they need, and how this node's NFS server gets them. 60.nfs reads them from a file."""

from __future__ import annotations

from contextlib import suppress

from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.services.nas import entries, shares, store
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import NFS, Export
from ctdbpy.services.nas.needs import Needs
from ctdbpy.services.nas.run import Run
from ctdbpy.services.nfs import export_table, managed_exports
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent


def needs(export: Export) -> Needs:
    return Needs(directories=[export.path])


def render(export: Export) -> export_table.Export:
    """What 60.nfs needs to know of an export."""
    row = export_table.Export(
        path=export.path,
        export_id=export.id,
        clients=export.clients,
        read_only=export.read_only,
        root_squash=export.root_squash,
    )
    if export.fsal:
        row["fsal"] = export.fsal
    if export.privileged_port is not None:
        row["privileged_port"] = export.privileged_port
    if export.adopted:
        row["options"] = export.options or {}
    if export.sec:
        row["sec"] = export.sec
    if export.versions:
        row["versions"] = export.versions
    if export.manage_gids is not None:
        row["manage_gids"] = export.manage_gids
    if export.quota:
        row["quota"] = export.quota
    if export.snapshots:
        row["snapshots"] = export.snapshots
    return row


def from_row(row: export_table.Export) -> Export:
    """The opposite of `render`."""
    fields: entries.Fields = dict(row)
    return Export(id=fields.pop("export_id"), adopted="options" in row, **fields)


def write_file(run: Run) -> None:
    """Hand the exports to 60.nfs, which may be about to start its server."""
    hand_over(run.event, run.document)


def load(run: Run) -> None:
    """Update the running server, and read it back. Its script does the same at each health check."""
    due, gone = run.due(Export), run.gone(Export)
    refused = {}
    if run.event.is_enabled(NFS) and run.has_started:
        with suppress(ServiceError):  # The health check retries, and reports it.
            managed_exports.follow_accounts(run.event)
        refused = managed_exports.apply(run.event) if due or gone else {}
    for export in (each for each in (*due, *gone) if each.path not in refused):
        with run.refusing(export):
            if (quota := shares.changed_quota(run, export)) is not None:
                shares.store_mounted_quota(run, export.path, quota)
    for export in (each for each in (*due, *gone) if entries.key_of(each) not in run.refused):
        if export.path not in refused:
            run.record(export)
        elif export in due:
            run.refused[entries.key_of(export)] = refused[export.path]
        else:
            raise CheckError(f"cannot remove {export}: {refused[export.path]}")


@action("exports.apply", script=NFS, needs_trust=False)
def apply(event: ScriptEvent) -> dict[str, str]:
    """For the commands of release 0.2. Returns why the server refuses exports, by path."""
    hand_over(event, store.read(event).prepared())
    return managed_exports.apply(event)


def hand_over(event: ScriptEvent, document: Document) -> None:
    """The server's files stay untouched in a cluster that has never had an export."""
    if document.next_export_id > export_table.IDS.start or document.keys(Export):
        managed_exports.set_wanted(
            event, [render(each) for each in sorted(document.values(Export), key=lambda e: e.id)]
        )
