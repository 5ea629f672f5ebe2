# SPDX-License-Identifier: GPL-3.0-or-later
"""Which handles lose something when their connection ends."""

from __future__ import annotations

import pytest

from ctdbpy.services.clients.holders import held_by
from ctdbpy.services.clients.smbstatus import SmbOpen

READ, WRITE, DELETE, ATTRIBUTES = 0x120089, 0x12019F, 0x10080, 0x80


@pytest.mark.parametrize(
    ("access", "deny", "oplock", "locks", "held"),
    [
        (READ, "DENY_NONE", "NONE", (), []),
        (READ, "DENY_NONE", "LEASE(RH)", (), []),
        (READ, "DENY_NONE", "LEVEL_II", (), []),
        (ATTRIBUTES, "DENY_ALL", "LEASE(RWH)", (), []),
        (READ, "DENY_NONE", "NONE", (("R", 0, 1),), ["lock"]),
        (WRITE, "DENY_NONE", "NONE", (), ["writer"]),
        (DELETE, "DENY_NONE", "NONE", (), ["writer"]),
        (READ, "DENY_WRITE", "NONE", (), ["share mode"]),
        (READ, "DENY_NONE", "LEASE(RWH)", (), ["cached locks"]),
        (READ, "DENY_NONE", "BATCH", (), ["cached locks"]),
        (WRITE, "DENY_ALL", "EXCLUSIVE", (("W", 0, 1),), ["lock", "writer", "share mode", "cached locks"]),
    ],
)
def test_only_a_reader_that_shares_the_file_has_nothing_to_lose(access, deny, oplock, locks, held):
    assert held_by(SmbOpen("0:7", 1000, "/fs", "a", "a", access, deny, oplock, 0, locks)) == held
