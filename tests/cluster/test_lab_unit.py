# SPDX-License-Identifier: GPL-3.0-or-later
"""The lab restarts a daemon as its unit file says."""

from __future__ import annotations

import signal
import sys

import pytest

from ctdbpy.lab import Lab, unit

HANG = """
import os, signal, socket
socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b"READY=1", os.environ["NOTIFY_SOCKET"])
signal.pause()
"""
UNIT = """
StartLimitIntervalSec=10min
StartLimitBurst=3
Restart=on-failure
RestartSec=10ms
RestartPreventExitStatus=2
WatchdogSec=100ms
"""


@pytest.fixture(scope="module")
def lab():
    with Lab(nodes=1, clients=0) as built:
        built.path("n0", "/etc/unit").write_text(UNIT)
        yield built


@pytest.mark.parametrize(
    ("program", "codes"),
    [("exit(0)", [0]), ("exit(2)", [2]), ("exit(75)", [75] * 3), (HANG, [-signal.SIGABRT] * 3)],
    ids=["success", "wrong usage", "failure", "hang"],
)
def test_a_daemon_is_restarted_after_a_failure_up_to_the_start_limit(lab, program, codes):
    argv = [sys.executable, "-IS", unit.__file__, "/etc/unit", sys.executable, "-c", program]
    events = unit.read_events(lab.run("n0", argv, timeout_s=60, check=False).stdout)
    assert [number for _at_s, kind, number in events if kind == unit.ENDED] == codes
    assert (events[-1][1] == unit.START_LIMIT) == (len(codes) == 3)


def test_only_the_main_process_arms_the_watchdog(lab):
    child = HANG.replace("signal.pause()", "import time; time.sleep(0.5)")
    daemon = ["sh", "-c", '"$@"; exit 0', "sh", sys.executable, "-c", child]
    done = lab.run("n0", [sys.executable, "-IS", unit.__file__, "/etc/unit", *daemon], timeout_s=60)
    assert [number for _at_s, kind, number in unit.read_events(done.stdout) if kind == unit.ENDED] == [0]
