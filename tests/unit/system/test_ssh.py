# SPDX-License-Identifier: GPL-3.0-or-later
"""An error on another host is told with its repair, also if the login itself fails."""

from __future__ import annotations

import pytest

from ctdbpy.system.ssh import extract_error


@pytest.mark.parametrize(
    ("said", "told"),
    [
        ("Welcome!\nctdbctl: cannot do it: one\ntwo\n", "cannot do it: one\ntwo"),
        ("root@10.0.0.2: Permission denied (publickey).\r\n", "root's ~/.ssh/authorized_keys there"),
        ("Host key verification failed.\n", "run 'ssh 10.0.0.2 true' here once, and confirm the host's key"),
        (
            "@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @\nHost key verification failed.\n",
            "run 'ssh-keygen -R 10.0.0.2' here",
        ),
        ("bash: line 1: ctdbctl: command not found\n", "install the package ctdbpy there"),
        (
            "Usage: ctdbctl cluster new-host\n\nError: No such option '--lines'.\n",
            "install the same package there as here",
        ),
        ("something else\n", "something else"),
        ("", ""),
    ],
)
def test_the_error_comes_with_its_repair(said: str, told: str) -> None:
    assert extract_error(said, "10.0.0.2").endswith(told)
