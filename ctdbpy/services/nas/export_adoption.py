# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes exports that were made by hand entries of the document, with their settings and file handles.

As with a share, such an entry is never proposed, because a rollback would remove the export.
"""

from __future__ import annotations

import os

from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import InvalidArgument, NotFound, ServiceError
from ctdbpy.services.nas import entries, exports, store
from ctdbpy.services.nas.entries import NFS, Export, Fields, Service, Value
from ctdbpy.services.nfs.export_table import IDS, rules_of
from ctdbpy.services.nfs.servers.base import ConfiguredExport
from ctdbpy.services.nfs.servers.selection import configured_server
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.node_actions import require_all, run_on_nodes
from ctdbpy.services.storage import locations


@action("export_adoption.describe", script=NFS, needs_trust=False)
def describe(event: ScriptEvent, *, path: str) -> tuple[dict[str, Fields], list[int]] | None:
    """The entries as this node has them, and the ids of its other exports. None if it serves no NFS.

    path: "" for all.
    """
    if not event.is_enabled(NFS):
        return None
    server = configured_server(event)
    others, found = server.exports_by_hand(), {}
    for directory in [path] if path else dict.fromkeys(map(_directory_of, others)):
        if not (own := [each for each in others if _serves(each, directory)]):
            raise NotFound("no export by hand has this directory; see 'ctdbctl export list'")
        try:
            export = exports.from_row(server.read_by_hand(own[0], directory))
            if export.id and len(own) > 1:
                raise InvalidArgument("several exports have this directory")
            export.check()
        except InvalidArgument as error:
            raise InvalidArgument(str(error) if path else f"{directory!r}: {error}") from None
        found[entries.key_of(export)] = entries.encode(export)
        others = [each for each in others if each not in own]
    return found, [each["export_id"] or 0 for each in others]


@action("export_adoption.commit", script=NFS)
def commit(event: ScriptEvent, *, path: str) -> tuple[int, list[str]]:
    """Returns the revision and the paths. path: "" for all; if one is refused, none is adopted."""
    with store.connect(event) as connection:
        answers = require_all(
            run_on_nodes(connection, active(Cluster(connection).nodes()), describe, path=path)
        )
    if not (found := {pnn: each for pnn, each in answers.items() if each}):
        raise ServiceError(f"no node runs {NFS}; enable that script first")
    stored, used_ids = found[first := min(found)]
    for pnn, (other, _) in found.items():
        if keys := [key for key in stored | other if stored.get(key) != other.get(key)]:
            raise ServiceError(f"{keys[0].partition('/')[2]!r} differs between nodes {first} and {pnn}")
    if not stored:
        raise NotFound("the server has none that was made by hand; for those of another server, give --file")
    with store.transaction(event) as document:
        for key in stored.keys() & document.entries:
            raise InvalidArgument(f"ctdbctl manages {stored[key]['path']!r} already")
        # For its checks, and the ids.
        document.propose({key: entries.decode(key, each) for key, each in stored.items()}, used_ids)
        adopted = [each for each in document.values(Export) if entries.key_of(each) in stored]
        service = [Service(NFS)] * (len(found) == len(answers) and not document.find(Service(NFS)))
        values: list[Value] = [*adopted, *service]
        document.adopt({entries.key_of(each): each for each in values})
        # A later export must not get an fsid that these keep.
        for rule in (rule for each in adopted for rule in rules_of(exports.render(each))):
            if (fsid := rule.further.get("fsid", "")).isdecimal() and int(fsid) in IDS:
                document.next_export_id = max(document.next_export_id, int(fsid) + 1)
    return document.revision, [each.path for each in adopted]


def _directory_of(export: ConfiguredExport) -> str:
    if not export["is_mounted"]:
        raise InvalidArgument(f"{export['path']!r} is no directory of the nodes; adopt each by its directory")
    return os.path.normpath(export["path"])


def _serves(export: ConfiguredExport, path: str) -> bool:
    if export["is_mounted"] or "location" not in export:
        return os.path.normpath(export["path"]) == path
    kind, name, inside = export["location"]
    if locations.kind_of(path) != kind:
        return False
    place = locations.locate(path)
    return place.path == os.path.normpath(inside) and (not name or place.name in ("", name))
