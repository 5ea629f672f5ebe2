# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev bench page` resumes, goes on after a failed run, and refuses results that do not belong together."""

from __future__ import annotations

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks import figures
from benchmarks.figures import Sample
from benchmarks.performance_page import idleness, main, origin, rendering, runs
from benchmarks.performance_page.errors import PageError
from benchmarks.performance_page.origin import Origin
from benchmarks.performance_page.runner import Runner
from benchmarks.performance_page.runs import Run
from benchmarks.performance_page.store import Store
from benchmarks.report import Table

ROOT = Path(__file__).resolve().parents[3]
HERE = Origin("two cores", "host", "product", "commit")
RUNS = [Run(name, f"fake {name}", 60) for name in ("one", "two", "three")]
FIRST_TWO = RUNS[:2]
#: A file `NAME.fails` makes it fail after it has recorded, and `NAME.silent` makes it record nothing.
FAKE = f"""
import pathlib, sys
sys.path.insert(0, {str(ROOT)!r})
from benchmarks import figures
folder, name = pathlib.Path(__file__).parent, sys.argv[1]
with open(folder / "calls", "a") as file:
    print(name, file=file)
print("a table")
if not (folder / (name + ".silent")).exists():
    figures.record(name, "ctdbpy", dict(seconds=1.5))
sys.exit((folder / (name + ".fails")).exists())
"""


@pytest.fixture
def runner(tmp_path, monkeypatch):
    (tmp_path / "fake").write_text(FAKE)
    monkeypatch.setattr(rendering, "render", " ".join)
    return Runner(RUNS, tmp_path, Store(tmp_path), lambda: HERE, lambda: None)


def calls(runner):
    """The benchmarks that have run since the last call."""
    path = runner.programs / "calls"
    names = path.read_text().split() if path.exists() else []
    path.unlink(missing_ok=True)
    return names


def test_a_result_has_the_figures_and_their_origin(runner):
    runner.measure(RUNS[:1])
    result = runner.results()["one"]
    assert (result.origin, result.samples) == (HERE, [Sample("one", "ctdbpy", {"seconds": 1.5})])
    assert runner.store.log(RUNS[0]).read_text() == "a table\n"


def test_a_repeat_runs_only_what_is_missing_and_then_writes_the_page(runner, tmp_path):
    page = tmp_path / "page.md"
    main.update(runner, FIRST_TWO, page)
    assert (calls(runner), page.exists()) == (["one", "two"], False)
    main.update(runner, RUNS, page)
    assert (calls(runner), page.read_text()) == (["three"], "one two three")


@pytest.mark.parametrize("fault", ["fails", "silent"])
def test_a_failed_run_stops_no_other_but_keeps_the_page_as_it_is(runner, tmp_path, fault):
    page, mark = tmp_path / "page.md", tmp_path / f"two.{fault}"
    page.write_text("old")
    mark.touch()
    with pytest.raises(PageError, match=r"have failed: two$"):
        main.update(runner, RUNS, page)
    assert (calls(runner), page.read_text()) == (["one", "two", "three"], "old")
    mark.unlink()
    main.update(runner, RUNS, page)
    assert (calls(runner), page.read_text()) == (["two"], "one two three")


def test_a_run_with_other_arguments_is_measured_again(runner):
    runner.measure(FIRST_TWO)
    changed = [RUNS[0], replace(RUNS[1], arguments="fake two --rounds 2")]
    replace(runner, runs=changed).measure(changed)
    assert calls(runner) == ["one", "two", "two"]


@pytest.mark.parametrize(
    ("change", "reason"),
    [("machine", "another machine"), ("host", "another machine"), ("product", "other code")],
)
def test_results_of_another_origin_are_refused_until_all_are_measured_again(runner, change, reason):
    runner.measure(FIRST_TWO)
    calls(runner)
    there = replace(HERE, **{change: "other"})
    moved = replace(runner, find_origin=lambda: there)
    for attempt in (
        moved.results,
        lambda: moved.measure(RUNS[2:]),
        lambda: moved.measure(RUNS[:1], again=True),
    ):
        with pytest.raises(PageError, match=reason):
            attempt()
    assert (calls(runner), list(runner.results())) == ([], ["one", "two"])
    moved.measure(RUNS, again=True)
    assert [each.origin for each in moved.results().values()] == [there] * 3


