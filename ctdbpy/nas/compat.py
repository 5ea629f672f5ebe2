# SPDX-License-Identifier: GPL-3.0-or-later
"""The forms in which older releases store the desired state. This module does no I/O.

All of them are read. Each commit also writes them as releases 0.4 and 0.5 do. These read the records back,
and do not rewrite a value before they give way to a still older release:

- In a stored value, the oldest fields say all that a release needs to serve it, and give no client more.
  What the administrator gave is kept beside these.
- Release 0.2 has no document, but two other records: the table of exports, and whether to set up Samba. If
  these differ from the document, the document takes that over. So a missing row would remove its export.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from functools import singledispatch
from typing import Final

from ctdbpy.nas.core.state import DesiredState, Entry
from ctdbpy.nas.core.value import NFS, SAMBA, Fields, Value
from ctdbpy.nas.kinds.export import release_0_4
from ctdbpy.nas.kinds.export.model import GLUSTER, Export
from ctdbpy.nas.kinds.samba_setup import SambaSetup
from ctdbpy.nas.kinds.service import Service
from ctdbpy.nas.kinds.share.handles import Continuous
from ctdbpy.nas.kinds.share.model import Share
from ctdbpy.servers.nfs import client_rules, export_table
from ctdbpy.servers.nfs.client_rules import Rule
from ctdbpy.servers.smb.smb_conf import SYNCED_WRITES

_SETUP_KEY: Final = b"samba-setup"
#: The records beside the document.
KEYS: Final = (_SETUP_KEY, export_table.KEY, export_table.PORTS_KEY)
#: Where a stored value keeps what the administrator gave. Each is read from a later release on, and overrides
#: those before it.
_KEPT_FIELDS: Final = ("given", "exact", "unreduced", "own")


# -- fields --------------------------------------------------------------------------------------


def present_fields(stored: Fields) -> Fields:
    """A stored value, with what the administrator gave in place of `older_fields`."""
    present = dict(stored)
    for name in _KEPT_FIELDS:
        present |= stored.get(name, {})
    return present


@singledispatch
def older_fields(_value: Value) -> Fields:
    """The fields to store in place of a value's own, and those that keep its own."""
    return {}


@older_fields.register
def _older_share(share: Share) -> Fields:
    """An older release knows neither readers and writers nor purposes, so it gets their effect."""
    whole = {"path": share.samba_path, "allow": share.valid_users, "modules": share.all_modules}
    stored: Fields = {}
    for name, item in whole.items():
        if item != getattr(share, name):
            stored[name] = item
            stored.setdefault("given", {})[name] = getattr(share, name)
    if share.write_through and share.options is not None:
        # A release without that field goes on syncing, and does not report the parameters as drift.
        stored["options"] = SYNCED_WRITES | share.options
        stored["own"] = {"options": share.options}
    return stored


@older_fields.register
def _older_continuous(continuous: Continuous) -> Fields:
    """An older release would turn persistent handles on, and restart smbd. With "off" it changes nothing."""
    if continuous.is_on and continuous.durable:
        return {"is_on": False, "own": {"is_on": True}}
    return {}


@older_fields.register
def _older_export(export: Export) -> Fields:
    """Release 0.4 knows fewer kinds of clients. Those before it have the same rights for all clients."""
    reduced = release_0_4.reduced(export)
    stored: Fields = {}
    for name in ("clients", "options"):
        if getattr(reduced, name) != getattr(export, name):
            stored[name] = getattr(reduced, name)
            stored.setdefault("unreduced", {})[name] = getattr(export, name)
    older = older_access(reduced)
    if older != _exact_access(reduced):
        # Not under "given", which release 0.3 reads.
        stored |= older | {"exact": _exact_access(reduced)}
    return stored


