# SPDX-License-Identifier: GPL-3.0-or-later
"""Reports have a verdict, are kept as JSON, and can be compared."""

from __future__ import annotations

import json
from dataclasses import replace
from html.parser import HTMLParser
from pathlib import Path

import pytest

from ctdbpy.admin.qualify import saved_reports, table
from ctdbpy.admin.qualify.html_report import render_html
from ctdbpy.admin.qualify.report import (
    CheckOutcome,
    CheckResult,
    Distribution,
    NodeInfo,
    QualifyVerdict,
    Report,
    compare,
)
from ctdbpy.admin.qualify.uses import Use, uses_of
from ctdbpy.cli.ctdbctl.qualify.text_report import format_changes, format_report
from ctdbpy.errors import ClientError

PASSED = CheckResult(
    "locks.woken",
    "waiters are woken",
    CheckOutcome.PASSED,
    "after 3 ms",
    figures={"turns/s": 100.0},
    distributions={"a waiter gets a free lock": Distribution.of([0.01, 1, 2, 3, 1500])},
    pairs={"median round trip, ms": {"0-1": 0.2, "1-0": 0.3}},
    advice={"vfs objects": "fileid"},
)
FAILED = CheckResult("data.counter", "counters", CheckOutcome.FAILED, "9 are <lost>", "switch & mount")
LIMITED = CheckResult(
    "hints.leases", "leases", CheckOutcome.LIMITED, "none", counts=False, advice={"kernel oplocks": "no"}
)
ABSENT = CheckResult("names.create", "creation", CheckOutcome.NOT_TESTED, "node 2 was lost")
IRRELEVANT = replace(ABSENT, counts=False)
NODE = NodeInfo(0, "alpha", "192.0.2.1", {"kernel": "6.1"}, {"kind": "ocfs2", "source": "/dev/sda"})


def report(*results: CheckResult, **fields: object) -> Report:
    whole = Report("/clusterfs", 1.7e9, 31.0, "quick", True, (NODE,), results)
    return replace(whole, **fields)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("results", "verdict"),
    [
        ([PASSED, LIMITED, IRRELEVANT], QualifyVerdict.QUALIFIED),
        ([PASSED, ABSENT], QualifyVerdict.NOT_TESTED),
        ([PASSED, ABSENT, FAILED], QualifyVerdict.NOT_QUALIFIED),
        ([LIMITED], QualifyVerdict.QUALIFIED),
        ([], QualifyVerdict.NOT_TESTED),
    ],
)
def test_the_verdict_is_that_of_the_worst_result_that_counts(
    results: list[CheckResult], verdict: QualifyVerdict
) -> None:
    assert report(*results).verdict is verdict


def failure(name: str, *rules_out: Use) -> CheckResult:
    return replace(FAILED, name=name, rules_out=rules_out)


ALL_PASSED = [replace(PASSED, name=test.name) for test in table.TESTS]


@pytest.mark.parametrize(
    ("result", "unsafe"),
    [
        (failure("data.append", Use.PROGRAMS), "programs"),
        (failure("data.append"), "smb nfs programs"),
        (failure("names.rename"), "smb nfs programs"),
        (failure("data.turns"), "smb nfs luns programs"),
        (failure("locks.woken"), "nfs luns programs"),
        (failure("files.attributes"), "smb"),
        (failure("nfs.coherent"), "nfs"),
        (failure("network.moves"), "smb nfs luns"),
        (failure("of.a-later-release"), "smb nfs luns programs"),
        (replace(LIMITED, name="data.mapped"), ""),
        (replace(LIMITED, name="data.mapped", rules_out=(Use.PROGRAMS,)), "programs"),
    ],
)
def test_a_failure_rules_out_the_uses_that_need_what_has_failed(result: CheckResult, unsafe: str) -> None:
    whole = Report.from_data(json.loads(json.dumps(report(*ALL_PASSED, result).as_data())))
    verdicts = {name: each["verdict"] for name, each in whole.as_data()["uses"].items()}
    assert verdicts == {use: "not qualified" if use in unsafe.split() else "qualified" for use in Use}


def test_a_use_is_not_tested_if_one_of_its_tests_is_missing_or_none_was_chosen() -> None:
    whole = report(*ALL_PASSED, ABSENT, replace(IRRELEVANT, name="nfs.coherent"))
    assert whole.verdict_for(Use.NFS).not_tested == ("names.create",)
    assert whole.verdict_for(Use.NFS).verdict is QualifyVerdict.NOT_TESTED
    assert whole.verdict_for(Use.LUNS).verdict is QualifyVerdict.QUALIFIED
    assert report(PASSED).verdict_for(Use.SMB).verdict is QualifyVerdict.NOT_TESTED


