# SPDX-License-Identifier: GPL-3.0-or-later
"""The performance page has its figures from the results, marks what is worse, and has no holes."""

from __future__ import annotations

import re
from collections import defaultdict
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from benchmarks.figures import Sample
from benchmarks.performance_page import cells, rendering
from benchmarks.performance_page.errors import PageError
from benchmarks.performance_page.origin import Origin
from benchmarks.performance_page.runs import RUNS
from benchmarks.performance_page.series import Series
from benchmarks.performance_page.store import Result

ROOT = Path(__file__).resolve().parents[3]
PAGE = ROOT / "docs/reference/performance.md"
HERE = Origin("2 cores of an abacus", "host", "product", "commit")
COUNTS = ("still_waits", "sessions_lost", "errors", "writes_lost", "locks_lost", "wrong_data")


def invent(draw):
    """Results with one round of each figure that a table asks for. Nothing is lost in them."""
    asked = defaultdict(lambda: defaultdict(dict))

    class Inventing(Series):
        @property
        def rounds(self):
            return [Sample(self.subject, self.column, asked[self.run][self.subject, self.column])]

        def _find(self, metric):
            return [self.rounds[0].values.setdefault(metric, 0 if metric in COUNTS else draw())]

    for table in rendering.TABLES.values():
        table(lambda run, subject, column: Inventing(run, [], subject, column))
    return {
        run: Result("", HERE, 0, [Sample(*key, values) for key, values in samples.items()])
        for run, samples in asked.items()
    }


def seeded(seed):
    random = Random(seed)
    return invent(lambda: round(10 ** random.uniform(-1, 3), 2))


def even(run="", column="", **values):
    """The page if all figures are 10, except these of one column."""
    results = invent(lambda: 10.0)
    for sample in results[run].samples if run else ():
        if sample.column.startswith(column):
            sample.values.update(values)
    return rendering.render(results)


def anchors(text):
    headings = re.findall(r"(?m)^#+ (.+)$", text)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_each_run_calls_a_benchmark_and_each_run_and_table_is_on_the_page():
    assert sorted(seeded(1)) == sorted(run.name for run in RUNS)
    assert all((ROOT / "benchmarks" / run.argv[0]).is_file() for run in RUNS)
    assert all(f"{{{{{name}}}}}" in rendering.PROSE.read_text() for name in rendering.TABLES)


def test_only_the_tables_and_the_machine_come_from_the_results():
    def prose(page):
        return [line for line in page.splitlines() if not line.startswith("|")]

    one, other = rendering.render(seeded(1)), rendering.render(seeded(2))
    assert prose(one) == prose(other)
    assert HERE.machine in one
    assert "{{" not in one
    common = set(one.splitlines()) & set(other.splitlines())
    assert not [line for line in common if re.search(r"\| [\d.,]+( \w+)? \|", line)]


def test_links_to_and_from_the_page_work():
    page = even()
    for path in [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]:
        assert set(re.findall(r"performance\.md#([\w-]+)", path.read_text())) <= anchors(page), path
    for target, anchor in re.findall(r"\]\(([^)#]+)#?([^)]*)\)", page):
        assert anchor in {"", *anchors((PAGE.parent / target).read_text())}, (target, anchor)


@pytest.mark.parametrize(
    ("run", "column", "values", "bold"),
    [
        ("", "", {}, []),
        ("switch-init", "ctdbpy", {"wait_s": 12.4}, []),
        ("switch-init", "ctdbpy", {"wait_s": 12.6}, ["12.6 s"]),
        ("switch-init", "ctdbpy", {"wait_s": 1, "sessions_lost": 2}, ["1.0 s (2/0)"]),
        ("switch-init", "ctdbpy", {"writes_lost": 1}, ["10.0 s, 1 write lost"]),
        ("switch-init", "ctdbpy", {"still_waits": True}, ["over 10.0 s"]),
        ("switch-ctdbd", "debian", {"wait_s": 60, "errors": 2}, []),
        ("power-fuse-fenced", "ctdbpy", {"wait_s": 20}, ["20.0 s"] * 2),
        ("programs-smb-ctdbpyd", "ctdbpy", {"errors": 2}, ["2 errors, no lock, 10.0 s"] * 3),
        ("office-ctdbpyd", "ctdbpy", {"fill, s": 12, "join, s": 1}, ["12 s"]),
        ("recoveries-ctdbpyd", "ctdbpy 16", {"peak MiB": 200}, ["200 MiB"]),
        ("files-cephfs", "ctdbpy", {"per s": 9}, ["0.90"]),
        ("files-cephfs", "ctdbpy", {"per s": 9.6}, []),
        ("handles", "ctdbpy", {"opens/s": 20}, []),
        ("handles", "debian", {"opens/s": 20}, ["10"] * 2),
        ("node", "ctdbpy", {"PSS MB": 193}, ["193 MB"]),
    ],
)
def test_bold_is_what_is_worse_than_ctdbd(run, column, values, bold):
    assert re.findall(r"\| \*\*(.+?)\*\*", even(run, column, **values)) == bold


def test_wrong_data_is_shown():
    assert even("programs-nfs", "ctdbpy", wrong_data=2).count("10.0 s, 2 cases of wrong data") == 6


@pytest.mark.parametrize("run", [run.name for run in RUNS])
def test_there_is_no_page_without_a_run_or_without_its_figures(run):
    results = seeded(3)
    result = results.pop(run)
    with pytest.raises(PageError, match=f"no result: {run}$"):
        rendering.render(results)
    with pytest.raises(PageError, match=f"--again {run}$"):
        rendering.render({**results, run: replace(result, samples=[])})


def test_a_figure_that_is_no_number_is_a_hole():
    with pytest.raises(PageError, match="'PSS MB'"):
        even("node", "debian", **{"PSS MB": float("nan")})


def test_a_ratio_compares_within_each_round():
    rounds = [("ours", 1), ("theirs", 2), ("ours", 30), ("theirs", 10), ("ours", 8), ("theirs", 16)]
    ours = Series("run", [Sample("work", name, {"per s": rate}) for name, rate in rounds], "work", "ours")
    assert (ours.median("per s"), ours.ratio("per s", replace(ours, column="theirs"))) == (8, 0.5)


@pytest.mark.parametrize(
    ("value", "text"),
    [(0.002, "0.002"), (0.052, "0.05"), (0.999, "1.0"), (4.44, "4.4"), (19.4, "19"), (32824, "32,800")],
)
def test_numbers_are_rounded(value, text):
    assert cells.number(value) == text
