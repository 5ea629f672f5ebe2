# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes exports that were made by hand entries of the document, with their settings and file handles.

As with a share, such an entry is never proposed, because a rollback would remove the export.
"""

from __future__ import annotations

import os

from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import InvalidArgument, NotFound, ServiceError
from ctdbpy.services.facts.nfs_servers import ConfiguredExport
from ctdbpy.services.nas import entries, store
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import NFS, Export, Fields, Service, Value
from ctdbpy.services.nfs.export_table import IDS, rules_of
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
        own = [each for each in others if _serves(each, directory)]
        if not own:
            raise NotFound("no export by hand has this directory; see 'ctdbctl export list'")
        try:
            export = Export.from_row(server.read_by_hand(own[0], directory))
            if export.id and len(own) > 1:
                raise InvalidArgument("several exports have this directory")
            export.check()
        except InvalidArgument as error:
            raise InvalidArgument(str(error) if path else f"{directory!r}: {error}") from None
        found[export.key] = entries.encode(export)
        others = [each for each in others if each not in own]
    return found, [each["export_id"] or 0 for each in others]


@action("export_adoption.commit", script=NFS)
def commit(event: ScriptEvent, *, path: str) -> tuple[int, list[str]]:
    """Adopt an export, and return the revision and the paths.

    path: "" for all. If one is refused, none is adopted.
    """
    with store.connect(event) as connection:
        nodes = active(Cluster(connection).nodes())
        answers = require_all(run_on_nodes(connection, nodes, describe, path=path))
    serving = {pnn: answer for pnn, answer in answers.items() if answer}
    stored, used_ids = _agree(serving)

    with store.transaction(event) as document:
        for key in stored.keys() & document.entries:
            raise InvalidArgument(f"ctdbctl manages {stored[key]['path']!r} already")
        # For its checks, and the ids.
        document.propose(entries.decode_changes(stored), used_ids)
        adopted: dict[str, Value] = {}
        paths = []
        for export in document.values(Export):
            if export.key in stored:
                adopted[export.key] = export
                paths.append(export.path)
                _reserve_fsids(document, export)
        if len(serving) == len(answers) and document.get(Service, NFS) is None:
            adopted[Service.key_for(NFS)] = Service(NFS)
        document.adopt(adopted)
    return document.revision, paths


def _agree(answers: dict[int, tuple[dict[str, Fields], list[int]]]) -> tuple[dict[str, Fields], list[int]]:
    """The answer to `describe` that all NFS servers have given. Raises CtdbpyError if there is none."""
    if not answers:
        raise ServiceError(f"no node runs {NFS}; enable that script first")
    first = min(answers)
    stored, used_ids = answers[first]
    for pnn, (other, _) in answers.items():
        for key in stored | other:
            if stored.get(key) != other.get(key):
                raise ServiceError(f"{key.partition('/')[2]!r} differs between nodes {first} and {pnn}")
    if not stored:
        raise NotFound("the server has none that was made by hand; for those of another server, give --file")
    return stored, used_ids


def _reserve_fsids(document: Document, export: Export) -> None:
    """Keep later exports from getting an fsid that an adopted one has."""
    for rule in rules_of(export.to_row()):
        fsid = rule.further.get("fsid", "")
        if fsid.isdecimal() and int(fsid) in IDS:
            document.next_export_id = max(document.next_export_id, int(fsid) + 1)


def _directory_of(export: ConfiguredExport) -> str:
    """The directory of an export by hand. Raises InvalidArgument if its path is not one of the host."""
    if not export["is_mounted"]:
        raise InvalidArgument(f"{export['path']!r} is no directory of the nodes; adopt each by its directory")
    return os.path.normpath(export["path"])


def _serves(export: ConfiguredExport, path: str) -> bool:
    """Whether an export by hand has this directory of the host, also through the FSAL CEPH or GLUSTER."""
    if export["is_mounted"] or "location" not in export:
        return os.path.normpath(export["path"]) == path
    kind, name, inside = export["location"]
    if locations.kind_of(path) != kind:
        return False
    place = locations.locate(path)
    return place.path == os.path.normpath(inside) and (not name or place.name in ("", name))
