# SPDX-License-Identifier: GPL-3.0-or-later
"""Carries out one move: copy while clients work, close, copy what has changed, and switch to the copy.

Clients write to the old files or to the new ones, never to both. An error before the switch opens the old
files again. After a kill the entries stay as they are, and the next run goes on by the journal.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from ctdbpy.admin.moving import checks, copying, entries, writers
from ctdbpy.admin.moving.copying import Baseline
from ctdbpy.admin.nas import change
from ctdbpy.admin.nas.change import Changes, Current, Outcome
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError, CtdbpyError
from ctdbpy.nas.core.steps import Operation
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Export, Target, select
from ctdbpy.nas.hosts import lun_files
from ctdbpy.nas.move_journal import JOURNAL, Move, Stage
from ctdbpy.runtime.checks import locked as locked_file
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, StateFile
from ctdbpy.servers.facts.locations import is_within
from ctdbpy.waiting import attempts, sleep_until

#: By the path of each copy.
_BASELINES: Final = StateFile("move.baselines", dict[str, Baseline], Lifetime.LASTING)
#: Servers close their files within seconds. Any other program is not going to.
_WRITERS_TIMEOUT_S: Final = 30.0
_POLL_INTERVAL_S: Final = 0.2
_LAST_COPIES_MAX: Final = 3


@contextmanager
def locked(node: Node) -> Iterator[int]:
    """Allow one move at a time. Returns the descriptor of the lock. Raises ClientError."""
    path = JOURNAL.path(node).with_suffix(".lock")
    path.parent.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        try:
            lock = stack.enter_context(locked_file(path, blocking=False))
        except BlockingIOError:
            raise ClientError("cannot go on: another 'ctdbctl move-files' or its rsync still runs") from None
        yield lock


def rehearse(cluster: Cluster, move: Move, *, with_targets: bool) -> None:
    """Have the entries planned at their new place. Raises CtdbpyError if they would be refused."""
    _commit(cluster, move, partial(entries.rehearsal, with_targets=with_targets), is_dry_run=True)


@dataclass(slots=True)
class Mover:
    """One move. Its methods raise CtdbpyError. lock: see `locked`."""

    cluster: Cluster
    node: Node
    lock: int
    move: Move
    notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def run(self) -> None:
        """Do the move, from the stage that it has reached."""
        if self.move.stage is Stage.SWITCHING and self._may_go_back():
            self._store(replace(self.move, stage=Stage.CLOSING))
        if self.move.stage is Stage.COPYING:
            self._store(self.move)
            self._copy()
            rehearse(self.cluster, self.move, with_targets=True)
        try:
            if self.move.stage is not Stage.SWITCHING:
                self._close()
                self._copy_until_equal()
            self._switch()
        except (CtdbpyError, KeyboardInterrupt) as error:
            raise ClientError(f"{str(error) or 'interrupted'}; {self._go_back()}") from None
        self._retire_old_files()
        _BASELINES.delete(self.node)
        JOURNAL.delete(self.node)

    def _store(self, move: Move) -> None:
        JOURNAL.write(self.node, move)
        self.move = move

    # -- copying ---------------------------------------------------------------------------------

    def _copy(self) -> None:
        checks.require_mounted(self.move)
        baselines = _BASELINES.read(self.node) or {}
        for tree in self.move.trees:
            copy = self.move.new_path(tree)
            self._create_parents(tree)
            self.cluster.progress(f"'{tree}' is copied")
            # Without a baseline, nothing in the copy counts as current.
            baselines[copy] = copying.discard_outdated(tree, copy, baselines.get(copy, Baseline()))
            copying.sync(copy)
            _BASELINES.write(self.node, baselines)
            copying.update(tree, copy, self.lock, self.cluster.progress)

    def _create_parents(self, tree: str) -> None:
        try:
            os.makedirs(os.path.dirname(self.move.destination), exist_ok=True)
        except OSError as error:
            raise ClientError(f"cannot create '{error.filename}': {error.strerror}") from None
        for parent in checks.parents_of(self.move, tree):
            if not os.path.exists(self.move.new_path(parent)):
                copying.create_like(parent, self.move.new_path(parent), self.lock)

    def _copy_until_equal(self) -> None:
        """End only after a copy during which nothing has changed."""
        for _ in range(_LAST_COPIES_MAX):
            self._wait_for_writers()
            # Until then, the clients' last writes would count as changes during the copy.
            sleep_until(time.monotonic() + copying.CLOCK_MARGIN_S)
            self._copy()
            changed = self._find_late_change()
            if not changed:
                break
        else:
            raise ClientError(f"cannot move {changed!r}: a program of this host keeps changing it")
        self._reserve_space()
        copied_ns = max(copying.sync(self.move.new_path(tree)) for tree in self.move.trees)
        checks.require_mounted(self.move)
        self._store(replace(self.move, stage=Stage.SWITCHING, copied_ns=copied_ns))

    def _wait_for_writers(self) -> None:
        self.cluster.progress("the servers have closed the files")
        for _ in attempts(_POLL_INTERVAL_S, _WRITERS_TIMEOUT_S):
            if not (writer := writers.find_writer(self.move.trees)):
                return
        raise ClientError(f"cannot move the files: {writer}")

    def _find_late_change(self) -> str:
        """An old file that has changed since the last copy began, or ""."""
        baselines = _BASELINES.read(self.node) or {}
        for tree in self.move.trees:
            baseline = baselines.get(self.move.new_path(tree))
            is_retired = os.path.islink(tree) or not os.path.exists(tree)
            if baseline and not is_retired and (changed := copying.find_changed(tree, baseline.since_ns)):
                return changed
        return ""

    def _reserve_space(self) -> None:
        switched = entries.switch(change.read(self.cluster).document, self.move)
        for target in select(Target, switched).values():
            for lun in target.luns:
                if any(is_within(lun.file, self.move.new_path(tree)) for tree in self.move.trees):
                    lun_files.reserve(lun)

    # -- the entries -----------------------------------------------------------------------------

    def _close(self) -> None:
        def edit(document: Document, move: Move) -> Changes:
            self._store(replace(entries.remember(document, move), stage=Stage.CLOSING))
            return entries.close(document, move)

        self.cluster.progress("the shares, exports and LUNs are closed")
        _commit(self.cluster, self.move, edit).require_success("cannot close them")
        self._settled()

    def _switch(self) -> None:
        def edit(document: Document, move: Move) -> Changes:
            for value in entries.serving(document, move.trees).values():
                if not entries.is_closed(value):
                    raise ClientError(f"cannot go on while {value} serves the old files: close it again")
            return entries.switch(document, move)

        self.cluster.progress("they are served at their new place")
        outcome = _commit(self.cluster, self.move, edit)
        outcome.require_success("cannot serve the new files")
        for value in entries.switch(self._settled(), self.move).values():
            raise ClientError(f"cannot serve {value}: the node has refused it; see its log")
        self.warnings += outcome.warnings
        self.notes += outcome.notes

    def _settled(self) -> Document:
        """The document, once the node has applied or rolled back all changes."""
        for _ in attempts(_POLL_INTERVAL_S, self.cluster.limit_s):
            document = change.read(self.cluster).document
            if not document.under_way():
                return document
        raise ClientError("cannot go on: the node has not applied all changes; see 'ctdbctl status'")

    def _may_go_back(self) -> bool:
        """Whether the old files are still the valid ones: the new ones are neither served nor changed."""
        if self.move.stage is not Stage.SWITCHING:
            return True
        copies = list(map(self.move.new_path, self.move.trees))
        if entries.serving(self._settled(), copies) or any(map(os.path.islink, self.move.trees)):
            return False
        # The plan's probes change directories.
        since_ns = self.move.copied_ns + 1
        return not any(copying.find_changed(each, since_ns, with_directories=False) for each in copies)

    def _go_back(self) -> str:
        """Open the old files again if that loses nothing. Returns what the administrator has to know."""
        repeat = f"repeat 'ctdbctl move-files {self.move.arguments}'"
        with suppress(CtdbpyError):
            if self._may_go_back():
                self._store(replace(self.move, stage=Stage.CLOSING))
                _commit(self.cluster, self.move, entries.reopen).require_success("cannot open them")
                self._settled()
                self._store(replace(self.move, stage=Stage.COPYING, closed={}))
                return f"clients have the old files again; after the repair, {repeat}"
        return f"some shares, exports or LUNs stay closed until you {repeat}"

    # -- the old files ---------------------------------------------------------------------------

    def _retire_old_files(self) -> None:
        """Put a link in their place, so that programs of this host do not go on writing to them."""
        if changed := self._find_late_change():
            self.warnings.append(f"a program of this host has changed {changed!r} after the last copy")
        for tree in self.move.trees:
            old = tree + checks.OLD_SUFFIX
            try:
                if os.path.lexists(tree) and not os.path.islink(tree):
                    os.rename(tree, old)
                with suppress(FileExistsError):
                    os.symlink(self.move.new_path(tree), tree)
            except OSError as error:
                old = tree
                self.warnings.append(
                    f"cannot replace {tree!r} by a link: {error.strerror}; no program may use it any more"
                )
            self.notes.append(f"{self.move.new_path(tree)!r} is served; the old files stay in {old!r}")


def _commit(
    cluster: Cluster, move: Move, edit: Callable[[Document, Move], Changes], *, is_dry_run: bool = False
) -> Outcome:
    """Change the entries, but not the permissions and settings that the plan chooses for new ones."""
    asked: Changes = {}

    def remembered_edit(current: Current) -> Changes:
        nonlocal asked
        asked = edit(current.document, move)
        return asked

    def review(planned: Outcome) -> None:
        for key, steps in planned.steps.items():
            planned.steps[key] = [each for each in steps if each["operation"] == Operation.COMPLETE_ACL]
        wanted = select(Export, asked)
        for key, export in select(Export, planned.changes).items():
            planned.changes[key] = replace(export, manage_gids=wanted[key].manage_gids)

    # As with `share set`, a share keeps what was changed by hand.
    keep = list(entries.serving(change.read(cluster).document, move.trees))
    return change.change(
        cluster,
        remembered_edit,
        with_shares=True,
        keep=keep,
        is_strict=False,
        is_dry_run=is_dry_run,
        review=review,
    )
