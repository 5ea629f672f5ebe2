# SPDX-License-Identifier: GPL-3.0-or-later
"""What `serve` and `share grant` say about who can reach a folder."""

from __future__ import annotations

import pytest

from ctdbpy.nas.grants.reach import format_audience


@pytest.mark.parametrize(
    ("readers", "text"),
    [
        (["root"], "admits no user yet"),
        (["root", "nina", "@sales"], "admits only 'nina', '@sales'"),
        (["(others)"], "is open to all users, also without a grant"),
        (["nina", "@users"], "is open to all users, also without a grant"),
    ],
)
def test_a_share_is_called_closed_only_if_some_users_cannot_read_it(readers, text):
    assert format_audience(readers) == text
    assert "guests" in format_audience([*readers, "(guests)"])
