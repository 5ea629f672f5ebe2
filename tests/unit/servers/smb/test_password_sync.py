# SPDX-License-Identifier: GPL-3.0-or-later
"""Which settings keep users from changing their passwords. tests/cluster changes one from a client."""

from __future__ import annotations

import pytest

from ctdbpy.servers.smb.password_sync import blocks_changes
from ctdbpy.servers.smb.smb_conf import SambaConfiguration

DEBIAN = r"*Enter\snew\s*\spassword:* %n\n *Retype\snew\s*\spassword:* %n\n"


@pytest.mark.parametrize(
    ("sync", "chat", "blocks"), [("Yes", DEBIAN, True), ("No", DEBIAN, False), ("Yes", r"*new* %n\n", False)]
)
def test_only_a_sync_that_cannot_work_is_turned_off(sync, chat, blocks):
    text = f"unix password sync = {sync}\npasswd chat = {chat}"
    assert blocks_changes(SambaConfiguration.parse(text)) == blocks
