# SPDX-License-Identifier: GPL-3.0-or-later
"""Reports that a node keeps. Every node that was tested has them."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.admin.qualify.report import Report
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError
from ctdbpy.host.files.atomic import replace_file

#: A node keeps this many.
REPORTS_MAX: Final = 20
_DIRECTORY: Final = "qualify"


def directory() -> Path:
    """Where this node keeps its reports."""
    return Paths.from_environment(os.environ).persistent.parent / _DIRECTORY


def save(text: str, name: str) -> None:
    """Store a report, and remove the oldest ones. Raises OSError."""
    folder = directory()
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    replace_file(folder / name, text.encode(), 0o600)
    for each in sorted(folder.glob("*.json"))[:-REPORTS_MAX]:
        each.unlink(missing_ok=True)


def file_name(report: Report) -> str:
    """The name of a report's file. Names sort by time."""
    return f"{report.tested_at:016.3f}.json"


def newest(path: str | None = None) -> Report:
    """The last report, or the last one about this path. Raises ClientError."""
    for report in reports():
        if path is None or Path(report.path) == Path(path):
            return report
    what = f" of '{path}'" if path else ""
    raise ClientError(f"cannot show a report{what}: this node has none; run 'ctdbctl qualify PATH'")


def previous(report: Report) -> Report:
    """The report before this one about the same path. Raises ClientError."""
    for each in reports():
        if Path(each.path) == Path(report.path) and each.tested_at < report.tested_at:
            return each
    raise ClientError(f"cannot compare: this node has no earlier report about '{report.path}'")


def reports() -> Iterator[Report]:
    """All reports of this node, the newest first. Damaged ones are left out."""
    for file in sorted(directory().glob("*.json"), reverse=True):
        with suppress(OSError, ValueError, KeyError, TypeError):
            yield Report.from_data(json.loads(file.read_text(encoding="utf-8")))
