# SPDX-License-Identifier: GPL-3.0-or-later
"""Seeds of `grant_seeds`. `python -m tests.cluster.grant_seeds` replays some."""

from __future__ import annotations

from collections import Counter
from functools import partial

import pytest

from ctdbpy.admin.commands import shares
from tests.cluster.grant_seeds.runs import office_trees, random_trees, report

LONG = [pytest.mark.long, pytest.mark.timeout(3 * 3600)]


def passed(trees):
    """The counts of all trees."""
    trees = list(trees)
    if reports := [report(each) for each in trees if each.complaints]:
        pytest.fail("\n".join(reports), pytrace=False)
    return sum((each.counts for each in trees), Counter())


@pytest.mark.parametrize(
    ("seeds", "samba", "domain"),
    [
        pytest.param(range(2), None, False, id="few"),
        pytest.param(range(80), "4.25", False, id="all", marks=LONG),
        pytest.param(range(80, 100), "4.25", True, id="domain", marks=LONG),
    ],
)
def test_closed_folders_stay_closed_and_the_rest_opens(seeds, samba, domain):
    counts = passed(office_trees(seeds, samba, domain=domain))
    assert counts["opened"] and counts["commands"] > 3 * counts["refusals"]


@pytest.mark.parametrize("count", [pytest.param(8, id="few"), pytest.param(2000, id="all", marks=LONG)])
def test_only_the_grantee_gains_and_not_where_a_user_of_the_top_was_refused(count):
    counts = passed(random_trees(range(count)))
    assert counts["gains"] and counts["closed files"] and counts["commands"] > 2 * counts["refusals"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("trees", "complaint"),
    [(partial(office_trees, range(3)), "is open"), (partial(random_trees, range(8)), "was refused")],
    ids=["office", "random"],
)
def test_a_grant_that_opens_closed_folders_fails(monkeypatch, trees, complaint):
    monkeypatch.setattr(shares, "grant", partial(shares.grant, include_closed=True))
    assert any(complaint in each for tree in list(trees()) for each in tree.complaints)
