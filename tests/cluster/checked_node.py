# SPDX-License-Identifier: GPL-3.0-or-later
"""What tests of health checks do on a bed of one node."""

from __future__ import annotations

import re
import sys

from tests.releases import ROOT

LIMIT_S = 90
#: The tests wait for several health checks in a row.
FREQUENT_CHECKS = {"MonitorInterval": 2}


def shell(bed, line):
    return bed.lab.run("n0", ["sh", "-c", line], timeout_s=LIMIT_S, check=False)


def run_script(bed, script, event="monitor"):
    """Run an event script by hand. Returns its exit code and its output."""
    environment = f"CTDBPY_PYTHON={sys.executable} PYTHONPATH={ROOT} CTDB_BASE=/etc/ctdb"
    done = shell(bed, f"{environment} /etc/ctdb/events/legacy/{script}.script {event}")
    return done.returncode, done.stdout + done.stderr


def add_script(bed, name, line):
    script = bed.lab.path("n0", f"/etc/ctdb/events/legacy/{name}.script")
    script.write_text(f"#!/bin/sh\n{line}\n")
    script.chmod(0o755)


def fail_before_samba(bed):
    """From now on an earlier script fails, so no `monitor` event reaches 50.samba."""
    add_script(bed, "49.own", '[ "$1" != monitor ]')
    wait_logged(bed, "49.own failed")


def wait_logged(bed, text):
    bed.cluster.wait_logged("n0", re.escape(text), timeout_s=LIMIT_S)


def was_unhealthy(bed):
    return "OK -> UNHEALTHY" in bed.cluster.log("n0").read_text()
