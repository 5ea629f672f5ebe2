# SPDX-License-Identifier: GPL-3.0-or-later
"""The stages of a target. Each node writes all to a file, and 70.iscsi serves those at its addresses."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from ctdbpy.nas.core.facts import NodeCheck, Questions
from ctdbpy.nas.core.kind import Conflict, Kind
from ctdbpy.nas.core.observation import Observation
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.ports import Host
from ctdbpy.nas.core.refusal import blaming
from ctdbpy.nas.core.run import Run
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.value import ISCSI, Changes, select
from ctdbpy.nas.kinds.target.model import Target, declare
from ctdbpy.nas.kinds.target.planning import plan_targets

_REMOVED_LUNS_MAX: Final = 1000


class TargetKind(Kind):
    """iSCSI targets."""

    CLASSES = (Target,)
    SCOPE = ISCSI

    def ask(self, questions: Questions, document: DesiredState, changes: Changes) -> None:
        """Ask about the directories of new LUNs. Only tgtd opens their files, so any owner will do."""
        for key, target in select(Target, changes).items():
            questions.others[key] = document.encode(target)
            for path in sorted({lun.directory for lun in target.new_luns(document.find(target))}):
                questions.add_directory(key, path)["is_strict"] = False

    def answer(self, host: Host, changes: Changes, check: NodeCheck) -> None:
        """Check each target on each node, because a failover can bring its address to any of them."""
        if ISCSI in check["enabled"]:
            for target in select(Target, changes).values():
                host.iscsi.check(declare([target]))

    def observe(self, observation: Observation) -> None:
        for key, target in select(Target, observation.changes).items():
            with blaming(key):
                _observe_files(observation, target)

    def plan(self, plan: Plan) -> None:
        plan_targets(plan)

    def admit(self, document: DesiredState, changes: Changes, used_ids: Collection[int]) -> Changes:
        """Remember the identifiers of LUNs that go, so that no other file gets one of them."""
        removed = document.removed_luns
        for key, new in changes.items():
            old = document.at(Target, key)
            if old is None:
                continue
            for lun in old.luns:
                if new is None or lun.file not in new.paths:
                    # It becomes the newest, even if it was removed before.
                    removed.pop(old.identifier_of(lun), None)
                    removed[old.identifier_of(lun)] = lun.file
        document.removed_luns = dict(list(removed.items())[-_REMOVED_LUNS_MAX:])
        return {}

    def conflicts(self, document: DesiredState, removed: Changes) -> Iterator[Conflict]:
        """Find files that two targets would serve."""
        by_file: dict[str, Target] = {}
        for target in document.values(Target):
            for file in target.paths:
                other = by_file.setdefault(file, target)
                if other is not target:
                    text = f"cannot use {file!r} for {other} and {target}"
                    yield target.key, text
                    yield other.key, text

    def render(self, run: Run) -> None:
        """Write the targets that this node can serve. One that it refuses keeps its last value here."""
        if not _has_changed(run) or run.host.scripts.missing_package(ISCSI):
            return
        written = []
        new = []
        for target in run.document.values(Target):
            with run.refusing(target):
                run.host.iscsi.check(declare([target]))
            last = run.last_applied(target)
            if target.key not in run.refused:
                written.append(target)
                if last is None:
                    new.append(target)
            elif last is not None:
                written.append(last)
        # The file outlasts a boot. If a new target is removed while this node is off, it counts as gone.
        run.begin(new)
        run.host.iscsi.write(declare(written) if written else None)

    def apply(self, run: Run) -> None:
        """Reload the tgtds, and wait for the new and the grown LUNs.

        Only the node with a target's address can refuse it. A LUN that was missing before refuses nothing.
        """
        due = run.due(Target)
        if _has_changed(run) and run.is_serving(ISCSI):
            run.host.iscsi.load()
            for target in run.accepted(due):
                files = {lun.file for lun in target.new_luns(run.last_applied(target))}
                sizes = {lun.file: lun.size for lun in target.luns}
                with run.refusing(target):
                    run.host.iscsi.wait_served(target.name, files, sizes)
        for target in (*run.accepted(due), *run.gone(Target)):
            run.record(target)


def why_not_grow(document: DesiredState, public: Collection[str]) -> str:
    """What has to change before a single server gets a second node, or ""."""
    names = [repr(each.name) for each in document.values(Target) if each.address not in public]
    if not names:
        return ""
    return (
        f"a cluster serves iSCSI only at public addresses, and there is none for {', '.join(names)}; add one "
        "with 'ctdbctl ip add', give it to the target with 'ctdbctl lun set', and have the initiators log in "
        "there"
    )


def _observe_files(observation: Observation, target: Target) -> None:
    """Find the files that exist, with their sizes and the identifiers that they were created with."""
    for lun in target.luns:
        found = observation.observer.lun_file(lun.file)
        if found is None:
            continue
        observation.facts.files[lun.file] = found
        if lun.size > found.size_bytes:
            observation.directory(lun.directory)  # For the free space.


def _has_changed(run: Run) -> bool:
    """Whether the file or the tgtds may differ from the document."""
    # An older release has written a target to the file without `Run.begin`, so its removal is not in `gone`.
    is_removing = len(run.document.keys(Target)) > len(run.document.values(Target))
    return bool(run.due(Target) or run.gone(Target) or is_removing)
