# SPDX-License-Identifier: GPL-3.0-or-later
"""Which path a node uses after a series of probes."""

from __future__ import annotations

import pytest

from ctdbpy.net.links.path_choice import SUCCESSES, PathChoice


@pytest.mark.parametrize(
    ("answers", "uses_second"),
    [
        ("b22bbb", False),
        ("2bbbb2bbb2", True),
        ("2bb1b2b-b2", False),
        (("2" + "b" * SUCCESSES) * 3, False),
        ("222", True),
        ("-----", False),
        ("----2b", False),
        ("222" + "b" * (SUCCESSES - 1), True),
        ("222" + "b" * SUCCESSES, False),
        ("222" + "bbbb2" * 20, True),
        ("222111", False),
    ],
)
def test_the_second_path_is_used_while_it_is_the_better_one(answers, uses_second):
    """Each letter says which paths have answered: 1, 2, both, or none."""
    choice = PathChoice()
    for each in answers:
        choice.add(each in "1b", each in "2b")
    assert choice.uses_second == uses_second
