# SPDX-License-Identifier: GPL-3.0-or-later
"""Starts a cluster for `ctdbctl qualify`, and looks at what a run has left."""

from __future__ import annotations

import sys

from ctdbpy.admin.qualify.context import QUICK, QualifyOptions
from ctdbpy.admin.qualify.pool import WorkerPool
from ctdbpy.admin.qualify.report import Report
from ctdbpy.admin.qualify.run import run
from ctdbpy.lab import Lab
from ctdbpy.system.ssh import Host
from tests.cluster.file_systems import PLACE


def start(lab: Lab, *wrapper: str) -> WorkerPool:
    """Workers on all nodes. That of the last node is started by the command `wrapper`."""
    workers = WorkerPool()
    lines = {}
    for pnn, host in enumerate(lab.nodes):
        argv = [sys.executable, "-m", "ctdbpy.lab", "sh", "--name", lab.name, host]
        argv += wrapper if host == lab.nodes[-1] else ()
        lines[pnn] = Host(lab.address(host, "private"), [*argv, "sh", "-c"])
    assert workers.start(lines) == {}
    return workers


def look(lab: Lab, path: str = PLACE, **options: object) -> Report:
    """A quick run on all nodes."""
    workers = start(lab)
    try:
        return run(workers, QualifyOptions(path, QUICK, **options), {}, lambda *_progress: None)  # type: ignore[arg-type]
    finally:
        workers.close()
