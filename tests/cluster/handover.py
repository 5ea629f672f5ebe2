# SPDX-License-Identifier: GPL-3.0-or-later
"""Questions about the hand-over of NFS state on a test bed."""

from __future__ import annotations


def logged(bed, *texts):
    """The lines of all agents that have one of these texts."""
    histories = (bed.lab.path(host, "/run/ctdb/nfs-handover/history").read_text() for host in bed.lab.nodes)
    return {line for each in histories for line in each.splitlines() if any(text in line for text in texts)}


def other_than(bed, host):
    return next(each for each in bed.lab.nodes if each != host)


def check(lockers):
    report = lockers.report(timeout_s=280)
    print(report)
    assert not report.problems
