# SPDX-License-Identifier: GPL-3.0-or-later
"""Ending the processes that have a lock file open."""

from __future__ import annotations

import signal
import subprocess

from ctdbpy.host.process.file_users import end_users


def user_of(path):
    with path.open("w") as file:
        return subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=file)


def test_only_the_users_of_that_file_are_killed(tmp_path):
    with user_of(tmp_path / "lock") as holder, user_of(tmp_path / "other") as bystander:
        end_users(tmp_path / "lock", grace_s=0)
    assert (holder.returncode, bystander.returncode) == (-signal.SIGKILL, 0)
