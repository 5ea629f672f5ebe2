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


def test_only_what_receives_an_event_makes_one() -> None:
    assert modules_with(r"runtime\.event import Event", r"(?<![\w.])Event\(") == {
        "runtime/run_event.py",
        "servers/storage/mount_watcher.py",
    }


def test_nothing_stands_in_for_a_node_action() -> None:
    assert not modules_with(r"\bSimpleNamespace\(name=")
    assert all(
        name.endswith(("/subject.py", "/declarations.py")) for name in modules_with(r'= Action\(\s*"\w+\.')
    )


def test_the_environment_is_changed_only_for_child_processes() -> None:
    changing = modules_with(r"os\.environb?(\[[^]]*\] =|\.(update|clear|pop|setdefault)\()|del os\.environ")
    for_grpc = {"api/server.py", "cache/__main__.py"}
    assert changing == {"runtime/options.py", "agent/children.py", "admin/migration/agent.py", *for_grpc}
