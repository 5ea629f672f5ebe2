# SPDX-License-Identifier: GPL-3.0-or-later
"""What a restore leaves to the administrator."""

from __future__ import annotations

from types import SimpleNamespace as Fake

from ctdbpy.backup.cluster_restore import remaining_steps
from ctdbpy.wire.constants import DbFlag


def test_a_restored_machine_password_may_be_stale():
    secrets = Fake(name="secrets.tdb", flags=DbFlag.PERSISTENT)
    backup = Fake(manifest=Fake(missing=()), parts=(), databases=[(secrets, None)])
    *_, last = remaining_steps(backup, Fake(added={}), (), has_key=True)
    assert "ctdbctl domain status" in last
