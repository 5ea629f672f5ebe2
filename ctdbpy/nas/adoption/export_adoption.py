# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes exports that were made by hand entries of the document, with their settings and file handles.

As with a share, such an entry is never proposed, because a rollback would remove the export.
An export that no entry can stand for stays in its file, and the server goes on serving it.
"""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Final, TypedDict

from ctdbpy.client.nodes import Cluster, active
from ctdbpy.config.schema import mounts
from ctdbpy.errors import InvalidArgument, NotFound, ServiceError
from ctdbpy.nas import entries, store
from ctdbpy.nas.core.refusal import EntryError
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import NFS, Export, Fields, Service, Value
from ctdbpy.nas.kinds.export.planning import FSALS
from ctdbpy.nas.subject import DESCRIBE_EXPORTS, FIND_EXPORT_OBSTACLES
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.node_actions import require_all, run_on_nodes
from ctdbpy.servers.facts.nfs_servers import ConfiguredExport
from ctdbpy.servers.nfs import host_names
from ctdbpy.servers.nfs.export_table import IDS, rules_of
from ctdbpy.servers.nfs.servers.base import NfsServer
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.servers.nfs.servers.selection import configured_server
from ctdbpy.servers.storage import locations

_LOOKUPS_AT_ONCE: Final = 32


class Surroundings(TypedDict):
    """What the meaning of another server's /etc/exports depends on here.

    Attributes:
        addresses: By host name; empty if the node cannot resolve it.
        direct: The mount points of the file systems that NFS-Ganesha reaches itself.
    """

    is_ganesha: bool
    addresses: dict[str, list[str]]
    mount_points: list[str]
    direct: list[str]


@dataclass(slots=True)
class _Candidates:
    """stored: the entries, by key. used_ids: those of the other exports. obstacles: by path."""

    stored: dict[str, Fields] = field(default_factory=dict)
    used_ids: list[int] = field(default_factory=list)
    obstacles: dict[str, str] = field(default_factory=dict)

    def leave(self, key: str, reason: str) -> None:
        """Take an export off the entries."""
        self.obstacles.setdefault(key.partition("/")[2], reason)
        self.used_ids.append(self.stored.pop(key, {}).get("id", 0))


def surroundings(node: Node, *, names: list[str]) -> Surroundings:
    """Describe this node, and resolve these host names."""
    with ThreadPoolExecutor(_LOOKUPS_AT_ONCE) as pool:
        addresses = dict(zip(names, pool.map(host_names.resolve, names), strict=True))
    mount_points = list(mounts.read_mounts())
    server = configured_server(node)
    fsals = server.fsal_libraries if isinstance(server, Ganesha) else {}
    return Surroundings(
        is_ganesha=isinstance(server, Ganesha),
        addresses=addresses,
        mount_points=mount_points,
        direct=[each for each in mount_points if FSALS.get(locations.kind_of(each)) in fsals],
    )


def describe(node: Node, *, path: str) -> tuple[dict[str, Fields], list[int]] | None:
    """The entries as this node has them, and the ids of its other exports. None if it serves no NFS.

    path: "" for all. Release 0.4 calls and answers this, too.
    """
    if not node.is_enabled(NFS):
        return None
    found = _read(configured_server(node), path)
    return found.stored, found.used_ids


def obstacles(node: Node, *, path: str) -> dict[str, str]:
    """By path, why `describe` leaves an export out."""
    if not node.is_enabled(NFS):
        return {}
    return _read(configured_server(node), path).obstacles


def commit(node: Node, *, path: str) -> tuple[int, list[str], dict[str, str]]:
    """Adopt exports. Returns the revision, their paths, and by path why others stay as they are.

    path: "" for all.
    """
    with store.connect(node) as connection:
        nodes = active(Cluster(connection).nodes())
        answers = require_all(run_on_nodes(connection, nodes, DESCRIBE_EXPORTS, path=path))
        # A node of release 0.4 lacks this action. With an obstacle, it has refused the first one.
        reasons, _errors = run_on_nodes(connection, nodes, FIND_EXPORT_OBSTACLES, path=path)
    serving = {pnn: answer for pnn, answer in answers.items() if answer}
    found = _agree(serving)
    for each in reasons.values():
        found.obstacles.update(each)
    if not found.stored and not found.obstacles:
        raise NotFound("the server has none that was made by hand; for those of another server, give --file")

    with store.transaction(node) as document:
        _leave_conflicting(document, found)
        if not found.stored:
            return document.revision, [], found.obstacles
        # For the ids.
        document.propose(entries.decode_changes(found.stored), found.used_ids)
        adopted: dict[str, Value] = {}
        paths = []
        for export in document.values(Export):
            if export.key in found.stored:
                adopted[export.key] = export
                paths.append(export.path)
                _reserve_fsids(document, export)
        if len(serving) == len(answers) and document.get(Service, NFS) is None:
            adopted[Service.key_for(NFS)] = Service(NFS)
        document.adopt(adopted)
    return document.revision, paths, found.obstacles


def _read(server: NfsServer, path: str) -> _Candidates:
    """The exports by hand of one directory, or of all. Raises NotFound."""
    found = _Candidates()
    others = server.exports_by_hand()
    directories = [path]
    if not path:
        directories = [os.path.normpath(each["path"]) for each in others if each["is_mounted"]]
        for each in others:
            if "location" in each:
                found.obstacles[each["path"]] = "it is no directory of the nodes; adopt each by its directory"
            elif not each["is_mounted"]:
                found.obstacles[each["path"]] = "its FSAL serves no directory of the nodes"
    for directory in dict.fromkeys(directories):
        own = [each for each in others if _serves(each, directory)]
        if not own:
            raise NotFound("no export by hand has this directory; see 'ctdbctl export list'")
        try:
            if isinstance(server, Ganesha) and len(own) > 1:
                raise InvalidArgument("several exports have this directory")
            export = Export.from_row(server.read_by_hand(own[0], directory))
            export.check()
        except InvalidArgument as error:
            found.obstacles[directory] = str(error)
            continue
        found.stored[export.key] = entries.encode(export)
        others = [each for each in others if each not in own]
    found.used_ids = [each["export_id"] or 0 for each in others]
    return found


def _agree(answers: dict[int, tuple[dict[str, Fields], list[int]]]) -> _Candidates:
    """What all NFS servers have alike in their answers to `describe`. Raises ServiceError."""
    if not answers:
        raise ServiceError(f"no node runs {NFS}; enable that script first")
    first = min(answers)
    stored, _ = answers[first]
    found = _Candidates(dict(stored))
    for pnn, (other, used_ids) in answers.items():
        found.used_ids += used_ids
        for key in stored | other:
            if stored.get(key) != other.get(key):
                found.leave(key, f"it differs between nodes {first} and {pnn}")
    return found


def _leave_conflicting(document: Document, found: _Candidates) -> None:
    for key in found.stored.keys() & document.entries:
        found.leave(key, "ctdbctl manages this directory already")
    while found.stored:
        try:
            Document.from_data(document.to_data()).propose(
                entries.decode_changes(found.stored), found.used_ids
            )
        except EntryError as error:
            found.leave(error.key, str(error))
        else:
            return


def _reserve_fsids(document: Document, export: Export) -> None:
    """Keep later exports from getting an fsid that an adopted one has."""
    for rule in rules_of(export.to_row()):
        fsid = rule.further.get("fsid", "")
        if fsid.isdecimal() and int(fsid) in IDS:
            document.next_export_id = max(document.next_export_id, int(fsid) + 1)


def _serves(export: ConfiguredExport, path: str) -> bool:
    """Whether an export by hand has this directory of the host, also through the FSAL CEPH or GLUSTER."""
    if export["is_mounted"] or "location" not in export:
        return os.path.normpath(export["path"]) == path
    kind, name, inside = export["location"]
    if locations.kind_of(path) != kind:
        return False
    place = locations.locate(path)
    return place.path == os.path.normpath(inside) and (not name or place.name in ("", name))
