# SPDX-License-Identifier: GPL-3.0-or-later
"""Every path within the bounds passes, and the search finds the mutants that it has to find.

The search forks, so it runs in a process of its own: pytest has threads.
"""

from __future__ import annotations

import subprocess
import sys

import pytest

from ctdbpy.sim.search.bounds import FULL, SMALL, Bound
from ctdbpy.sim.search.choices import Choice, list_moves
from ctdbpy.sim.search.faults import FAULTS
from ctdbpy.sim.search.paths import Move, Path
from ctdbpy.sim.search.tree import replay
from tests.simulation.mutants import TABLE
from tests.simulation.reverted_fixes import FIXES, ROOT
from tests.simulation.searched_mutants import FINDS

SEARCH = "ctdbpy.sim.search"
MUTANTS = "tests.simulation.searched_mutants"
LONG = (pytest.mark.long, pytest.mark.timeout(3000))


def printed(module: str, *arguments: str, status: int = 0) -> str:
    command = [sys.executable, "-m", module, *arguments]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ran.returncode == status, ran.stdout + ran.stderr
    return ran.stdout + ran.stderr


def choices(choice: Choice, *moves: str) -> list[Move]:
    path = Path("2-lock", "rest")
    path.begin()
    for move in moves:
        path.apply_move(Move.parse(move))
    return list_moves(path, choice)


def trace(*moves: Move) -> list[str]:
    path = Path("2-lock", "rest")
    assert not replay(path, moves).failures
    return [line for line in path.world.trace if " move " not in line]


@pytest.mark.release
def test_every_path_of_the_small_bounds_passes() -> None:
    printed(SEARCH, "--small")


@pytest.mark.parametrize("bound", [pytest.param(str(bound), marks=LONG) for bound in FULL])
def test_every_path_of_a_full_bound_passes(bound: str) -> None:
    printed(SEARCH, *bound.split())


@pytest.mark.parametrize("name", [pytest.param(name, marks=LONG) for name in FINDS])
def test_the_search_finds_a_mutant(name: str) -> None:
    assert f"found     {name}:" in printed(MUTANTS, name)


@pytest.mark.release
def test_a_failure_names_its_checker_and_the_moves_that_replay_it() -> None:
    text = printed(MUTANTS, "--try", "a generation is used again", "3-majority rest first=crash")
    assert "FAILED: OneLeader" in text
    module, *arguments = text.partition("replay: python -m ")[2].splitlines()[0].split()
    assert f"move {arguments[-1]}" in printed(module, *arguments)


def test_the_full_bounds_include_the_small_ones_and_those_of_the_mutants() -> None:
    for bound in (*SMALL, *map(Bound.parse, FINDS.values())):
        assert any(full.includes(bound) for full in FULL), bound
    assert set(FINDS) <= {mutant.name for mutant in (*TABLE, *FIXES)}


def test_a_bound_does_not_include_a_deeper_or_finer_one_or_other_faults() -> None:
    bound = Bound.parse("2-lock rest ends=crash,cut")
    assert bound.includes(Bound.parse("2-lock rest first=cut"))
    for words in ("ends=cut first", "steps=cut", "ends=power", "ends", "delays"):
        assert not bound.includes(Bound.parse(f"2-lock rest {words}"))


@pytest.mark.release
def test_two_jobs_run_each_path_once() -> None:
    faults = ("crash", "reset")
    paths = 1 + sum(move.name in faults for move in choices(Choice.FIRST))
    text = printed(SEARCH, "--jobs", "2", "2-lock", "rest", f"first={','.join(faults)}")
    assert int(text.splitlines()[-1].split()[0]) == paths


def test_each_word_adds_to_the_moves_of_the_one_before() -> None:
    words = (Choice.FIRST, Choice.ENDS, Choice.CHANGES, Choice.STEPS)
    first, ends, changes, steps = (set(choices(word, "0:reset:0:1")) for word in words)
    assert first < ends < changes < steps
    assert {"cut", "lock_lost", "repair"} <= {move.name for move in steps} <= set(FAULTS)


def test_only_moves_decide_what_happens() -> None:
    reset = Move.parse("0:reset:0:1")
    late = choices(Choice.DELAYS, str(reset))[0]
    assert trace(reset) == trace(reset) != trace(reset, late)


def test_an_unknown_fault_is_refused() -> None:
    assert "there is no fault 'flood'" in printed(SEARCH, "2-lock", "rest", "first=flood", status=2)
