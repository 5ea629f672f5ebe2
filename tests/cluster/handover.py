# SPDX-License-Identifier: GPL-3.0-or-later
"""Questions about the hand-over of NFS state on a test bed."""

from __future__ import annotations


def logged(bed, *texts):
    """The lines of all nodes' hand-overs that have one of these texts."""
    lines = (line for host in bed.lab.nodes for line in bed.cluster.log(host).read_text().splitlines())
    return {line for line in lines if "nfs-handover: " in line and any(text in line for text in texts)}


def lock_node(bed, asked="n0"):
    return "n" + bed.cluster.tool(asked, "pfetch", "ctdb_nfs.tdb", "lock-node").stdout.split()[0]


def other_than(bed, host):
    return next(each for each in bed.lab.nodes if each != host)


def check(lockers):
    report = lockers.report(timeout_s=280)
    print(report)
    assert not report.problems
