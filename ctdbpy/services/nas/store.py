# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps the document in a persistent database. All functions raise CtdbpyError.

Older releases know only two other records of that database: the table of exports, and whether to set up
Samba. Each commit writes these, too, so going back works. If they differ from the document, an older release
has changed them, and the document takes that over.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import CheckError
from ctdbpy.services.audit import trail
from ctdbpy.services.audit.model import RESTORED, Change
from ctdbpy.services.nas import entries, history
from ctdbpy.services.nas.document import SALVAGE, Document, Entry
from ctdbpy.services.nas.entries import NFS, SAMBA, Export, SambaSetup, Service, Value
from ctdbpy.services.nfs import export_table
from ctdbpy.services.runtime import configured, state
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.node_actions import start_on_nodes
from ctdbpy.services.storage import share_database

APPLIED_FILE: Final = "nas.json"
#: See `node.wake`.
WAKE_ACTION: Final = "document.wake"
_KEY: Final = b"nas"
_SETUP_KEY: Final = b"samba-setup"
_TIMEOUT_S: Final = 20.0


def connect(event: ScriptEvent) -> Connection:
    """A connection to this node's daemon."""
    return Connection(configured.daemon_socket(event), timeout_s=_TIMEOUT_S)


def read(event: ScriptEvent) -> Document:
    """This node's copy of the document. A commit changes the copies of all active nodes at once."""
    records = share_database.fetch(event, _KEY, _SETUP_KEY, export_table.KEY, export_table.PORTS_KEY)
    return decode(records.__getitem__)


def last_applied(event: ScriptEvent) -> Document:
    """The entries that this node has applied, from its own disk."""
    applied = state.read_dict(state.persistent_path(event, APPLIED_FILE))
    document = Document(
        entries={key: Entry(each["revision"], each["wanted"]) for key, each in applied.items()}
    )
    document.revision = max((each.revision for each in document.entries.values()), default=0)
    document.next_export_id = max(
        [document.next_export_id, *(each.id + 1 for each in document.values(Export))]
    )
    return document


@action("document.is_readable", script="00.ctdb")
def is_readable(event: ScriptEvent) -> bool:
    with suppress(CheckError):
        read(event)
        return True
    return False


@action("document.salvage", script="00.ctdb")
def salvage(event: ScriptEvent) -> None:
    """If the document cannot be read, put it aside, and store `last_applied` in its place."""
    with connect(event) as connection, share_database.transaction(connection) as started:
        with suppress(CheckError):
            decode(started.fetch)
            return
        try:
            document = Document.from_data(json.loads(started.fetch(_KEY)))  # Another record is unreadable.
        except (CheckError, ValueError):
            document = last_applied(event)
        if not document.entries:
            raise CheckError(
                "cannot replace the desired state: this node has applied nothing; use another one"
            )
        with suppress(CheckError, KeyError):  # The id of a removed export must not be used again.
            table = export_table.decode(started.fetch(export_table.KEY))
            document.next_export_id = max(document.next_export_id, table["next_id"])
        started.store(_KEY + b" unreadable", started.fetch(_KEY))
        for key, value in encode(document).items():
            started.store(key, value)
        change = Change(f"database/{share_database.DATABASE}", RESTORED, reason="it was unreadable")
        records = trail.append(started, [change], connection.pnn, event.author)
    trail.log_records(records)


def is_current(event: ScriptEvent) -> bool:
    """Whether this node is active, so that its copy has all commits."""
    with connect(event) as connection:
        return connection.pnn in active(Cluster(connection).nodes())


@contextmanager
def transaction(event: ScriptEvent) -> Iterator[Document]:
    """Commit the block's changes of the document. If that asks for something new, tell the nodes."""
    with connect(event) as connection:
        with share_database.transaction(connection) as started:
            document = decode(started.fetch)
            before = document.revision
            earlier = history.snapshot(document)
            yield document
            changes = history.changes_between(earlier, document)
            records = trail.append(started, changes, connection.pnn, event.author)
            document.settle(active(Cluster(connection).nodes()))
            for key, value in encode(document).items():
                started.store(key, value)
        trail.log_records(records)
        if document.revision != before:
            notify(connection, active(Cluster(connection).nodes()))


def notify(connection: Connection, nodes: list[int]) -> None:
    """Have these nodes reconcile themselves now. One that misses this does so at its next health check."""
    start_on_nodes(connection, nodes, WAKE_ACTION)


def encode(document: Document) -> dict[bytes, bytes]:
    """The records of the database."""
    table = export_table.ExportTable(next_id=document.next_export_id, exports=_old_exports(document))
    ports = {each.id: each.privileged_port for each in document.values(Export)}
    return {
        _KEY: json.dumps(document.to_data(), separators=(",", ":")).encode(),
        export_table.KEY: json.dumps(table).encode() if table["next_id"] > export_table.IDS.start else b"",
        export_table.PORTS_KEY: json.dumps(ports).encode() if ports else b"",
        _SETUP_KEY: b"yes" if _has_samba(document) else b"",
    }


def decode(fetch: Callable[[bytes], bytes]) -> Document:
    """The document in these records."""
    try:
        document = Document.from_data(json.loads(fetch(_KEY))) if fetch(_KEY) else Document()
    except ValueError as error:
        raise CheckError(f"cannot read the cluster's desired state: {error}; {SALVAGE}") from None
    _take_over_exports(document, export_table.decode(fetch(export_table.KEY), fetch(export_table.PORTS_KEY)))
    if bool(fetch(_SETUP_KEY)) != _has_samba(document):
        for value in (SambaSetup(), Service(SAMBA)):
            document.entries.pop(entries.key_of(value), None)
            if fetch(_SETUP_KEY):
                _take_over(document, value)
    return document


def _has_samba(document: Document) -> bool:
    return document.is_on(SambaSetup()) and document.is_on(Service(SAMBA))


def _old_exports(document: Document) -> list[export_table.Export]:
    found = []
    for each in sorted(document.prepared().values(Export), key=lambda each: each.id):
        access = each.old_access
        row = export_table.Export(
            path=each.path,
            export_id=each.id,
            clients=access["clients"],
            read_only=access["read_only"],
            root_squash=access["root_squash"],
        )
        if each.fsal:
            row["fsal"] = each.fsal
        found.append(row)
    return found


def _take_over_exports(document: Document, table: export_table.ExportTable) -> None:
    document.next_export_id = max(document.next_export_id, table["next_id"])
    known = {each["path"]: each for each in _old_exports(document)}
    for each in table["exports"]:
        is_privileged = each.pop("privileged_port", None)
        if known.pop(each["path"], None) != each:
            export = Export(each["path"], each["clients"], each["read_only"], each["root_squash"])
            old = document.find(export) or export
            _take_over(
                document,
                replace(
                    export, id=each["export_id"], owner=old.owner, group=old.group, fsal=each.get("fsal")
                ),
            )
            if document.find(Service(NFS)) is None:
                _take_over(document, Service(NFS))
        wanted = document.entries[entries.key_of(Export(each["path"], []))].wanted
        if wanted and is_privileged is not None:
            # An older release drops this field when it changes the export.
            wanted.setdefault("privileged_port", is_privileged)
    for path in known:
        del document.entries[entries.key_of(Export(path, []))]


def _take_over(document: Document, value: Value) -> None:
    """Each node does this alike when it reads the records, so it takes no new revision."""
    document.entries[entries.key_of(value)] = Entry(0, entries.encode(value))