def older_access(export: Export) -> Fields:
    """The three fields by which an older release admits clients. They give no client more than it has."""
    has_client_options = "(" in "".join(export.clients)
    if not (export.sec or export.versions or has_client_options):
        return _exact_access(export)
    rules = []
    has_all_versions = len(export.versions) != 1 or export.fsal_name == GLUSTER
    if has_all_versions:
        rules = client_rules.expressible_without_options(export.rules)
    rules = rules or [Rule(release_0_4.NO_HOST)]
    return {
        "clients": [each.host for each in rules],
        "read_only": any(each.read_only for each in rules),
        "root_squash": any(each.root_squash for each in rules),
    }


def _exact_access(export: Export) -> Fields:
    return {"clients": export.clients, "read_only": export.read_only, "root_squash": export.root_squash}


# -- records -------------------------------------------------------------------------------------


def older_records(document: DesiredState) -> dict[bytes, bytes]:
    """The records of `KEYS` for a document. An empty one is deleted."""
    records = dict.fromkeys(KEYS, b"")
    if document.next_export_id > export_table.IDS.start:
        table = export_table.ExportTable(next_id=document.next_export_id, exports=_older_rows(document))
        records[export_table.KEY] = json.dumps(table).encode()
    ports = {each.id: each.privileged_port for each in document.values(Export)}
    if ports:
        records[export_table.PORTS_KEY] = json.dumps(ports).encode()
    if _has_samba(document):
        records[_SETUP_KEY] = b"yes"
    return records


def take_over_records(document: DesiredState, fetch: Callable[[bytes], bytes]) -> None:
    """Put into the document what an older release has changed in its records. Raises CheckError."""
    _take_over_exports(document, export_table.decode(fetch(export_table.KEY), fetch(export_table.PORTS_KEY)))
    wants_samba = bool(fetch(_SETUP_KEY))
    if wants_samba != _has_samba(document):
        for value in (SambaSetup(), Service(SAMBA)):
            document.entries.pop(value.key, None)
            if wants_samba:
                _take_over(document, value)


def _has_samba(document: DesiredState) -> bool:
    """Release 0.2 has one switch for both the set-up and the script."""
    return document.is_on(SambaSetup()) and document.is_on(Service(SAMBA))


def _older_rows(document: DesiredState) -> list[export_table.Export]:
    """The table of exports as release 0.2 reads it.

    That release knows no steps, so an export is left out until its directory is prepared.
    """
    rows = []
    for export in sorted(document.prepared().values(Export), key=lambda each: each.id):
        access = older_access(release_0_4.reduced(export))
        row = export_table.Export(
            path=export.path,
            export_id=export.id,
            clients=access["clients"],
            read_only=access["read_only"],
            root_squash=access["root_squash"],
        )
        if export.fsal:
            row["fsal"] = export.fsal
        rows.append(row)
    return rows


def _take_over_exports(document: DesiredState, table: export_table.ExportTable) -> None:
    """Follow the rows that differ from those that this release would have written."""
    document.next_export_id = max(document.next_export_id, table["next_id"])
    written = {row["path"]: row for row in _older_rows(document)}
    for row in table["exports"]:
        is_privileged = row.pop("privileged_port", None)
        if written.pop(row["path"], None) != row:
            _take_over_export(document, row)
        wanted = document.entries[Export.key_for(row["path"])].wanted
        if wanted and is_privileged is not None:
            # An older release drops this field when it changes the export.
            wanted.setdefault("privileged_port", is_privileged)
    # The older release has removed the rest.
    for path in written:
        del document.entries[Export.key_for(path)]


def _take_over_export(document: DesiredState, row: export_table.Export) -> None:
    """Replace an export by its row. Only its owners stay, because a row does not have them."""
    export = Export(
        row["path"],
        row["clients"],
        row["read_only"],
        row["root_squash"],
        id=row["export_id"],
        fsal=row.get("fsal"),
    )
    old = document.find(export)
    if old is not None:
        export = replace(export, owner=old.owner, group=old.group)
    _take_over(document, export)
    if document.get(Service, NFS) is None:
        _take_over(document, Service(NFS))


def _take_over(document: DesiredState, value: Value) -> None:
    """Add an entry without a new revision, because each node does this alike when it reads the records."""
    document.entries[value.key] = Entry(0, document.encode(value))
