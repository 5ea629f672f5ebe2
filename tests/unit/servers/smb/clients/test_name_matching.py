# SPDX-License-Identifier: GPL-3.0-or-later
"""A file is found by the names that people have for it, and by no others."""

from __future__ import annotations

import pytest

from ctdbpy.servers.smb.clients.names import is_guess, matches_name, matches_path


@pytest.mark.parametrize(
    ("typed", "is_file", "is_listed"),
    [
        ("/srv/data/q1/Büro.xlsx", True, True),
        ("bu\u0308ro.XLSX", True, True),
        (r"\\nas\sales\q1\Büro.xlsx", True, True),
        (r"S:\q1\Büro.xlsx", True, True),
        ("sales/q1/Büro.xlsx", True, True),
        ("ro.xlsx", False, True),
        ("/q1/Büro.xlsx", False, True),
        ("/srv/data/", False, True),
        ("/", False, True),
        ("S:\\", False, True),
        (r"\\nas\sales", False, True),
        (r"\\nas\q1\Büro.xlsx", False, False),
        ("*", False, False),
    ],
)
def test_only_whole_components_name_a_file(typed, is_file, is_listed):
    file = "/srv/data/q1/Büro.xlsx", ["Sales/q1/Büro.xlsx"]
    assert matches_path(typed, *file, is_part=False) == is_file
    assert matches_path(typed, *file, is_part=True) == is_listed


def test_a_path_with_a_drive_is_a_guess_unless_it_begins_at_the_top_of_a_share():
    typed = [r"S:\budget.txt", r"s:\Q1\Budget.txt", "budget.txt"]
    assert [is_guess(each, ["sales/q1/budget.txt"]) for each in typed] == [True, False, False]


def test_the_domain_of_a_user_is_optional():
    typed = ["Anna", r"lab\anna", "nna", r"other\anna"]
    assert [matches_name(each, [r"LAB\anna"]) for each in typed] == [True, True, False, False]
