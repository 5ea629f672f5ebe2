# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes the page from the results, and from the prose in `performance.md.in`.

The prose has `{{NAME}}` for a table or for the machine, and `{{run NAME}}` for the command of a run.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from benchmarks.performance_page import fault_tables, speed_tables
from benchmarks.performance_page.errors import PageError
from benchmarks.performance_page.runs import RUNS
from benchmarks.performance_page.series import Find, Series
from benchmarks.performance_page.store import Result

PROSE: Final = Path(__file__).with_name("performance.md.in")
TABLES: Final[Mapping[str, Callable[[Find], str]]] = {
    "power": fault_tables.power,
    "other faults": fault_tables.other_faults,
    "programs by SMB": fault_tables.programs_by_smb,
    "programs by NFS": fault_tables.programs_by_nfs,
    "office": fault_tables.office,
    "recoveries": fault_tables.recoveries,
    "clustering": speed_tables.clustering,
    "writes": speed_tables.writes,
    "handles": speed_tables.handles,
    "node": speed_tables.node,
    "cache": speed_tables.cache,
}


def render(results: Mapping[str, Result]) -> str:
    """Return the page. `results` are of one origin. Raises `PageError` if a run or a figure is missing."""
    if missing := [run.name for run in RUNS if run.name not in results]:
        raise PageError(f"cannot write the page: these runs have no result: {' '.join(missing)}")

    def find(run: str, subject: str, column: str) -> Series:
        return Series(run, results[run].samples, subject, column)

    parts = {name: table(find) for name, table in TABLES.items()}
    parts |= {f"run {run.name}": run.command for run in RUNS}
    parts["machine"] = results[RUNS[0].name].origin.machine
    return re.sub(r"\{\{(.+?)\}\}", lambda found: parts[found[1]], PROSE.read_text(encoding="utf-8"))
