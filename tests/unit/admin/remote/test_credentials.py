# SPDX-License-Identifier: GPL-3.0-or-later
"""A file with credentials survives the way to another computer."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.admin.remote.credentials import Credentials
from ctdbpy.errors import ClientError

GIVEN = Credentials("-----BEGIN CERTIFICATE-----\nTUlJ\n-----END CERTIFICATE-----\n", token="hush")


@pytest.mark.parametrize("line_end", ["\r\n", " \n", "\n    ", "\n\n"])
def test_blanks_around_lines_change_nothing(tmp_path: Path, line_end: str) -> None:
    (tmp_path / "file").write_text(GIVEN.text("for anna").replace("\n", line_end), encoding="utf-8-sig")
    assert Credentials.read(tmp_path / "file") == GIVEN


def test_a_file_that_powershell_has_written_is_refused_with_the_cause(tmp_path: Path) -> None:
    (tmp_path / "file").write_text(GIVEN.text("for anna"), encoding="utf-16")
    with pytest.raises(ClientError, match="UTF-16; save it as UTF-8"):
        Credentials.read(tmp_path / "file")
