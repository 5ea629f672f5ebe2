# SPDX-License-Identifier: GPL-3.0-or-later
"""What `migrate` announces is what it sets."""

from __future__ import annotations

from ctdbpy.admin.migration.differences import describe_silence
from ctdbpy.wire.tunables import Tunables


def test_the_tolerance_that_finish_will_set_is_announced():
    running = {"KeepaliveInterval": 1, "KeepaliveLimit": 3}
    tuned = Tunables(keepalive_interval=1, keepalive_limit=3)
    assert "--finish sets it to 3 " in describe_silence(tuned, running, is_imported=True)
    assert "--finish" not in describe_silence(tuned, running, is_imported=False)
    assert "--finish" not in describe_silence(Tunables(), running, is_imported=True)
