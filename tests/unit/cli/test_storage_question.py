# SPDX-License-Identifier: GPL-3.0-or-later
"""`cluster init` proposes the storage driver for the mounted file system, and sets none unasked."""

from __future__ import annotations

import sys

import click
import pytest

from ctdbpy.admin.bootstrap.plan import cluster_file
from ctdbpy.cli.ctdbctl.cluster import questions
from ctdbpy.cli.ctdbctl.cluster.questions import InitOptions, Questions
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.config.yaml.writer import format_cluster
from tests.unit.admin.bootstrap.test_plan import TWO, host


@pytest.mark.parametrize(
    ("is_terminal", "given", "driver"), [(True, None, "cephfs"), (False, None, ""), (False, "none", "none")]
)
def test_a_driver_is_set_by_an_answer_or_by_the_option(monkeypatch, is_terminal, given, driver):
    monkeypatch.setattr(questions, "detect_driver", lambda: "cephfs")
    monkeypatch.setattr(click, "prompt", lambda _question, default, err: default)
    for stream in (sys.stdin, sys.stderr):
        monkeypatch.setattr(stream, "isatty", lambda: is_terminal)
    reports = [host(1), host(2)]
    answers = Questions(Session(), reports[0], InitOptions(storage_driver=given)).answers(TWO, reports)
    text = format_cluster(cluster_file(TWO, reports, answers))
    assert (f"storage driver: {driver}" in text) is bool(driver)
