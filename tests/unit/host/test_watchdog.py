# SPDX-License-Identifier: GPL-3.0-or-later
"""What is named as watchdog by mistake. tests/cluster/test_watchdog.py has a real one."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.errors import HostError
from ctdbpy.host.watchdog import arm


def test_a_file_is_refused_and_keeps_its_data(tmp_path: Path) -> None:
    file = tmp_path / "disk"
    file.write_text("data")
    with pytest.raises(HostError, match="it is not a watchdog device"):
        arm(str(file), 10)
    assert file.read_text() == "data"
