# SPDX-License-Identifier: GPL-3.0-or-later
"""What `serve` and `share grant` say about who can reach a folder."""

from __future__ import annotations

import os

import pytest

from ctdbpy.services.nas.reach import format_audience, permitted_names
from ctdbpy.services.storage import acls
from ctdbpy.services.storage.acls import Access, Account


@pytest.mark.parametrize(
    ("listed", "permitted", "text"),
    [
        (["root"], [], "admits no user yet"),
        (["root", "nina", "@sales"], None, "admits only 'nina', '@sales'"),
        ([], None, "is open to all users, also without a grant"),
        ([], ["nina", "@users"], "is open to all users, also without a grant"),
        ([], ["@sales"], "lets all users connect, but its folder is open only to '@sales'"),
    ],
)
def test_a_share_is_called_closed_only_if_its_list_or_its_folder_closes_it(listed, permitted, text):
    assert format_audience(listed, permitted, admits_guests=False) == text
    assert "guests" in format_audience([*listed, "nobody"], permitted, admits_guests=True)


def test_an_account_may_enter_by_the_mode_or_by_an_entry_that_the_mask_leaves(tmp_path):
    entries = acls.posix_entries(0o700, [(Account(is_group=True, id=77777, sid=""), Access.READ)])
    os.setxattr(tmp_path, acls.ACCESS_XATTR, acls.pack_posix(entries))
    assert "@77777" in permitted_names(str(tmp_path))
    tmp_path.chmod(0o700)
    assert "@77777" not in permitted_names(str(tmp_path))
    tmp_path.chmod(0o701)
    assert permitted_names(str(tmp_path)) is None
