# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev test` runs what its command line names, and each test belongs to one tier."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest

from tests import checks, leftovers, run


def stages(line):
    return [(each.name, each.paths, each.options) for each in run.plan(run.parse(line.split()), cores=2)]


def test_sections_subjects_and_paths_go_to_their_stages():
    assert stages("tidy cluster/test_ocfs2 ./tests/interop/test_tool.py::test_x") == [
        ("unit", ["tests/tidy"], ("--slow-first", "--no-loadscope-reorder")),
        (
            "labs",
            ["tests/cluster/test_ocfs2.py", "tests/interop/test_tool.py::test_x"],
            ("--slow-first", "--no-loadscope-reorder"),
        ),
    ]


def test_words_after_an_option_go_to_pytest_unless_they_are_paths():
    request = run.parse(["fuzz", "-k", "nfs", "tests/tidy", "--deselect", "tests/tidy/test_run.py", "--long"])
    assert request.paths == ["tests/fuzz", "tests/tidy"]
    assert request.pytest_arguments == ["-k", "nfs", "--deselect", "tests/tidy/test_run.py"]
    assert request.tier is run.LONG


def test_only_a_run_without_a_choice_is_whole():
    lines = ("", "--release", "--coverage", "unit", "-x")
    assert [run.parse(line.split()).is_whole for line in lines] == [True, True, True, False, False]


def test_the_large_labs_of_the_release_tier_run_after_the_others():
    small = "not (release(large=True) or release(alone=True))"
    order = ("--slow-first", "--no-loadscope-reorder")
    assert stages("--release cluster") == [
        ("labs", ["tests/cluster"], ("--release", "-m", small, *order)),
        ("large", ["tests/cluster"], ("--release", "-m", "release(large=True)", *order)),
        ("alone", ["tests/cluster"], ("--release", "-m", "release(alone=True)")),
    ]


def test_a_whole_release_run_has_the_same_stages_on_every_day():
    assert [name for name, _, _ in stages("--release")] == ["unit", "labs", "large", "alone"]


def test_a_build_server_builds_the_stacks_after_the_gate_which_builds_none():
    def builders(*words):
        return [(each.name, each.builder) for each in run.plan(run.parse(list(words)), cores=2)]

    assert builders() == [("unit", ""), ("labs", "")]
    assert builders("--ci") == [*builders(), ("ci", "tests.cluster.sambas")]
    assert builders("--ci", "--release") == builders("--release")


@pytest.mark.parametrize(("own", "other"), [("bookworm", "trixie"), ("trixie", "bookworm")])
def test_only_a_whole_release_run_also_tries_the_other_debian(monkeypatch, own, other):
    monkeypatch.setattr(run.platform, "freedesktop_os_release", lambda: {"VERSION_CODENAME": own})
    lines = ("", "--ci", "--release nfs", "--release", "--long")
    assert [run.other_suite(run.parse(line.split())) for line in lines] == [None, None, None, other, other]


@pytest.fixture
def without_namespaces(tmp_path, monkeypatch):
    """`unshare` fails as under a container's seccomp filter."""
    program = tmp_path / "unshare"
    program.write_text("#!/bin/sh\necho 'unshare: unshare failed: Operation not permitted' >&2; exit 1\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.delenv("CTDBPY_REQUIRE_LABS", raising=False)
    monkeypatch.delenv("CI_DEBIAN", raising=False)


@pytest.mark.parametrize("line", [".ci/run fuzz", "./dev demo --fs cephfs", "./dev soak"])
def test_what_needs_the_lab_refuses_before_the_set_up(without_namespaces, line):
    argv = line.split()
    if not (os.path.exists(checks.PYTHON) and (checks.ROOT / argv[0]).exists()):
        pytest.skip("needs a clone that ./dev has set up")
    done = subprocess.run(argv, cwd=checks.ROOT, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    assert re.search(r"cannot create namespaces here \(Operation not permitted\)|is not root", done.stderr)


def test_without_namespaces_the_other_tests_run_and_the_labs_are_named(without_namespaces):
    program = """
import sys
from tests import run
run.Run._run_stage = lambda self, stage: print("ran", stage.name) or 0
sys.exit(run.Run(run.parse(["fuzz", "cluster"])).run())
"""
    output = subprocess.check_output([sys.executable, "-c", program], cwd=checks.ROOT, text=True)
    assert re.findall(r"ran (\w+)", output) == ["unit"]
    assert re.search(r"labs +skipped \(cluster, interop\), because \w", output)


def test_shell_scripts_are_found_by_name_and_by_first_line():
    found = set(checks.shell_scripts())
    assert {"dev", ".ci/run", "eventscripts/functions", "tests/interop/upstream.sh"} <= found
    assert "benchmarks/smb" not in found


TIERS = """
import pytest
def test_gate(): pass
@pytest.mark.ci
def test_ci(): pass
@pytest.mark.release
def test_release(): pass
@pytest.mark.long
class TestLong:
    def test_long(self): pass
    @pytest.mark.release
    def test_chosen(self): pass
@pytest.mark.release
@pytest.mark.parametrize("case", ["first", pytest.param("further", marks=pytest.mark.long)])
def test_cases(case): pass
"""


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ([], "gate"),
        (["--ci"], "gate ci"),
        (["--release"], "gate ci release chosen cases[first]"),
        (["--long"], "gate ci release long chosen cases[first] cases[further]"),
    ],
)
def test_the_closest_marker_decides_the_tier(tmp_path, options, expected):
    (tmp_path / "test_it.py").write_text(TIERS)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n  ci\n  long\n  release\n")
    argv = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "--collect-only", "-q", *options]
    environ = {
        **os.environ,
        leftovers.MARK_VARIABLE: str(tmp_path),
        "PYTHONPATH": str(checks.ROOT),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    output = subprocess.check_output(argv, cwd=tmp_path, env=environ, text=True)
    assert re.findall(r"::test_(\S+)", output) == expected.split()