def test_a_report_of_an_earlier_release_gets_verdicts_for_the_uses_in_all_formats() -> None:
    data = json.loads(json.dumps(report(*ALL_PASSED, failure("data.append"), LIMITED).as_data()))
    del data["uses"]
    for each in data["results"]:
        del each["rules_out"]
    old = Report.from_data(data)
    lines = [" ".join(line.split()) for line in format_report(old).splitlines()]
    assert "for SMB: not qualified (failed data.append; limited by hints.leases)" in lines
    assert "for LUNs: qualified" in lines
    assert '>LUNs</td><td class="name good">qualified<' in render_html(old)


def test_the_manual_names_the_uses_of_each_test() -> None:
    text = (Path(__file__).parents[4] / "docs/reference/qualify.md").read_text()
    rows = {
        line.split("`")[1]: line.split("|")[-2].strip()
        for line in text.splitlines()
        if line.startswith("| `")
    }
    for test in table.TESTS:
        labels = [use.label.split()[0] for use in uses_of(test.name)]
        assert rows[test.name] == ("all" if len(labels) == len(Use) else ", ".join(labels)), test.name


def test_a_report_reads_itself_again_also_with_fields_of_a_later_release() -> None:
    whole = report(PASSED, FAILED, LIMITED, ABSENT)
    data = json.loads(json.dumps(whole.as_data()))
    assert Report.from_data(data).as_data() == whole.as_data()
    data["results"][0]["mood"] = data["nodes"][0]["mood"] = data["mood"] = "good"
    assert Report.from_data(data).as_data() == whole.as_data()


def test_a_distribution_keeps_what_the_picture_needs() -> None:
    found = Distribution.of([5.0] * 98 + [50.0, 500.0])
    assert (found.count, found.median_ms, found.max_ms) == (100, 5.0, 500.0)
    assert [count for _edge, count in found.edges_ms()] == [98, 1, 1]
    assert all(
        edge <= value < edge * 1.3 for (edge, _), value in zip(found.edges_ms(), (5, 50, 500), strict=True)
    )


def test_advice_for_several_modules_goes_together() -> None:
    other = replace(LIMITED, advice={"vfs objects": "acl_xattr fileid", "kernel oplocks": "no"})
    assert report(PASSED, other).advice == {"vfs objects": "fileid acl_xattr", "kernel oplocks": "no"}


def test_the_text_has_the_verdict_first_and_then_what_to_do() -> None:
    lines = format_report(report(PASSED, LIMITED, FAILED)).splitlines()
    assert lines[0].startswith("/clusterfs: NOT QUALIFIED (quick test of 1 node, ")
    assert lines[1:3] == ["FAILED: counters: 9 are <lost>", "    repair: switch & mount"]
    assert "    kernel oplocks = no" in lines


class _Balance(HTMLParser):
    """Notes elements that are not closed, and all text."""

    def __init__(self) -> None:
        super().__init__()
        self.open: list[str] = []
        self.text = ""

    def handle_starttag(self, tag: str, attrs: object) -> None:
        if tag not in ("meta", "br"):
            self.open.append(tag)

    def handle_startendtag(self, tag: str, attrs: object) -> None:
        pass

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.text += data


def test_the_page_is_whole_and_quotes_what_was_found() -> None:
    page = render_html(report(PASSED, FAILED, LIMITED))
    found = _Balance()
    found.feed(page)
    assert found.open == []
    assert "9 are <lost>" in found.text and "kernel oplocks = no" in found.text
    assert page.count("<rect") == 5
    assert "<script" not in page and "http" not in page


def test_two_runs_differ_in_versions_results_and_clear_figures() -> None:
    before = report(PASSED, LIMITED)
    slower = replace(PASSED, figures={"turns/s": 50.0})
    newer = replace(NODE, versions={"kernel": "6.12"})
    after = report(slower, replace(LIMITED, outcome=CheckOutcome.PASSED), nodes=(newer,))
    found = {each.subject: (each.before, each.after) for each in compare(before, after)}
    assert found == {
        "node 0: kernel": ("6.1", "6.12"),
        "hints.leases": ("limited", "passed"),
        "locks.woken: turns/s": ("100", "50"),
    }
    assert "6.12" in format_changes(before, after, compare(before, after))
    assert (
        compare(before, replace(before, results=(replace(PASSED, figures={"turns/s": 90.0}), LIMITED))) == []
    )


def test_a_node_keeps_the_newest_reports(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CTDB_TEST_MODE", "1")
    monkeypatch.setenv("CTDB_BASE", str(tmp_path))
    with pytest.raises(ClientError, match=r"this node has none"):
        saved_reports.newest()
    kept = [report(PASSED, tested_at=1e9 + number) for number in range(saved_reports.REPORTS_MAX + 3)]
    for each in kept:
        saved_reports.save(json.dumps(each.as_data()), saved_reports.file_name(each))
    (saved_reports.directory() / "999999999999.json").write_text("{")
    assert len([*saved_reports.reports()]) == saved_reports.REPORTS_MAX
    assert saved_reports.newest("/clusterfs").tested_at == kept[-1].tested_at
    assert saved_reports.previous(kept[-1]).tested_at == kept[-2].tested_at
    with pytest.raises(ClientError, match=r"of '/elsewhere'"):
        saved_reports.newest("/elsewhere")
