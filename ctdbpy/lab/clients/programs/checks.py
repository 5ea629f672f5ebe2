# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares what the programs were told with what the cluster has stored."""

from __future__ import annotations

import collections
import sqlite3
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from ctdbpy.lab.clients.programs import worker
from ctdbpy.lab.clients.programs.worker import Step
from ctdbpy.programs import run_program

_TIMEOUT_S: Final = 120.0


@dataclass(frozen=True, slots=True)
class Evidence:
    """One program on one mount. `folder`: a copy of `Program.folder`. `steps`: by side."""

    folder: Path
    side: str
    steps: Mapping[str, Sequence[Step]]

    def values(self, side: str = "") -> list[str]:
        """Return what one side has stored without an error. The default is the side that is checked."""
        return [step.value for step in self.steps.get(side or self.side, ()) if step.value]

    @property
    def common(self) -> Path:
        return self.folder / worker.COMMON / "file"

    def own(self, name: str) -> Path:
        return self.folder / self.side / name


def wrong_data(program: str, evidence: Evidence) -> list[str]:
    """Return what is lost or damaged. What both sides share counts for the affected one."""
    check = _CHECKS.get(program)
    return list(check(evidence)) if check else []


def _check_git(evidence: Evidence) -> Iterator[str]:
    commits = collections.defaultdict(set)
    for repository, number in map(str.split, evidence.values()):
        commits[repository].add(number)
    for repository, numbers in commits.items():
        folder = evidence.own(repository) / ".git"
        for path in folder.rglob("*.lock"):
            yield f"{path.name} is left behind"
        git = ("git", f"--git-dir={folder}")
        fsck = run_program([*git, "fsck", "--no-dangling"], timeout_s=_TIMEOUT_S, check=False)
        if fsck.status != 0:
            yield "git fsck finds damage"
            continue
        log = run_program([*git, "log", "--format=%s"], timeout_s=_TIMEOUT_S, check=False)
        if lost := numbers - set(log.output.split()):
            yield f"commits are lost: {len(lost)}"


def _check_sqlite(evidence: Evidence) -> Iterator[str]:
    if not (committed := evidence.values()):
        return
    try:
        with closing(sqlite3.connect(evidence.common)) as database:
            (verdict,) = database.execute("pragma integrity_check").fetchone()
            stored = collections.Counter(name for (name,) in database.execute("select name from rows"))
    except sqlite3.Error as error:
        yield f"the database is damaged: {error}"
        return
    if verdict != "ok":
        yield f"the database is damaged: {verdict}"
    if count := sum(stored[name] != 1 for name in committed):
        yield f"committed rows are lost or doubled: {count}"


def _check_trees(files: Mapping[str, int], evidence: Evidence) -> Iterator[str]:
    for number in evidence.values():
        folder = evidence.own(number)
        stored = {str(path.relative_to(folder)): _read(path) for path in folder.rglob("*") if path.is_file()}
        if any(stored.get(name) != worker.content(name, size) for name, size in files.items()):
            yield "a copied tree differs"
        for name in sorted(stored.keys() - files.keys()):
            yield f"{name} is left behind"


def _check_fio(evidence: Evidence) -> Iterator[str]:
    flushed_bytes = dict(map(str.split, evidence.values()))
    for number, size in flushed_bytes.items():
        yield from _find_hole(evidence.own(number), int(size))


def _check_dd(evidence: Evidence) -> Iterator[str]:
    for number, blocks in map(str.split, evidence.values()):
        yield from _find_hole(evidence.own(number), int(blocks) * worker.DD_BLOCK_BYTES)


def _find_hole(path: Path, size: int) -> Iterator[str]:
    data = _read(path)[:size]
    if data != worker.PATTERN * (size // len(worker.PATTERN)):
        intact = data.count(worker.PATTERN) * len(worker.PATTERN)
        yield f"a hole behind a successful fsync: {intact} of {size} bytes are right"


def _check_counter(evidence: Evidence) -> Iterator[str]:
    if evidence.side != worker.AFFECTED:
        return
    counts = [int(value) for side in evidence.steps for value in evidence.values(side)]
    if twice := len(counts) - len(set(counts)):
        yield f"updates under a lock are lost: {twice}"
    elif int(_read(evidence.common).strip(b"\0") or 0) < max(counts, default=0):
        yield "the last update under a lock is lost"


def _check_holder(evidence: Evidence) -> Iterator[str]:
    if evidence.side != worker.AFFECTED or not evidence.values(worker.OTHER):
        return
    if any(step.error for step in evidence.steps[worker.AFFECTED]):
        yield "the lock is lost, and its holder has got an error"
    else:
        yield "the lock has two holders, and neither is told"


def _read(path: Path) -> bytes:
    return path.read_bytes() if path.exists() else b""


_CHECKS: Final[dict[str, Callable[[Evidence], Iterator[str]]]] = {
    "git": _check_git,
    "sqlite3": _check_sqlite,
    "tar": partial(_check_trees, worker.TREE),
    "rsync": partial(_check_trees, worker.TREE),
    "cp": partial(_check_trees, worker.MANY_FILES),
    "fio": _check_fio,
    "dd": _check_dd,
    "counter": _check_counter,
    "holder": _check_holder,
}
