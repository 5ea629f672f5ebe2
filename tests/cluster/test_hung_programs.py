# SPDX-License-Identifier: GPL-3.0-or-later
"""A timeout holds although the program waits for a file system, where no signal reaches it."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from ctdbpy.lab import Lab

ENVIRONMENT = {"PYTHONPATH": str(Path(__file__).resolve().parents[2])}
CALLER = """
import os
from ctdbpy.errors import ProgramTimeout
from ctdbpy.programs import run_forked, run_program
try:
    {call}
except ProgramTimeout:
    print('timeout')
"""


@pytest.mark.release
@pytest.mark.skipif(not os.path.exists("/dev/fuse"), reason="needs /dev/fuse")
def test_the_caller_goes_on_and_its_output_ends():
    calls = (
        "run_program(['stat', '/mnt'], timeout_s=1)",
        "run_program(['stat', '/mnt'], timeout_s=1, has_pipe=True)",
        "run_forked(lambda: os.stat('/mnt').st_size, timeout_s=1, title='stat')",
    )
    with Lab(nodes=1, clients=0) as lab:
        argv = [sys.executable, "-m", "tests.cluster.hung_mount", "/mnt"]
        mount = lab.spawn("n0", argv, lab.path("n0", "/tmp/hung"), env=ENVIRONMENT)
        try:
            lab.wait_for("n0", "grep '^hung /mnt' /proc/mounts")
            for call in calls:
                assert (
                    lab.shell("n0", f'{sys.executable} -c "{CALLER.format(call=call)}" | cat') == "timeout\n"
                )
            states = lab.shell("n0", "ps -eo stat=").split()
            assert [each[0] for each in states].count("D") == len(calls)
        finally:
            mount.kill()
