# SPDX-License-Identifier: GPL-3.0-or-later
"""Where a backup is written."""

from __future__ import annotations

import pytest

from ctdbpy.backup.cluster_backup import check_target
from ctdbpy.errors import ClientError


def test_the_first_backup_of_a_series_creates_its_directory_but_no_parent(tmp_path):
    assert check_target(tmp_path / "backups", 14).stat().st_mode == 0o40700
    with pytest.raises(ClientError, match="cannot create"):
        check_target(tmp_path / "missing" / "backups", 14)
