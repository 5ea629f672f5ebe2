# SPDX-License-Identifier: GPL-3.0-or-later
"""The demos are not silent while they wait."""

from __future__ import annotations

import io

from ctdbpy.admin.demo.screen import Screen
from tests.unit.daemon.conftest import wait_until


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_a_long_step_gets_lines_of_its_own_below_the_progress_bar():
    terminal = Terminal()
    screen = Screen(terminal)
    screen.progress(0.5, "half")
    with screen.keepalive(0.01):
        wait_until(lambda: terminal.getvalue().count("still working\n") >= 2, "it prints again and again")
    assert "half\x1b[K\n" in terminal.getvalue()
