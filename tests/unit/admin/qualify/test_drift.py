# SPDX-License-Identifier: GPL-3.0-or-later
"""`status` says when the cluster last passed, and what has changed on this node since then."""

from __future__ import annotations

import json
import time
from dataclasses import replace
from pathlib import Path

import pytest

from ctdbpy.admin.commands.cluster import ClusterStatus, Verdict
from ctdbpy.admin.commands.states import NodeState
from ctdbpy.admin.qualify import saved_reports
from ctdbpy.admin.qualify.drift import last_qualification, with_qualification
from ctdbpy.admin.qualify.report import CheckOutcome, CheckResult, NodeInfo, Report
from ctdbpy.admin.qualify.versions import mount_facts, versions
from ctdbpy.api.qualification import QualificationCache

STATUS = ClusterStatus(
    Verdict("OK", "OK: 2 nodes serve"),
    this_node=0,
    run_state="RUNNING",
    leader=0,
    recovery_mode="NORMAL",
    generation=1,
    lmasters=(0, 1),
    quorum=None,
    nodes=tuple(NodeState(pnn, f"10.0.0.{pnn}", "OK", pnn == 0, pnn == 0) for pnn in (0, 1)),
    notes=("a note",),
)


@pytest.fixture
def report(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Report:
    """Node 0 is this host, and has passed just now."""
    monkeypatch.setenv("CTDB_TEST_MODE", "1")
    monkeypatch.setenv("CTDB_BASE", str(tmp_path))
    nodes = tuple(NodeInfo(pnn, "", "", versions(), mount_facts(str(tmp_path))) for pnn in (0, 1))
    passed = CheckResult("places.same", "one file system", CheckOutcome.PASSED)
    return Report(str(tmp_path), time.time() + 60, 1, "quick", True, nodes, (passed,))


def keep(report: Report) -> None:
    saved_reports.save(json.dumps(report.as_data()), saved_reports.file_name(report))


def test_without_a_run_status_says_nothing_about_it(report: Report) -> None:
    assert last_qualification(0, {0: {}, 1: {}}) is None
    assert with_qualification(STATUS) == QualificationCache().add_to(STATUS) == STATUS


def test_status_says_when_the_cluster_passed(report: Report) -> None:
    keep(report)
    answer = with_qualification(STATUS)
    assert answer.qualification is not None
    assert (answer.qualification.verdict, answer.qualification.changes) == ("qualified", ())
    assert answer.notes == ("a note", answer.qualification.text)
    assert answer.qualification.text.startswith(f"{report.path} was qualified on 2")
    # The API and the web page say the same.
    assert QualificationCache().add_to(STATUS) == answer


def test_what_has_changed_since_then_is_named(report: Report) -> None:
    before = replace(report.nodes[0], versions={**report.nodes[0].versions, "kernel": "2.6.9"})
    keep(replace(report, nodes=(before,)))
    found = last_qualification(0, {0: {}, 1: {}, 2: {}})
    assert found is not None
    new, kernel = found.changes
    assert new == "node 1, 2 are new"
    assert kernel == f"kernel {versions()['kernel']} instead of 2.6.9"
    assert found.text.endswith("Test again")


def test_another_kernel_or_release_of_any_node_is_named(report: Report) -> None:
    keep(report)
    kernel = versions()["kernel"]
    found = last_qualification(0, {0: {}, 1: {"kernel": "7.1", "version": versions()["ctdbpy release"]}})
    assert found is not None
    assert found.changes == (f"node 1: kernel 7.1 instead of {kernel}",)


def test_a_run_of_a_few_tests_does_not_count_and_a_failure_does(report: Report) -> None:
    keep(replace(report, is_whole=False))
    assert last_qualification(0, {0: {}, 1: {}}) is None
    failed = replace(report.results[0], outcome=CheckOutcome.FAILED)
    keep(replace(report, results=(failed,), tested_at=report.tested_at + 1))
    found = last_qualification(0, {0: {}, 1: {}})
    assert found is not None and "is not qualified" in found.text and "--last" in found.text
