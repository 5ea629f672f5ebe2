# SPDX-License-Identifier: GPL-3.0-or-later
"""What an administrator is told about links that are not secure."""

from __future__ import annotations

from ctdbpy.diagnosis.health.link_security import NO_KEY, security_notes
from ctdbpy.wire.profiles import Profile


def test_only_a_node_that_has_told_its_state_can_lack_a_key():
    assert list(security_notes({}, 0, [1])) == []
    assert list(security_notes({0: Profile(0)}, 0, [1])) == [NO_KEY]
