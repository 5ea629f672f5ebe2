# SPDX-License-Identifier: GPL-3.0-or-later
"""When the cluster has last passed the tests, and what is different on its nodes since then."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from ctdbpy.admin.commands.cluster import ClusterStatus, Qualification
from ctdbpy.admin.qualify import saved_reports
from ctdbpy.admin.qualify.report import QualifyVerdict, Report
from ctdbpy.admin.qualify.uses import Use
from ctdbpy.admin.qualify.versions import mount_facts, versions

#: These files change whenever a package is installed.
_PACKAGE_LISTS: Final = (
    "/var/lib/dpkg/status",
    "/var/lib/rpm/rpmdb.sqlite",
    "/usr/lib/sysimage/rpm/rpmdb.sqlite",
)
#: Fields of a node's profile, and their names in reports.
_PROFILE_FIELDS: Final = {"kernel": "kernel", "version": "ctdbpy release"}

#: By pnn, the profile that each node reports. It may be empty.
Profiles = Mapping[int, Mapping[str, str]]


@dataclass(frozen=True, slots=True)
class LastQualification:
    """The last complete run, and what has changed since."""

    report: Report
    changes: tuple[str, ...]

    @property
    def text(self) -> str:
        """A summary in one sentence."""
        when = datetime.fromtimestamp(self.report.tested_at).strftime("%Y-%m-%d %H:%M")
        if self.report.verdict is not QualifyVerdict.QUALIFIED:
            why = "'ctdbctl qualify --last' says why"
            passed = [
                use.label for use in Use if self.report.verdict_for(use).verdict is QualifyVerdict.QUALIFIED
            ]
            but = f", except for {', '.join(passed)}" if passed else ""
            return f"{self.report.path} is {self.report.verdict}{but} (tested on {when}): {why}"
        changes = f"; since then: {'; '.join(self.changes)}. Test again" if self.changes else ""
        return f"{self.report.path} was qualified on {when}{changes}"


def with_qualification(status: ClusterStatus) -> ClusterStatus:
    """Add the last run to a status of this node, and a note about it."""
    last = last_qualification(status.this_node, {node.node: node.profile or {} for node in status.nodes})
    return status if last is None else add_qualification(status, last)


def add_qualification(status: ClusterStatus, last: LastQualification) -> ClusterStatus:
    """Add this run to a status."""
    tested_at = datetime.fromtimestamp(last.report.tested_at, UTC).isoformat(timespec="seconds")
    qualification = Qualification(
        last.report.path, last.report.verdict.value, tested_at, last.changes, last.text
    )
    return replace(status, qualification=qualification, notes=(*status.notes, last.text))


def last_qualification(pnn: int, nodes: Profiles) -> LastQualification | None:
    """What this node, `pnn`, knows about the last run. None if there was none."""
    report = next((each for each in saved_reports.reports() if each.is_whole), None)
    return None if report is None else LastQualification(report, tuple(_changes(report, pnn, nodes)))


def _changes(report: Report, pnn: int, nodes: Profiles) -> Iterator[str]:
    tested = {node.pnn: node for node in report.nodes}
    if new := sorted(set(nodes) - set(tested)):
        yield f"node {', '.join(map(str, new))} {'is' if len(new) == 1 else 'are'} new"
    if pnn in tested:
        # Asking for the versions of packages takes a while, so check first whether any was installed.
        installed = versions(with_packages=_has_new_packages(report.tested_at))
        now = replace(tested[pnn], versions=installed, mount=mount_facts(report.path))
        yield from _differences(tested[pnn].facts, now.facts)
    for other, profile in sorted(nodes.items()):
        if other != pnn and other in tested:
            known = {name: profile[field] for field, name in _PROFILE_FIELDS.items() if profile.get(field)}
            yield from (f"node {other}: {each}" for each in _differences(tested[other].versions, known))


def _differences(before: Mapping[str, str], now: Mapping[str, str]) -> Iterator[str]:
    for name, value in now.items():
        if before.get(name) != value:
            yield f"{name} {value or 'none'} instead of {before.get(name) or 'none'}"


def _has_new_packages(tested_at: float) -> bool:
    return any(os.stat(path).st_mtime > tested_at for path in _PACKAGE_LISTS if Path(path).exists())
