# SPDX-License-Identifier: GPL-3.0-or-later
"""What a node says about its shares."""

from __future__ import annotations

from ctdbpy.servers.smb.share_list import _describe
from ctdbpy.servers.smb.smb_conf import SambaConfiguration


def test_a_share_without_a_directory_does_not_count_as_checked():
    configuration = SambaConfiguration.parse("[homes]\nbrowseable = No\n[docs]\npath = /cluster/docs\n")
    assert [_describe(configuration, name, "")["is_checked"] for name in ("homes", "docs")] == [False, True]
