# SPDX-License-Identifier: GPL-3.0-or-later
"""Which exports can be served together: nested ones, and those beside a root of NFSv4."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterator

from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.core.kind import Conflict
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.refusal import EntryError, blaming
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.value import Changes, select
from ctdbpy.nas.kinds.export.model import GLUSTER, Export
from ctdbpy.servers.facts.directories import at_and_above
from ctdbpy.servers.facts.locations import is_within
from ctdbpy.servers.facts.nfs_servers import NfsState
from ctdbpy.servers.nfs import nesting


def require_apart(document: DesiredState, changes: Changes) -> None:
    """Raise EntryError if a new export overlaps another by mistake.

    The clients of the outer one would reach the inner one's files.
    """
    new = {each.path for each in select(Export, changes).values() if document.find(each) is None}
    if not new:
        return
    for inner, outer in _nested_pairs(_after(document, changes)):
        added = [each for each in (inner, outer) if each.path in new]
        if added and not any(each.nested or each.adopted for each in added):
            export, other = (inner, outer) if inner.path in new else (outer, inner)
            raise EntryError(export.key, f"cannot export {export.path!r}: it overlaps {other}; see --nested")


def root_conflicts(exports: list[Export]) -> Iterator[Conflict]:
    """Find the exports that cannot be served beside the NFSv4 root."""
    root = next((each for each in exports if each.v4_root), None)
    if root is None:
        return
    for export, other, why in _misfits(root, exports):
        for each in (export, other or export, root):
            yield each.key, f"cannot have {root.path!r} as the NFSv4 root: {why}"


def mount_path_conflicts(exports: list[Export]) -> Iterator[Conflict]:
    """Find the exports that clients would look for inside another, which has other files at that place."""
    by_client_path = {each.client_path: each for each in exports}
    for inner in exports:
        for outer in filter(None, map(by_client_path.get, at_and_above(inner.client_path))):
            if outer is inner or not (inner.mount_path or outer.mount_path):
                continue
            if inner.path != outer.path + inner.client_path.removeprefix(outer.client_path):
                text = f"cannot have {inner} at {inner.client_path!r}: clients get {outer} at that path"
                yield inner.key, text
                yield outer.key, text


def plan_tree(plan: Plan, states: Collection[NfsState]) -> None:
    """Refuse what would take a path from NFSv4 clients, and say where they find exports. Raises Refused."""
    wanted = plan.wanted(Export)
    if not wanted:
        return
    exports = _after(plan.document, plan.changes)
    root = next((each for each in exports if each.v4_root), None)
    has_v4 = any(4 in each["versions"] for each in states)
    if root and root.fsal_name != GLUSTER:
        old = plan.document.find(root)
        if not (old and old.v4_root):
            with blaming(root.key):
                _require_free_root(plan, root, exports if has_v4 else [], states)
        if has_v4:
            _note_paths(plan, root)
    if has_v4 and any(each["is_ganesha"] for each in states):
        _plan_for_ganesha(plan, exports)


def after_removal(exports: list[Export], path: str) -> Iterator[str]:
    """What the removal of one of these exports means for the clients of the others."""
    others = [each for each in exports if each.path != path]
    for other in others:
        if is_within(path, other.path):
            yield f"the clients of {other} still reach its files"
    if others and any(each.v4_root for each in exports if each.path == path):
        yield "NFSv4 clients have to mount all other exports again, by their whole paths"
    for inner, _, why in nesting.unreachable([each.to_row() for each in others], {}):
        if is_within(inner, path):
            yield f"with NFS-Ganesha, {why}"


def _after(document: DesiredState, changes: Changes) -> list[Export]:
    kept = [each for each in document.values(Export) if each.key not in changes]
    return [*kept, *select(Export, changes).values()]


def _nested_pairs(exports: list[Export]) -> Iterator[tuple[Export, Export]]:
    by_path = {each.path: each for each in exports}
    for inner in exports:
        for outer in filter(None, map(by_path.get, at_and_above(inner.path))):
            if outer is not inner:
                yield inner, outer


def _misfits(root: Export, exports: list[Export]) -> Iterator[tuple[Export, Export | None, str]]:
    """Each export that does not fit, with another one that is in its way, and the reason."""
    by_path = {each.client_path: each for each in exports}
    by_id = {each.id: each for each in exports}
    above = {path: each for each in exports for path in at_and_above(each.client_path) if path != "/"}
    for export in exports:
        place = nesting.v4_path(export.path, root.path)
        other = above.get(place) or next(filter(None, map(by_path.get, at_and_above(place))), None)
        if export is not root and (export.v4_root or export.pseudo):
            why = f"{export} has a place of its own in that tree; keep only one of the two"
        elif not place and export.versions == [4]:
            why = f"{export} lies outside it, and has no NFSv3"
        elif other:
            why = f"the NFSv4 path {place!r} of {export} overlaps {other}; rename one directory"
        elif place and (other := by_id.get(nesting.second_id(export.id))):
            why = f"{export} then also needs the id of {other}"
        else:
            continue
        yield export, other, why


def _require_free_root(plan: Plan, root: Export, exports: list[Export], states: Collection[NfsState]) -> None:
    moved = {each.path for each in exports if each.key not in plan.changes and each.versions != [3]}
    for state in states:
        for each in state["by_hand"]:
            is_in_tree = "pseudo" in each if state["is_ganesha"] else 4 in state["versions"]
            if is_in_tree or each["export_id"] == 0:
                moved.add(each["path"])
    if moved:
        raise InvalidArgument(
            f"cannot make {root.path!r} the NFSv4 root (fsid=0): NFSv4 clients would no longer find "
            f"{', '.join(map(repr, sorted(moved)))}; do without it, and mount it by its whole path"
        )


def _note_paths(plan: Plan, root: Export) -> None:
    for export in filter(plan.has_new_path, plan.wanted(Export).values()):
        if place := nesting.v4_path(export.path, root.path):
            plan.note(f"NFSv4 clients mount {export.path!r} as {place!r}")
        else:
            plan.note(f"clients mount {export.path!r} by NFSv3, because it lies outside the NFSv4 root")


def _plan_for_ganesha(plan: Plan, exports: list[Export]) -> None:
    """It looks for an export's place inside the export above, and does not start if that has none."""
    moved = [each for each in exports if each.pseudo and posixpath.normpath(each.pseudo) != each.path]
    for export in filter(plan.has_new_path, plan.wanted(Export).values()):
        for other in moved:
            if not export.adopted and is_within(export.path, posixpath.normpath(other.pseudo)):
                with blaming(export.key):
                    raise InvalidArgument(
                        f"cannot export {export.path!r}: NFSv4 clients would look for it inside {other}, "
                        f"which has 'Pseudo = {other.pseudo}'"
                    )
    rows = [each.to_row() for each in exports if each.fsal_name != GLUSTER]
    for inner, outer, why in nesting.unreachable(rows, {}):
        if Export.key_for(inner) in plan.changes or Export.key_for(outer) in plan.changes:
            plan.warn(why)
