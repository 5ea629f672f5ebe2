# SPDX-License-Identifier: GPL-3.0-or-later
"""The parts of `--long` have each case once, and are of equal length."""

from __future__ import annotations

from collections import Counter

from tests import parts
from tests.parts import PARTS, Length

RESULTS = """<testsuites><testsuite>
<testcase classname="tests.cluster.test_a.TestIt" name="test_one[a::b]" time="10"/>
<testcase classname="tests.cluster.test_a" name="test_two" time="30"/>
<testcase classname="tests.cluster.test_a" name="test_fails" time="900"><failure/></testcase>
<testcase classname="tests.cluster.test_a" name="test_of_the_gate" time="900"/>
</testsuite></testsuites>"""


def test_parts_differ_by_a_case_or_two_however_unequal_the_files_are():
    files = {"a": (90, 100), "b": (1, 60), "c": (600, 1), "d": (200, 45), "e": (3, 20)}
    lengths = {file: Length(cases * case_s) for file, (cases, case_s) in files.items()}
    seconds = Counter()
    for file, (cases, case_s) in files.items():
        assigned = parts.assign(file, cases, lengths)
        assert len(assigned) == cases
        assert assigned == sorted(assigned), "neighbours stay together, because they may share a lab"
        for part in assigned:
            seconds[part] += case_s
    assert set(seconds) == set(range(PARTS))
    assert max(seconds.values()) - min(seconds.values()) <= 200


def test_a_file_that_the_table_lacks_is_in_one_part():
    (part,) = set(parts.assign("new", 5, {"old": Length(100)}))
    assert part in range(PARTS)


def test_results_replace_estimates_and_earlier_measurements_stay(tmp_path):
    (tmp_path / "labs.xml").write_text(RESULTS)
    cases = [
        *(
            f"tests/cluster/test_a.py::{name}"
            for name in ("TestIt::test_one[a::b]", "test_two", "test_fails")
        ),
        *(f"tests/cluster/test_{name}.py::test_it" for name in "bc"),
    ]
    earlier = {f"tests/cluster/test_{name}.py": Length(7) for name in ("a", "b", "gone")}
    parts.write_table(parts.measure(cases, [tmp_path / "labs.xml"], earlier), tmp_path / "parts.txt")
    assert parts.read_table(tmp_path / "parts.txt") == {
        "tests/cluster/test_a.py": Length(60),
        "tests/cluster/test_b.py": Length(7),
        "tests/cluster/test_c.py": Length(40, is_estimated=True),
    }


def test_the_table_names_only_files_that_exist():
    missing = [file for file in parts.read_table() if not (parts.ROOT / file).exists()]
    assert not missing, "run python -m tests.parts"
