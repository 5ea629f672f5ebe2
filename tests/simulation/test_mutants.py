# SPDX-License-Identifier: GPL-3.0-or-later
"""Every checker notices a deliberate mistake, and a test notices each reverted fix."""

from __future__ import annotations

import subprocess
import sys

import pytest

from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.smb.cluster import SmbCluster
from tests.simulation.mutants import TABLE, Mutant, hunt
from tests.simulation.reverted_fixes import FIXES, ROOT, RevertedFix
from tests.simulation.searched_mutants import FINDS


@pytest.mark.long
@pytest.mark.parametrize("mutant", TABLE, ids=lambda mutant: mutant.name.replace(" ", "-"))
def test_a_mistake_is_noticed(mutant: Mutant) -> None:
    verdict = hunt(mutant)
    assert verdict.is_killed, verdict.text


def test_every_checker_has_a_mistake_to_notice() -> None:
    first = {mutant.checkers[0] for mutant in TABLE}
    assert {checker.name for checker in (*SimCluster(1, remote=1).checkers, *SmbCluster(1).checkers)} <= first


@pytest.mark.long
@pytest.mark.timeout(1500)
@pytest.mark.parametrize("fix", FIXES, ids=lambda fix: fix.name)
def test_a_reverted_fix_is_noticed(fix: RevertedFix) -> None:
    assert not fix.survives()


@pytest.mark.parametrize("fix", FIXES, ids=lambda fix: fix.name)
def test_a_reverted_fix_still_fits_the_code_and_names_a_test(fix: RevertedFix) -> None:
    applied = fix.apply(ROOT, "--dry-run")
    assert applied.returncode == 0, applied.stdout
    path, name = fix.test.partition("[")[0].split("::")
    assert f"def {name}(" in (ROOT / path).read_text(encoding="utf-8")


def test_every_mistake_replaces_attributes_that_exist() -> None:
    for mutant in TABLE:
        with pytest.MonkeyPatch.context() as patch:
            mutant.apply(patch)


def test_every_searched_mutant_exists() -> None:
    assert FINDS.keys() <= {each.name for each in (*TABLE, *FIXES)}


def test_a_mistake_with_a_stale_name_is_not_killed() -> None:
    verdict = hunt(Mutant("stale", lambda patch: patch.setattr(SimCluster, "renamed", None), ("OneDmaster",)))
    assert not verdict.is_killed and "outdated" in verdict.text


@pytest.mark.parametrize(
    "code", ["assert False", "renamed", "int.renamed", "import renamed", "from os import renamed"]
)
def test_a_stale_name_does_not_kill_a_reverted_fix(code: str, monkeypatch: pytest.MonkeyPatch) -> None:
    failed = subprocess.run(
        [sys.executable, "-c", code], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
    )
    monkeypatch.setattr(RevertedFix, "run", lambda *_arguments: failed)
    assert bool(FIXES[0].survives()) is ("renamed" in code)
