# SPDX-License-Identifier: GPL-3.0-or-later
"""Cuts the tests that `--long` adds into parts of equal length.

The files stand in a row, each as long as `parts.txt` says, and the row is cut at equal distances. So the
cases of a file stay together, and can share a lab, unless a cut falls into it.

As a program, this writes `parts.txt` again from the results of pytest:

    python -m tests.parts .dev/results/*.xml
"""

from __future__ import annotations

import subprocess
import sys
import zlib
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import mean
from xml.etree import ElementTree

ROOT = Path(__file__).resolve().parents[1]
TABLE = ROOT / "tests/parts.txt"
PARTS = 40
#: For a file of which no case has been measured.
_LAB_CASE_S, _OTHER_CASE_S = 40, 3
_ESTIMATED = "estimated"
_HEADER = "# The seconds of the cases that --long adds to each file. `python -m tests.parts` writes this.\n"


@dataclass(frozen=True, slots=True)
class Length:
    """How long the cases take that `--long` adds to a file."""

    duration_s: int
    is_estimated: bool = False


def read_table(table: Path = TABLE) -> dict[str, Length]:
    lengths = {}
    for line in table.read_text(encoding="utf-8").splitlines():
        if not line.startswith("#"):
            file, duration_s, *notes = line.split()
            lengths[file] = Length(int(duration_s), _ESTIMATED in notes)
    return lengths


def assign(file: str, cases: int, lengths: Mapping[str, Length]) -> list[int]:
    """Return the part of each case of a file. It does not depend on which other files are collected."""
    if file not in lengths:
        return [zlib.crc32(file.encode()) % PARTS] * cases
    part_s = sum(length.duration_s for length in lengths.values()) / PARTS
    start_s = sum(length.duration_s for other, length in lengths.items() if other < file)
    case_s = lengths[file].duration_s / cases
    return [int((start_s + (number + 0.5) * case_s) / part_s) for number in range(cases)]


def measure(
    cases: Sequence[str], results: Sequence[Path], earlier: Mapping[str, Length]
) -> dict[str, Length]:
    """Return the length of each file. A case without a result counts as the mean of its file's others.

    cases: pytest's node ids. results: JUnit XML. A file without results keeps its `earlier` measurement.
    """
    durations = _read_results(results)
    by_file = defaultdict(list)
    for case in cases:
        by_file[case.partition("::")[0]].append(durations.get(_junit_name(case)))
    lengths = {}
    for file, found in by_file.items():
        if measured := [each for each in found if each is not None]:
            lengths[file] = Length(max(1, round(mean(measured) * len(found))))
        elif file in earlier and not earlier[file].is_estimated:
            lengths[file] = earlier[file]
        else:
            is_lab = file.startswith(("tests/cluster", "tests/interop"))
            case_s = _LAB_CASE_S if is_lab else _OTHER_CASE_S
            lengths[file] = Length(case_s * len(found), is_estimated=True)
    return lengths


def write_table(lengths: Mapping[str, Length], table: Path = TABLE) -> None:
    lines = [_HEADER]
    for file, length in sorted(lengths.items()):
        note = f" {_ESTIMATED}" if length.is_estimated else ""
        lines.append(f"{file} {length.duration_s}{note}\n")
    table.write_text("".join(lines), encoding="utf-8")


def _read_results(results: Sequence[Path]) -> dict[str, float]:
    """The seconds of each case that has passed, with its fixtures."""
    durations = {}
    for result in results:
        for case in ElementTree.parse(result).iter("testcase"):
            has_passed = all(child.tag not in ("failure", "error", "skipped") for child in case)
            if has_passed and "name" in case.attrib:
                durations[f"{case.attrib['classname']}.{case.attrib['name']}"] = float(case.attrib["time"])
    return durations


def _junit_name(case: str) -> str:
    file, _, names = case.partition("::")
    function, bracket, parameters = names.partition("[")
    return f"{file.removesuffix('.py').replace('/', '.')}.{function.replace('::', '.')}{bracket}{parameters}"


def _collect(tier: str) -> set[str]:
    argv = [sys.executable, "-m", "pytest", "--collect-only", "-q", tier]
    return {line for line in subprocess.check_output(argv, cwd=ROOT, text=True).splitlines() if "::" in line}


if __name__ == "__main__":
    added = sorted(_collect("--long") - _collect("--release"))
    write_table(measure(added, [Path(each) for each in sys.argv[1:]], read_table()))
