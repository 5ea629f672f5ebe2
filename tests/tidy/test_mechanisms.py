# SPDX-License-Identifier: GPL-3.0-or-later
"""Jobs that one module does for all others stay in that module."""

from __future__ import annotations

import re

from tests.tidy import tree


def modules_with(*patterns: str) -> set[str]:
    """The modules of the product that match all these patterns. The lab stands for an administrator."""
    return {
        str(path.relative_to("ctdbpy"))
        for path in tree.modules("ctdbpy")
        if path.parts[1] != "lab" and all(re.search(each, tree.text(path)) for each in patterns)
    }


def test_one_module_runs_testparm() -> None:
    assert modules_with(r'"(/[\w/]+/)?testparm("| -)') == {"servers/smb/testparm.py"}


def test_modules_that_find_smb_conf_leave_the_writing_to_conf_files() -> None:
    assert not modules_with(r"\bmain_file\(\)", r"\brewrite_file\b")
