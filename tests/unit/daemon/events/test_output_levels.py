# SPDX-License-Identifier: GPL-3.0-or-later
"""What our scripts print on their way to success is no error."""

from __future__ import annotations

from logging import ERROR, WARNING
from pathlib import Path

import pytest

from ctdbpy.daemon.events.output_levels import SHIPPED_SCRIPTS, level_of
from ctdbpy.host.logging.lines import NOTICE
from ctdbpy.host.scripts import ScriptResult


@pytest.mark.parametrize(
    ("script", "status", "line", "level"),
    [
        ("50.samba", 0, "smbd is started again", WARNING),
        ("05.system", 0, "NOTICE: memory is back at 50 %", NOTICE),
        ("50.samba", 0, "TROUBLE: a share is closed", WARNING),
        ("50.samba", 0, "TROUBLE: clients cannot work: no domain", ERROR),
        ("50.samba", 1, "smbd does not answer", ERROR),
        ("55.site", 0, "NOTICE: done", ERROR),
    ],
)
def test_a_line_has_the_level_of_its_weight(script, status, line, level):
    assert level_of(ScriptResult(script, 0.0, 0.0, status), line) == level


def test_all_shipped_scripts_are_known():
    scripts = (Path(__file__).parents[4] / "eventscripts").glob("*.script")
    assert {each.stem for each in scripts} == SHIPPED_SCRIPTS