def test_a_commit_that_leaves_the_product_alone_keeps_the_results(runner):
    runner.measure(RUNS[:1])
    replace(runner, find_origin=lambda: replace(HERE, commit="later")).measure(FIRST_TWO)
    assert calls(runner) == ["one", "two"]


def test_a_run_during_which_the_product_changes_has_no_result(runner):
    def find_origin():
        return replace(HERE, product="edited") if (runner.programs / "calls").exists() else HERE

    with pytest.raises(PageError, match="has changed"):
        replace(runner, find_origin=find_origin).measure(RUNS)
    assert (calls(runner), runner.results()) == (["one"], {})


def test_each_run_needs_an_idle_machine_and_a_busy_one_costs_no_result(runner):
    def find_work():
        return "a compiler" if (runner.programs / "calls").exists() else ""

    busy = replace(runner, wait_idle=lambda: idleness.wait_idle(find_work))
    for again in (False, True):
        with pytest.raises(PageError, match="busy machine: a compiler"):
            busy.measure(RUNS, again=again)
    assert (calls(runner), list(runner.results())) == (["one"], ["one"])


def test_work_that_ends_is_waited_for():
    answers = iter(["a lab", "a lab", ""])
    idleness.wait_idle(lambda: next(answers))
    assert not list(answers)


def test_a_damaged_result_is_named_and_can_be_replaced(runner, tmp_path):
    (tmp_path / "one.json").write_text("{")
    with pytest.raises(PageError, match="--again one"):
        runner.measure(RUNS)
    runner.measure(RUNS[:1], again=True)
    assert list(runner.results()) == ["one"]


def test_a_second_command_is_refused(runner, tmp_path):
    nested = replace(runner, wait_idle=lambda: main.update(runner, RUNS, tmp_path / "page.md"))
    with pytest.raises(PageError, match="is running"):
        main.update(nested, RUNS, tmp_path / "page.md")


def test_the_list_counts_what_is_left(runner):
    runner.measure(RUNS[:1])
    replace(runner, runs=RUNS[1:], find_origin=lambda: replace(HERE, product="old")).measure(RUNS[1:2])
    *lines, total = main.listing(runner, RUNS)
    assert [line.split()[3] for line in lines] == ["done", "outdated", "to"]
    assert total.startswith("About 2 minutes")


def test_runs_are_chosen_by_patterns():
    assert runs.choose(RUNS, []) == RUNS
    assert runs.choose(RUNS, ["three", "t*"]) == RUNS[1:]
    with pytest.raises(PageError, match="'four'"):
        runs.choose(RUNS, ["one", "four"])


@pytest.mark.programs("git")
@pytest.mark.parametrize(
    ("name", "counts"),
    [
        ("ctdbpy/core/node.py", True),
        ("eventscripts/functions", True),
        ("ctdbpy/core/node.pyc", False),
        ("ctdbpy/lab/bed.py", False),
        ("docs/README.md", False),
    ],
)
def test_only_sources_of_the_product_change_its_digest(tmp_path, name, counts):
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    (tmp_path / ".gitignore").write_text("*.pyc\n")
    before = origin.product_digest(tmp_path)
    (tmp_path / name).parent.mkdir(parents=True)
    (tmp_path / name).write_text("new")
    assert (origin.product_digest(tmp_path) != before) == counts


def test_a_table_with_a_subject_records_each_round(tmp_path, monkeypatch):
    monkeypatch.setenv(figures.VARIABLE, str(tmp_path / "figures"))
    for table in (Table("printed"), Table("recorded", subject="opens")):
        table.add({"debian": {"per s": 1}, "ctdbpy": {"per s": 2}})
    expected = [Sample("opens", "debian", {"per s": 1}), Sample("opens", "ctdbpy", {"per s": 2})]
    assert figures.read(tmp_path / "figures") == expected
