# SPDX-License-Identifier: GPL-3.0-or-later
"""A helper takes over from that of an earlier daemon."""

from __future__ import annotations

import signal
import socket
import subprocess
import sys

import pytest

from ctdbpy.errors import HostError
from ctdbpy.host.process.pidfile import find_holder
from ctdbpy.host.process.succession import take_over

_HELPER = """
import socket, sys
from pathlib import Path
from ctdbpy.host.process.succession import take_over

daemon = socket.socket(fileno=0)
print(take_over(Path(sys.argv[1]), daemon, grace_s=float(sys.argv[2])), flush=True)
daemon.recv(1)
"""


@pytest.fixture
def start(tmp_path):
    """Starts a helper. Returns it, its daemon's socket, and whether it has taken over."""
    started = []

    def start_helper(grace_s=0.0, *, has_daemon=True):
        ours, theirs = socket.socketpair()
        if not has_daemon:
            ours.close()
        with theirs:
            argv = [sys.executable, "-c", _HELPER, str(tmp_path / "lock"), str(grace_s)]
            process = subprocess.Popen(argv, stdin=theirs, stdout=subprocess.PIPE, text=True)
        started.append((process, ours))
        return process, ours, process.stdout.readline() == "True\n"

    yield start_helper
    for process, ours in started:
        with process, ours:
            process.kill()


def test_a_predecessor_that_does_not_end_is_killed(start, tmp_path):
    old, _, _ = start()
    new, _, has_taken_over = start(0.1)
    assert has_taken_over and old.poll() == -signal.SIGKILL
    assert find_holder(tmp_path / "lock") == new.pid


def test_a_stopped_predecessor_may_finish_its_work(start):
    old, daemon, _ = start()
    old.send_signal(signal.SIGSTOP)
    daemon.close()
    assert start(30)[2]
    assert old.poll() == 0


def test_a_helper_that_starts_late_leaves_its_successor_alone(start, tmp_path):
    new, _, _ = start()
    assert not start(has_daemon=False)[2]
    assert find_holder(tmp_path / "lock") == new.pid


def test_a_file_that_cannot_be_made_is_named(tmp_path):
    with socket.socket(socket.AF_UNIX) as daemon, pytest.raises(HostError, match=r"cannot lock .*/none/lock"):
        take_over(tmp_path / "none" / "lock", daemon)
