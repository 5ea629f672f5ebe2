# SPDX-License-Identifier: GPL-3.0-or-later
"""The stages of an export. 60.nfs gets all exports as one list, and updates its server from that."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import replace

from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.nas.core.facts import Questions
from ctdbpy.nas.core.kind import Conflict, Kind
from ctdbpy.nas.core.observation import Observation
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.ports import Nfs
from ctdbpy.nas.core.refusal import EntryError, blaming
from ctdbpy.nas.core.run import Run
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.value import NFS, Changes, select
from ctdbpy.nas.kinds.export import tree
from ctdbpy.nas.kinds.export.model import Export, to_rows
from ctdbpy.nas.kinds.export.planning import plan_exports
from ctdbpy.servers.nfs.export_table import IDS


class ExportKind(Kind):
    """NFS exports."""

    CLASSES = (Export,)
    SCOPE = NFS

    def ask(self, questions: Questions, document: DesiredState, changes: Changes) -> None:
        """Ask about the directories of new exports. An export's path is its identity, so it never changes."""
        for key, export in select(Export, changes).items():
            if document.find(export) is None:
                questions.add_directory(key, export.path, export.owner, export.group)

    def observe(self, observation: Observation) -> None:
        for key, export in select(Export, observation.changes).items():
            with blaming(key):
                _observe(observation, export)

    def plan(self, plan: Plan) -> None:
        plan_exports(plan)

    def admit(self, document: DesiredState, changes: Changes, used_ids: Collection[int]) -> Changes:
        """Give each new export an id that no client has in a file handle."""
        exports = select(Export, changes)
        tree.require_apart(document, changes)
        asked = {export.id for export in exports.values()}
        taken = {export.id for export in document.values(Export) if export.key not in changes}
        taken.update(used_ids)
        for key, export in exports.items():
            number = export.id or _free_id(document, export, taken | asked)
            if number in taken and document.find(export) is None:
                raise EntryError(key, f"cannot give {export} the id {number}: another export has it")
            taken.add(number)
            # Even a low id of an adopted export shows that the cluster has had one.
            document.next_export_id = max(document.next_export_id, number + 1, IDS.start + 1)
            exports[key] = replace(export, id=number)
        return exports

    def conflicts(self, document: DesiredState, removed: Changes) -> Iterator[Conflict]:
        exports = document.values(Export)
        yield from tree.root_conflicts(exports)
        yield from tree.mount_path_conflicts(exports)

    def render(self, run: Run) -> None:
        hand_over(run.host.nfs, run.document)

    def apply(self, run: Run) -> None:
        """Update the server, and record what it shows.

        A removal cannot be refused. If the server keeps the export, the stage fails, and is retried.
        """
        due = run.due(Export)
        gone = run.gone(Export)
        # An export that the server has refused is neither due nor gone while it is rolled back.
        refused = _load(run, has_changed=bool(due or gone or run.document.under_way(Export)))
        # A node that boots records a proposed export before its server can refuse it.
        proposed = run.document.proposed()
        for export in run.document.values(Export):
            if export.path in refused and (export.key in proposed or not run.is_applied(export)):
                run.refused[export.key] = refused[export.path]
        for export in run.accepted(due):
            _finish(run, export)
        for export in gone:
            if export.path in refused:
                raise CheckError(f"cannot remove {export}: {refused[export.path]}")
            _finish(run, export)


def hand_over(nfs: Nfs, document: DesiredState) -> None:
    """Give 60.nfs the exports. The server's files stay untouched in a cluster that has never had one."""
    if document.next_export_id > IDS.start or document.keys(Export):
        nfs.hand_over(to_rows(document.values(Export)))


def _observe(observation: Observation, export: Export) -> None:
    """Look at the directory only if it is new, or gets a quota or snapshots.

    So the clients of an export can be changed while its file system hangs.
    """
    old = observation.document.find(export)
    needs = set(export.storage_needs)
    if old is not None:
        needs -= set(old.storage_needs)
    if needs:
        observation.probe(export.path, needs)
    if old is not None:
        return
    directory = observation.directory(export.path)
    if directory.kind:
        # NFS-Ganesha may reach this file system itself.
        directory.location = observation.observer.locate(export.path)
    directory.misread = observation.observer.misread_acls(export.path)


def _free_id(document: DesiredState, export: Export, taken: Collection[int]) -> int:
    """The lowest id that no export has had yet. Raises EntryError."""
    for number in document.free_export_ids:
        if number not in taken:
            return number
    raise EntryError(export.key, f"cannot export {export.path!r}: all export ids have been used")


def _load(run: Run, *, has_changed: bool) -> dict[str, str]:
    """Update the running server. Returns why it refuses exports, by path."""
    if not run.is_serving(NFS):
        return {}
    with suppress(ServiceError):  # The health check retries, and reports it.
        run.host.nfs.follow_accounts()
    if not has_changed:
        return {}
    return run.host.nfs.load()


def _finish(run: Run, export: Export) -> None:
    """Set the quota of an export that the server has accepted or dropped, and record it."""
    with run.refusing(export):
        quota = run.changed_quota(export)
        if quota is not None:
            run.host.storage.store_quota(export.path, quota)
        run.record(export)
