# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes exports that were made by hand entries of the document, with their settings and file handles.

As with a share, such an entry is never proposed, because a rollback would remove the export.
"""

from __future__ import annotations

import os
from dataclasses import replace

from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import InvalidArgument, NotFound, ServiceError
from ctdbpy.services.nas import entries, store
from ctdbpy.services.nas.entries import NFS, Export, Fields, Service
from ctdbpy.services.nfs.export_table import IDS
from ctdbpy.services.nfs.servers.base import ConfiguredExport
from ctdbpy.services.nfs.servers.selection import configured_server
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.node_actions import require_all, run_on_nodes
from ctdbpy.services.storage import locations


@action("export_adoption.describe", script=NFS, needs_trust=False)
def describe(event: ScriptEvent, *, path: str) -> tuple[Fields, list[int]] | None:
    """The entry as this node has it, and the ids of its other exports. None if it serves no NFS."""
    if not event.is_enabled(NFS):
        return None
    server = configured_server(event)
    by_hand = server.exports_by_hand()
    if not (own := [each for each in by_hand if _serves(each, path)]):
        raise NotFound("no export by hand has this directory; see 'ctdbctl export list'")
    row = server.read_by_hand(own[0], path)
    if row["export_id"] and len(own) > 1:
        raise InvalidArgument("several exports have this directory")
    export = Export(path, row["clients"], row["read_only"], row["root_squash"], id=row["export_id"])
    export = replace(
        export,
        fsal=row.get("fsal"),
        privileged_port=row.get("privileged_port"),
        adopted=True,
        options=row["options"],
    )
    export.check()
    return entries.encode(export), [each["export_id"] or 0 for each in by_hand if each not in own]


@action("export_adoption.commit", script=NFS)
def commit(event: ScriptEvent, *, path: str) -> int:
    """Returns the revision."""
    key = entries.key_of(Export(path, []))
    with store.connect(event) as connection:
        answers = require_all(
            run_on_nodes(connection, active(Cluster(connection).nodes()), describe, path=path)
        )
    if not (found := {pnn: each for pnn, each in answers.items() if each}):
        raise ServiceError(f"no node runs {NFS}; enable that script first")
    fields, used_ids = found[first := min(found)]
    if other := [pnn for pnn, each in found.items() if each[0] != fields]:
        raise ServiceError(f"it differs between nodes {first} and {other[0]}")
    with store.transaction(event) as document:
        if key in document.entries:
            raise InvalidArgument("ctdbctl manages it already")
        document.propose({key: entries.decode(key, fields)}, used_ids)  # For its checks, and an id.
        service = [Service(NFS)] * (len(found) == len(answers) and not document.find(Service(NFS)))
        document.adopt({key: document.value(key), **{entries.key_of(each): each for each in service}})
        # A later export must not get the fsid that this one keeps.
        if (fsid := fields["options"].get("fsid", "")).isdecimal() and int(fsid) in IDS:
            document.next_export_id = max(document.next_export_id, int(fsid) + 1)
    return document.revision


def _serves(export: ConfiguredExport, path: str) -> bool:
    if export["is_mounted"] or "location" not in export:
        return os.path.normpath(export["path"]) == path
    kind, name, inside = export["location"]
    if locations.kind_of(path) != kind:
        return False
    place = locations.locate(path)
    return place.path == os.path.normpath(inside) and (not name or place.name in ("", name))
